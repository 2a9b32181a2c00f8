package gatewaytest

import (
	"errors"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/fence"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// retryDelay is how long a rejected gateway waits before reconnecting.
const retryDelay = time.Second

// link is the simulated connection over which one controller sends route tables to one gateway. Its
// fields are guarded by the Sim's lock and modified only by run.
type link struct {
	g *Gateway
	p *SimPublisher

	admitted       bool // the publisher accepted the connection
	starts         int  // the gateway's start count when it connected
	partitions     int  // the gateway's partition count when it connected
	retryAt        time.Time
	due            time.Time         // when the pending table is applied; zero if there is none
	applied        *routetable.Table // last table applied; not resent unless published again
	rejected       *routetable.Table // last table rejected; not retried
	acked          *routetable.Cache // last acknowledged routes in memory
	ackedPersisted *routetable.Cache // last acknowledged routes on disk
	ackedErr       error             // last reported disk write error
}

// run connects the gateway and delivers route tables to it until the publisher closes.
func (l *link) run() {
	s := l.g.sim
	for l.p.ctx.Err() == nil {
		s.mu.Lock()
		wake := s.wake.Wait()
		wait, admit := l.stepLocked(time.Now())
		hello := l.g.reportedStateLocked()
		starts, partitions := l.g.starts, l.g.partitions
		s.mu.Unlock()
		if admit {
			e, err := l.admit(hello)
			s.change(func(now time.Time) { l.admittedLocked(e, err, hello, starts, partitions, now) })
			continue
		}
		l.sleep(wake, wait)
	}
}

// sleep blocks until wake fires, the publisher closes or wait elapses. A negative wait means no
// timeout.
func (l *link) sleep(wake <-chan struct{}, wait time.Duration) {
	var timer <-chan time.Time
	if wait >= 0 {
		t := time.NewTimer(wait)
		defer t.Stop()
		timer = t.C
	}
	select {
	case <-wake:
	case <-timer:
	case <-l.p.ctx.Done():
	}
}

// admit asks the controller to accept a connecting gateway, and returns the leader's epoch.
func (l *link) admit(hello routing.GatewayState) (view.Epoch, error) {
	if l.p.cfg.Admit == nil {
		return view.Epoch{}, nil
	}
	return l.p.cfg.Admit(l.p.ctx, hello)
}

// admittedLocked completes a gateway's connection attempt. hello is the state that it sent, and e or
// err is the controller's answer. starts and partitions are how often the gateway had started and
// been partitioned when it asked. If either has changed since, the answer is stale and ignored.
func (l *link) admittedLocked(e view.Epoch, err error, hello routing.GatewayState, starts, partitions int, now time.Time) {
	g := l.g
	if g.down || g.partitioned || g.starts != starts || g.partitions != partitions || l.p.ctx.Err() != nil {
		return
	}
	if err != nil {
		l.retryAt = now.Add(retryDelay)
		return
	}
	l.admitted, l.starts, l.partitions = true, starts, partitions
	l.due, l.applied, l.rejected, l.acked, l.ackedPersisted, l.ackedErr = time.Time{}, nil, nil, nil, nil, nil
	l.p.updateStateLocked(hello)
	if l.p.newest != nil {
		l.p.gatewayStateLocked(g.name).Sent = l.p.newest.Version
	}
	if e.IsZero() {
		return
	}
	cache, _, err := g.cache.ObserveEpoch(e, routetable.ApplyOptions{Authenticated: true})
	if err != nil {
		l.disconnectLocked(now)
		return
	}
	g.cache = cache
}

func (l *link) disconnectLocked(now time.Time) {
	l.admitted = false
	l.retryAt = now.Add(retryDelay)
	l.p.disconnectLocked(l.g.name, now)
}

// stepLocked delivers and acknowledges any route table that is due. wait is the time until it should
// run again, or negative if only a state change requires that. admit is true if the gateway must
// first ask the controller to accept its connection.
func (l *link) stepLocked(now time.Time) (wait time.Duration, admit bool) {
	g := l.g
	if g.down || g.partitioned {
		return -1, false
	}
	if l.admitted && (l.starts != g.starts || l.partitions != g.partitions) {
		l.admitted, l.retryAt = false, now
	}
	if !l.admitted {
		if wait := l.retryAt.Sub(now); wait > 0 {
			return wait, false
		}
		return 0, true
	}
	wait = l.applyLocked(now)
	if l.admitted {
		l.ackLocked()
	}
	return wait, false
}

// applyLocked gives the gateway the newest route table once its simulated lag has passed. It
// returns the time until it should be called again, or -1 if nothing is pending.
func (l *link) applyLocked(now time.Time) time.Duration {
	g, t := l.g, l.p.newest
	if t == nil || t == l.rejected {
		return -1
	}
	if received := g.cache.Received(); received != nil && received.Version == t.Version && (received.Digest == t.Digest || l.applied == t) && g.cache.Epoch() == t.Epoch {
		l.due, l.applied = time.Time{}, t
		return -1
	}
	if l.due.IsZero() {
		l.due = now.Add(g.lag)
	}
	if wait := l.due.Sub(now); wait > 0 {
		return wait
	}
	l.due = time.Time{}
	cache, _, err := g.cache.Apply(t.DeltaFrom(g.cache.Received()), routetable.ApplyOptions{Authenticated: true, Validate: g.validateLocked})
	if err != nil {
		l.rejected = t
		if errors.Is(err, fence.ErrOlderEpoch) || errors.Is(err, fence.ErrFormerIncarnation) || errors.Is(err, fence.ErrEpochConflict) {
			l.disconnectLocked(now)
			return retryDelay
		}
		return -1
	}
	g.cache, l.applied = cache, t
	g.syncRouterLocked()
	return -1
}

// ackLocked saves the gateway's route table if it can, and reports any change to the publisher.
func (l *link) ackLocked() {
	g := l.g
	if g.persistErr == nil {
		g.persisted = g.cache
	}
	if l.acked == g.cache && l.ackedPersisted == g.persisted && l.ackedErr == g.persistErr {
		return
	}
	l.acked, l.ackedPersisted, l.ackedErr = g.cache, g.persisted, g.persistErr
	l.p.updateStateLocked(g.reportedStateLocked())
}
