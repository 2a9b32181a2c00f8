package gatewaytest

import (
	"errors"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// retryDelay is how long a rejected gateway waits before reconnecting.
const retryDelay = time.Second

// connection simulates the stream of route tables from one controller to one gateway. Its fields are
// guarded by the Sim's lock and modified only by run.
type connection struct {
	gateway   *Gateway
	publisher *SimPublisher

	admitted       bool // the publisher accepted the connection
	starts         int  // times the gateway had been started when it connected
	partitions     int  // network partitions the gateway had been through when it connected
	retryAt        time.Time
	applyAt        time.Time           // when the pending table is applied; zero if there is none
	applied        *routing.Table      // last table applied; not resent unless published again
	rejected       *routing.Table      // last table rejected; not retried
	acked          *routing.TableCache // last acknowledged routes in memory
	ackedPersisted *routing.TableCache // last acknowledged routes on disk
	ackedErr       error               // last reported disk write error
}

// run connects the gateway and delivers route tables to it until the publisher closes.
func (c *connection) run() {
	s := c.gateway.sim
	for c.publisher.ctx.Err() == nil {
		s.mu.Lock()
		wake := s.wake.Wait()
		wait, admit := c.stepLocked(time.Now())
		hello := c.gateway.reportedStateLocked()
		starts, partitions := c.gateway.starts, c.gateway.partitions
		s.mu.Unlock()
		if admit {
			e, err := c.admit(hello)
			s.updateAndWake(func(now time.Time) { c.finishConnectLocked(e, err, hello, starts, partitions, now) })
			continue
		}
		c.sleep(wake, wait)
	}
}

// sleep blocks until wake fires, the publisher closes or timeout elapses (never, if negative).
func (c *connection) sleep(wake <-chan struct{}, timeout time.Duration) {
	var timer <-chan time.Time
	if timeout >= 0 {
		t := time.NewTimer(timeout)
		defer t.Stop()
		timer = t.C
	}
	select {
	case <-wake:
	case <-timer:
	case <-c.publisher.ctx.Done():
	}
}

// admit asks the controller to accept a connecting gateway, and returns the leader's epoch.
func (c *connection) admit(hello routing.GatewayState) (view.Epoch, error) {
	if c.publisher.cfg.Admit == nil {
		return view.Epoch{}, nil
	}
	return c.publisher.cfg.Admit(c.publisher.ctx, hello)
}

// finishConnectLocked handles the controller's reply (epoch or err) to the gateway's hello message.
// It ignores the reply if the gateway has been restarted or partitioned since sending hello.
// startCount and partitionCount are how many starts and network partitions it had had by then.
func (c *connection) finishConnectLocked(epoch view.Epoch, err error, hello routing.GatewayState, startCount, partitionCount int, now time.Time) {
	g := c.gateway
	if g.down || g.partitioned || g.starts != startCount || g.partitions != partitionCount || c.publisher.ctx.Err() != nil {
		return
	}
	if err != nil {
		c.retryAt = now.Add(retryDelay)
		return
	}
	c.admitted, c.starts, c.partitions = true, startCount, partitionCount
	c.applyAt, c.applied, c.rejected, c.acked, c.ackedPersisted, c.ackedErr = time.Time{}, nil, nil, nil, nil, nil
	c.publisher.updateStateLocked(hello)
	if c.publisher.newest != nil {
		c.publisher.gatewayStateLocked(g.name).Sent = c.publisher.newest.Version
	}
	if epoch.IsZero() {
		return
	}
	cache, _, err := g.cache.ObserveEpoch(epoch, routing.ApplyOptions{Authenticated: true})
	if err != nil {
		c.disconnectLocked(now)
		return
	}
	g.cache = cache
}

func (c *connection) disconnectLocked(now time.Time) {
	c.admitted = false
	c.retryAt = now.Add(retryDelay)
	c.publisher.disconnectLocked(c.gateway.name, now)
}

// stepLocked delivers and acknowledges any route table that is due. delay is the time until the next
// step, or negative if none is scheduled. mustConnect is true if the gateway has to connect first.
func (c *connection) stepLocked(now time.Time) (delay time.Duration, mustConnect bool) {
	g := c.gateway
	if g.down || g.partitioned {
		return -1, false
	}
	if c.admitted && (c.starts != g.starts || c.partitions != g.partitions) {
		c.admitted, c.retryAt = false, now
	}
	if !c.admitted {
		if delay := c.retryAt.Sub(now); delay > 0 {
			return delay, false
		}
		return 0, true
	}
	delay = c.applyLocked(now)
	if c.admitted {
		c.ackLocked()
	}
	return delay, false
}

// applyLocked gives the gateway the newest route table once its simulated lag has passed. It
// returns the time until it should be called again, or -1 if nothing is pending.
func (c *connection) applyLocked(now time.Time) time.Duration {
	g, t := c.gateway, c.publisher.newest
	if t == nil || t == c.rejected {
		return -1
	}
	if received := g.cache.Received(); received != nil && received.Version == t.Version && (received.Digest == t.Digest || c.applied == t) && g.cache.Epoch() == t.Epoch {
		c.applyAt, c.applied = time.Time{}, t
		return -1
	}
	if c.applyAt.IsZero() {
		c.applyAt = now.Add(g.lag)
	}
	if wait := c.applyAt.Sub(now); wait > 0 {
		return wait
	}
	c.applyAt = time.Time{}
	cache, _, err := g.cache.Apply(t.DeltaFrom(g.cache.Received()), routing.ApplyOptions{Authenticated: true, Validate: g.validateLocked})
	if err != nil {
		c.rejected = t
		if errors.Is(err, viewdiff.ErrOlderEpoch) || errors.Is(err, viewdiff.ErrFormerIncarnation) || errors.Is(err, viewdiff.ErrEpochConflict) {
			c.disconnectLocked(now)
			return retryDelay
		}
		return -1
	}
	g.cache, c.applied = cache, t
	g.syncRouterLocked()
	return -1
}

// ackLocked saves the gateway's route table if it can, and reports any change to the publisher.
func (c *connection) ackLocked() {
	g := c.gateway
	if g.persistErr == nil {
		g.persisted = g.cache
	}
	if c.acked == g.cache && c.ackedPersisted == g.persisted && c.ackedErr == g.persistErr {
		return
	}
	c.acked, c.ackedPersisted, c.ackedErr = g.cache, g.persisted, g.persistErr
	c.publisher.updateStateLocked(g.reportedStateLocked())
}
