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
	heard     time.Time // last contact with the control plane, directly or through a relay
	away      logthrottle.Outage
	lost      *lost         // nil unless an accepted stream has ended
	shed      time.Duration // as last announced by the server
}

// status returns the fields of Status that describe the connection.
func (c *connection) status() Status {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := Status{Connected: c.connected != "", Control: c.connected, Shed: c.shed}
	if !c.heard.IsZero() {
		s.Age = max(0, c.cfg.Clock().Sub(c.heard))
	}
	return s
}

// lost is when a stream ended, and how many calls had been made.
type lost struct {
	at                      time.Time
	all, failed, unroutable uint64
}

// whileAway says what became of calls since the last stream ended; nil is not known.
func (c *connection) whileAway() *pb.AwayReport {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.lost == nil {
		return nil
	}
	out := &pb.AwayReport{AwayMs: uint64(max(0, c.cfg.Clock().Sub(c.lost.at).Milliseconds()))}
	if c.cfg.Calls == nil {
		return nil
	}
	all, failed, unroutable := c.cfg.Calls()
	out.Calls, out.Failed, out.Unroutable = all-c.lost.all, failed-c.lost.failed, unroutable-c.lost.unroutable
	return out
}

func (c *connection) sheds(window time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.shed != window {
		c.shed = window
		c.changed.Notify()
	}
}

// hear notes that a control was heard, so long ago.
func (c *connection) hear(ago time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.heard = c.cfg.Clock().Add(-max(0, ago))
}

func (c *connection) arrived(address string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.connected, c.lost = address, nil
	c.cfg.OnEvent(Event{Kind: Connected, Plane: address})
	c.cfg.Log.Info("views are followed", "control", address, "away", c.away.Back(c.cfg.Clock()).Round(time.Millisecond))
	c.changed.Notify()
}

func (c *connection) left(ctx context.Context, address string, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.connected != "" {
		c.connected = ""
		c.lost = &lost{at: c.cfg.Clock()}
		if c.cfg.Calls != nil {
			c.lost.all, c.lost.failed, c.lost.unroutable = c.cfg.Calls()
		}
		c.changed.Notify()
		c.cfg.OnEvent(Event{Kind: Disconnected, Plane: address, Why: fmt.Sprint(err)})
	}
	if ctx.Err() != nil {
		return
	}
	if now := c.cfg.Clock(); c.away.Failed(now) {
		c.cfg.Log.Info("views are not followed", "control", address, "error", err, "for", c.away.For(now).Round(time.Second))
	}
}
