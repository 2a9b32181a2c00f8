package viewclient

import (
	"context"
	"fmt"
	"sync"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/logthrottle"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
)

// connection tracks whether a server is connected, and when the control plane was last seen.
type connection struct {
	cfg           *Config
	statusChanged *notify.Broadcast
	staleChanged  chan struct{} // signaled when the result of stale may have changed

	mu         sync.Mutex
	serverAddr string    // empty while disconnected
	lastSeen   time.Time // last contact with the control plane, directly or through a relay
	outageLog  logthrottle.Throttle
	revoked    bool         // a server has refused the client's identity as revoked
	outage     *outageStart // set from the loss of a connection until the next one
	relayStale bool         // the server is a relay that has lost the control plane
}

// status returns the fields of Status that describe the connection.
func (c *connection) status() Status {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := Status{Connected: c.serverAddr != "", Server: c.serverAddr, Revoked: c.revoked}
	if !c.lastSeen.IsZero() {
		s.Age = max(0, c.cfg.Clock().Sub(c.lastSeen))
	}
	return s
}

// outageStart records when the connection was lost, and the application's request totals then.
type outageStart struct {
	at                        time.Time
	total, failed, unroutable uint64
}

// outageReport returns how long the client has been disconnected, and how many requests the
// application made, failed or could not route meanwhile. It returns nil if that is unknown.
func (c *connection) outageReport() *pb.OutageReport {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.outage == nil || c.cfg.RequestCounts == nil {
		return nil
	}
	out := &pb.OutageReport{DurationMs: uint64(max(0, c.cfg.Clock().Sub(c.outage.at).Milliseconds()))}
	all, failed, unroutable := c.cfg.RequestCounts()
	out.Calls, out.Failed, out.Unroutable = all-c.outage.total, failed-c.outage.failed, unroutable-c.outage.unroutable
	return out
}

// recordContact sets the time of the last contact with the control plane to now minus age. age is
// zero unless the server is a relay that has itself lost contact.
func (c *connection) recordContact(age time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lastSeen = c.cfg.Clock().Add(-max(0, age))
}

// stale reports whether the views are not being updated.
func (c *connection) stale() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.serverAddr == "" || c.relayStale
}

func (c *connection) setRelayStale(stale bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.relayStale != stale {
		c.relayStale = stale
		notify.Signal(c.staleChanged)
	}
}

func (c *connection) onConnect(address string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.serverAddr, c.outage, c.revoked = address, nil, false
	notify.Signal(c.staleChanged)
	c.cfg.OnEvent(Event{Kind: Connected, Server: address})
	c.cfg.Log.Info("connected for endpoint updates", "server", address, "downtime", c.outageLog.RecordSuccess(c.cfg.Clock()).Round(time.Millisecond))
	c.statusChanged.Notify()
}

func (c *connection) onDisconnect(ctx context.Context, address string, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.serverAddr != "" {
		c.serverAddr = ""
		notify.Signal(c.staleChanged)
		c.outage = &outageStart{at: c.cfg.Clock()}
		if c.cfg.RequestCounts != nil {
			c.outage.total, c.outage.failed, c.outage.unroutable = c.cfg.RequestCounts()
		}
		c.statusChanged.Notify()
		c.cfg.OnEvent(Event{Kind: Disconnected, Server: address, Reason: fmt.Sprint(err)})
	}
	if ctx.Err() != nil {
		return
	}
	if !c.revoked && errcode.HasReason(errcode.FromGRPC(err), errcode.ReasonRevoked) {
		c.revoked = true
		c.cfg.Log.Error("this client's identity is revoked, so its cached endpoints are no longer updated; join again under a new name", "server", address)
		c.statusChanged.Notify()
	}
	if now := c.cfg.Clock(); c.outageLog.RecordFailure(now) {
		c.cfg.Log.Info("not receiving endpoint updates; reconnecting",
			"server", address, "error", err, "downtime", c.outageLog.Downtime(now).Round(time.Second))
	}
}
