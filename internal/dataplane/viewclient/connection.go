package viewclient

import (
	"context"
	"fmt"
	"sync"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/platform/logthrottle"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
)

// connection tracks whether a server is connected, and when the control plane was last seen.
type connection struct {
	cfg     *Config
	changed *notify.Broadcast

	mu        sync.Mutex
	connected string    // the server's address; empty while disconnected
	lastSeen  time.Time // last contact with the control plane, directly or through a relay
	outageLog logthrottle.Throttle
	outage    *outageStart  // nil unless an accepted stream has ended
	shed      time.Duration // the server's delay of non-urgent changes under overload
}

// status returns the fields of Status that describe the connection.
func (c *connection) status() Status {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := Status{Connected: c.connected != "", Server: c.connected, Shed: c.shed}
	if !c.lastSeen.IsZero() {
		s.Age = max(0, c.cfg.Clock().Sub(c.lastSeen))
	}
	return s
}

// outageStart records when the connection was lost, and the application's request totals then.
type outageStart struct {
	at                      time.Time
	all, failed, unroutable uint64
}

// outageReport returns how long the client has been disconnected, and how many requests the
// application made, failed or could not route meanwhile. It returns nil if that is unknown.
func (c *connection) outageReport() *pb.OutageReport {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.outage == nil || c.cfg.Calls == nil {
		return nil
	}
	out := &pb.OutageReport{DurationMs: uint64(max(0, c.cfg.Clock().Sub(c.outage.at).Milliseconds()))}
	all, failed, unroutable := c.cfg.Calls()
	out.Calls, out.Failed, out.Unroutable = all-c.outage.all, failed-c.outage.failed, unroutable-c.outage.unroutable
	return out
}

// setShedWindow records how long the overloaded server delays non-urgent changes.
func (c *connection) setShedWindow(window time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.shed != window {
		c.shed = window
		c.changed.Notify()
	}
}

// markSeen records that the control plane was last heard from at now minus ago. ago is zero unless
// the server is a relay that has itself lost contact with the control plane.
func (c *connection) markSeen(ago time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lastSeen = c.cfg.Clock().Add(-max(0, ago))
}

func (c *connection) onConnect(address string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.connected, c.outage = address, nil
	c.cfg.OnEvent(Event{Kind: Connected, Server: address})
	c.cfg.Log.Info("connected for endpoint updates", "server", address, "downtime", c.outageLog.Recovered(c.cfg.Clock()).Round(time.Millisecond))
	c.changed.Notify()
}

func (c *connection) onDisconnect(ctx context.Context, address string, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.connected != "" {
		c.connected = ""
		c.outage = &outageStart{at: c.cfg.Clock()}
		if c.cfg.Calls != nil {
			c.outage.all, c.outage.failed, c.outage.unroutable = c.cfg.Calls()
		}
		c.changed.Notify()
		c.cfg.OnEvent(Event{Kind: Disconnected, Server: address, Reason: fmt.Sprint(err)})
	}
	if ctx.Err() != nil {
		return
	}
	if now := c.cfg.Clock(); c.outageLog.Failed(now) {
		c.cfg.Log.Info("not receiving endpoint updates; reconnecting", "server", address, "error", err, "downtime", c.outageLog.Downtime(now).Round(time.Second))
	}
}
