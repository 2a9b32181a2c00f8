package host

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
)

// shutdownState tracks a graceful shutdown. The host announces that it is leaving, waits for the
// control plane to move its instances, stops any that remain, and disconnects.
type shutdownState struct {
	leaving  chan struct{}        // closed when shutdown starts
	released chan service.Release // the leader's latest permission to stop
	stopped  chan struct{}        // closed when all instances have stopped
	detached chan struct{}        // closed when the control client has stopped
}

func newShutdownState() shutdownState {
	return shutdownState{
		leaving: make(chan struct{}), released: make(chan service.Release, 1),
		stopped: make(chan struct{}), detached: make(chan struct{}),
	}
}

// leave announces the host's shutdown, so that the leader can move its instances elsewhere. It
// returns when the leader permits it to stop or becomes unreachable, or after LeaveTimeout.
func (c *controlClient) leave() {
	close(c.shutdown.leaving)
	if c.cfg.LeaveTimeout <= 0 {
		return
	}
	if !c.connected() {
		c.log.Warn("control plane is unreachable; stopping instances before they are replaced")
		return
	}
	c.log.Info("shutting down; waiting for instances to move to other hosts", "timeout", c.cfg.LeaveTimeout)
	started, lastConnected := time.Now(), time.Now()
	tick, timeout := time.Tick(c.cfg.Timing.CheckInterval), time.After(c.cfg.LeaveTimeout)
	for {
		select {
		case r := <-c.shutdown.released:
			c.logRelease(r, time.Since(started))
			return
		case <-timeout:
			c.log.Warn("timed out waiting for instances to move to other hosts; stopping the rest", "waited", c.cfg.LeaveTimeout)
			return
		case <-tick:
			if c.connected() {
				lastConnected = time.Now()
			}
			if time.Since(lastConnected) > sessionIdleTimeout {
				c.log.Warn("lost the connection to the control plane during shutdown; stopping instances")
				return
			}
		}
	}
}

// logRelease logs whether the leader moved all instances away before letting the host stop.
func (c *controlClient) logRelease(r service.Release, waited time.Duration) {
	if r.Empty {
		c.log.Info("all instances have moved off this host", "waited", waited.Round(time.Millisecond))
		return
	}
	c.log.Warn("cannot move instances to other hosts; stopping them", "reason", r.Reason)
}

// release passes the leader's permission to shut down to the waiting [controlClient.leave] call.
func (c *controlClient) release(r service.Release) {
	select {
	case <-c.shutdown.released: // replace an earlier release
	default:
	}
	select {
	case c.shutdown.released <- r:
	default: // a concurrent release arrived first
	}
}

// reportStopped notifies the leader that all instances have stopped, so that it need not wait for the
// host to time out.
func (c *controlClient) reportStopped() {
	connected := c.connected()
	close(c.shutdown.stopped)
	if !connected {
		return
	}
	select {
	case <-c.shutdown.detached:
	case <-time.After(time.Second):
	}
}
