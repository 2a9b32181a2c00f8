// Package population stores how many clients subscribe to endpoint updates. When they all reconnect
// after a failover, the new leader uses the count to pace them and to know how many to wait for.
package population

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"maps"
	"time"

	"github.com/fairlead-platform/fairlead/internal/dataplane/admission"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

const (
	loadTimeout    = 2 * time.Second
	recordInterval = 2 * time.Second
)

var key = store.Key{Kind: service.KindPopulation, Name: "subscribers"}

// Counts is the stored number of clients subscribed to endpoint updates, in total and per service.
type Counts struct {
	Subscribers int `json:"subscribers"`
	// Services is the number of subscribers that the next leader must wait for, by service.
	Services map[string]int `json:"services,omitempty"`
}

// Load returns the stored counts, or the zero value if they are missing or unreadable.
func Load(ctx context.Context, s store.Store, log *slog.Logger) (counts Counts) {
	ctx, cancel := context.WithTimeout(ctx, loadTimeout)
	defer cancel()
	d, err := s.Get(ctx, key)
	if err == nil {
		err = json.Unmarshal(d.Body, &counts)
	}
	if err != nil && !errors.Is(err, store.ErrNotFound) && ctx.Err() == nil {
		log.Warn("cannot read the saved client count; accepting client connections at the minimum rate", "error", err)
	}
	return counts
}

// Recorder periodically stores the subscriber counts while this replica is the leader.
type Recorder struct {
	Subscribers func() int            // current total
	Services    func() map[string]int // current subscribers, keyed by service
	Commit      func(context.Context, []store.Write) error
	Floor       admission.Floor // minimum rate at which subscribers are admitted
	Log         *slog.Logger
}

// Run saves the subscriber counts until ctx is done. stored holds the counts saved so far. It writes
// only if a service's count changed, or the total changed enough to move the reconnection limit by
// 5%.
func (r Recorder) Run(ctx context.Context, stored Counts) {
	for retry.Sleep(ctx, recordInterval) {
		now := Counts{Subscribers: r.Subscribers(), Services: r.Services()}
		limit := r.Floor.Limit(stored.Subscribers)
		change := r.Floor.Limit(now.Subscribers) - limit
		if maps.Equal(now.Services, stored.Services) && 20*max(change, -change) < limit {
			continue
		}
		body, _ := json.Marshal(now) // cannot fail for this type
		if err := r.Commit(ctx, []store.Write{{Key: key, Unconditional: true, Body: body}}); err != nil {
			r.Log.Warn("cannot store the number of connected clients", "error", err)
			continue
		}
		stored = now
	}
}
