package host

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// shutdownState tracks a graceful shutdown. The host announces that it is leaving, waits for the
// control plane to move its instances, stops any that remain, and disconnects.
type shutdownState struct {
	leaving        chan struct{}                // closed when shutdown starts
	exitPermission chan workload.ExitPermission // the leader's latest permission to stop
	stopped        chan struct{}                // closed when all instances have stopped
	detached       chan struct{}                // closed when the control client has stopped
}

func newShutdownState() shutdownState {
	return shutdownState{
		leaving: make(chan struct{}), exitPermission: make(chan workload.ExitPermission, 1),
		stopped: make(chan struct{}), detached: make(chan struct{}),
	}
}

// requestEvacuation asks the leader to move this host's instances elsewhere before shutdown. It
// returns when the leader permits the host to exit or becomes unreachable, or after LeaveTimeout.
func (c *controlClient) requestEvacuation() {
	close(c.shutdown.leaving)
	if c.cfg.LeaveTimeout <= 0 {
		return
	}
	if !c.managed.Load() {
		c.log.Warn("control plane is unreachable; stopping instances before they are replaced")
		return
	}
	c.log.Info("shutting down; waiting for instances to move to other hosts", "timeout", c.cfg.LeaveTimeout)
	started, lastConnected := time.Now(), time.Now()
	tick, timeout := time.Tick(c.cfg.Timing.CheckInterval), time.After(c.cfg.LeaveTimeout)
	for {
		select {
		case r := <-c.shutdown.exitPermission:
			if r.Empty {
				c.log.Info("all instances have moved off this host", "waited", time.Since(started).Round(time.Millisecond))
			} else {
				c.log.Warn("cannot move instances to other hosts; stopping them", "reason", r.Reason)
			}
			return
		case <-timeout:
			c.log.Warn("timed out waiting for instances to move to other hosts; stopping the rest", "waited", c.cfg.LeaveTimeout)
			return
		case <-tick:
			if c.managed.Load() {
				lastConnected = time.Now()
			}
			if time.Since(lastConnected) > sessionIdleTimeout {
				c.log.Warn("lost the connection to the control plane during shutdown; stopping instances")
				return
			}
		}
	}
}

// permitExit passes the leader's permission to shut down to [controlClient.requestEvacuation].
func (c *controlClient) permitExit(r workload.ExitPermission) {
	select {
	case <-c.shutdown.exitPermission: // replace an earlier permission
	default:
	}
	select {
	case c.shutdown.exitPermission <- r:
	default: // a concurrent permission arrived first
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
