package drill

import (
	"context"
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/discovery/rebuild"
)

// Takeover holds the parts of a recovery that come before and after the rebuild.
type Takeover struct {
	// Election is measured on a scratch lease.
	Election time.Duration `json:"election"`
	// Reconnection is how long hosts and clients took to return when this leader took over. If the rate limit
	// would delay today's clients for longer, or none returned, it is computed from that limit instead.
	Reconnection         time.Duration `json:"reconnection"`
	ReconnectionMeasured bool          `json:"reconnectionMeasured,omitempty"`
}

// Clients describes the leader's own subscribers, including relays. A relay's clients outlast a change of leader.
type Clients struct {
	// Expected returns how many the previous leader had, and Connected how many this one has.
	Expected  func(*table.Snapshot) int
	Connected func() int
	// Loaded reports whether discovery has loaded its state, and Published whether hosts and other sources have
	// then confirmed enough of it for all views to be published.
	Loaded, Published func() bool
	// ReadmissionTime returns how long the rate limit would take to admit those that are connected.
	ReadmissionTime func() time.Duration
}

const reconnectionPollInterval = 100 * time.Millisecond

// timeReconnection returns the time from the end of a new leader's rebuild until it has published all views and
// 99% of the expected clients are back. It returns zero if there were none, or if they seem to be gone for good.
func (c Clients) timeReconnection(ctx context.Context, expected int) time.Duration {
	for expected > 0 && !c.Loaded() && retry.Sleep(ctx, reconnectionPollInterval) {
	}
	start := time.Now()
	for expected > 0 && time.Since(start) < rebuild.Objective && retry.Sleep(ctx, reconnectionPollInterval) {
		if c.Published() && 100*c.Connected() >= 99*expected {
			return time.Since(start)
		}
	}
	return 0
}

func (m *RebuildManager) timeTakeover(ctx context.Context, t *term) (Takeover, error) {
	ctx, cancel := context.WithTimeout(ctx, rebuild.Objective)
	defer cancel()
	election, err := m.cfg.Elect(ctx)
	if err != nil {
		return Takeover{}, fmt.Errorf("cannot rehearse an election: %w", err)
	}
	measured, limit := time.Duration(t.reconnection.Load()), m.cfg.Clients.ReadmissionTime()
	return Takeover{Election: election, Reconnection: max(measured, limit), ReconnectionMeasured: measured > limit}, nil
}
