package leader

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

var errSuspended = errors.New("the leader is suspended for a drill")

// Suspend starts a drill that simulates a control-plane outage for d, without blocking. The leader
// stops its tasks but keeps its lease. A standby returns errcode.Unavailable.
func (e *Elector) Suspend(d time.Duration) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.term == nil {
		return errcode.New(errcode.Unavailable, "", "this replica is not the leader")
	}
	resumed := make(chan struct{})
	e.resumed = resumed
	time.AfterFunc(d, func() { e.endDrill(resumed) })
	e.term.cancel(errSuspended)
	return nil
}

// Resume ends the simulated control-plane outage that Suspend started, if any.
func (e *Elector) Resume() { e.endDrill(e.drillDone()) }

// Suspended reports whether a control-plane outage simulated by Suspend is in progress.
func (e *Elector) Suspended() bool { return e.drillDone() != nil }

// drillDone returns a channel that is closed when the current drill ends, or nil if there is none.
func (e *Elector) drillDone() chan struct{} {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.resumed
}

// endDrill lets the suspended leader resume, unless the drill identified by done has already ended.
func (e *Elector) endDrill(done chan struct{}) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if done != nil && e.resumed == done {
		close(done)
		e.resumed = nil
	}
}

// awaitResume renews the leader lease until the drill ends, and then starts a new term.
func (e *Elector) awaitResume(ctx context.Context, t *Term) (*Term, error) {
	renewed := time.Now()
	for resumed := e.drillDone(); resumed != nil; {
		if start := time.Now(); !e.cfg.ExclusiveStore {
			switch err := t.writeHeartbeat(ctx, heartbeatRecord{}); {
			case err == nil:
				renewed = start
			case errors.Is(err, ErrDeposed):
				return nil, err
			case time.Since(renewed) >= leaseDuration:
				return nil, fmt.Errorf("%w: %w", errLeaseExpired, err)
			}
		}
		select {
		case <-resumed:
			resumed = nil
		case <-time.After(renewInterval):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	l, err := readLease(ctx, e.cfg.Store)
	if err != nil {
		return nil, err
	}
	if l.epochVersion != t.epochCheck().Version {
		return nil, ErrDeposed
	}
	// A new epoch is needed because the leader's tasks restart their version counters.
	return e.acquire(ctx, l, "Resumed")
}
