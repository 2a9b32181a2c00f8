package leader

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

var errSuspended = errors.New("the leader is suspended for a drill")

// Suspend simulates a control-plane outage of length d. It stops the leader's tasks but keeps its
// lease, so no standby takes over. It returns at once, with errcode.Unavailable on a standby.
func (e *Elector) Suspend(d time.Duration) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.term == nil {
		return errcode.New(errcode.Unavailable, "", "this replica is not the leader")
	}
	resumed := make(chan struct{})
	e.resumed = resumed
	time.AfterFunc(d, func() { e.resume(resumed) })
	e.term.cancel(errSuspended)
	return nil
}

// Resume ends the simulated control-plane outage that Suspend started, if any.
func (e *Elector) Resume() { e.resume(e.suspension()) }

// Suspended reports whether a control-plane outage simulated by Suspend is in progress.
func (e *Elector) Suspended() bool { return e.suspension() != nil }

// suspension returns a channel that is closed when the simulated outage ends, or nil if none.
func (e *Elector) suspension() chan struct{} {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.resumed
}

// resume ends the simulated outage that the channel identifies, if it is still in progress.
func (e *Elector) resume(suspension chan struct{}) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if suspension != nil && e.resumed == suspension {
		close(suspension)
		e.resumed = nil
	}
}

// awaitResume keeps renewing the leader lease until the outage simulated by Suspend ends. It then
// re-elects this replica and returns the new term. A new election number is needed because the
// leader's tasks restart their version counters.
func (e *Elector) awaitResume(ctx context.Context, t *Term) (*Term, error) {
	renewed := time.Now()
	for resumed := e.suspension(); resumed != nil; {
		if start := time.Now(); !e.cfg.LockIsLease {
			switch err := t.heartbeat(ctx, false); {
			case err == nil:
				renewed = start
			case errors.Is(err, ErrDeposed):
				return nil, err
			case time.Since(renewed) >= leaseDuration:
				return nil, fmt.Errorf("%w: %w", errExpired, err)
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
	if l.epochVersion != t.fence().Version {
		return nil, ErrDeposed
	}
	return e.acquire(ctx, l, "Resumed")
}
