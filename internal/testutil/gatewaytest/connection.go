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

// connection simulates the stream of route tables from one controller to one gateway. Its fields are
// guarded by the Sim's lock and modified only by run.
type connection struct {
	gateway   *Gateway
	publisher *SimPublisher

	admitted       bool // the publisher accepted the connection
	starts         int  // times the gateway had been started when it connected
	partitions     int  // network partitions the gateway had been through when it connected
	retryAt        time.Time
	applyAt        time.Time         // when the pending table is applied; zero if there is none
	applied        *routetable.Table // last table applied; not resent unless published again
	rejected       *routetable.Table // last table rejected; not retried
	acked          *routetable.Cache // last acknowledged routes in memory
	ackedPersisted *routetable.Cache // last acknowledged routes on disk
	ackedErr       error             // last reported disk write error
}

// run connects the gateway and delivers route tables to it until the publisher closes.
func (l *connection) run() {
	s := l.gateway.sim
	for l.publisher.ctx.Err() == nil {
		s.mu.Lock()
		wake := s.wake.Wait()
		wait, admit := l.stepLocked(time.Now())
		hello := l.gateway.reportedStateLocked()
		starts, partitions := l.gateway.starts, l.gateway.partitions
		s.mu.Unlock()
		if admit {
			e, err := l.admit(hello)
			s.updateAndWake(func(now time.Time) { l.finishConnectLocked(e, err, hello, starts, partitions, now) })
			continue
		}
		l.sleep(wake, wait)
	}
}

// sleep blocks until wake fires, the publisher closes or timeout elapses (never, if negative).
func (l *connection) sleep(wake <-chan struct{}, timeout time.Duration) {
	var timer <-chan time.Time
	if timeout >= 0 {
		t := time.NewTimer(timeout)
		defer t.Stop()
		timer = t.C
	}
	select {
	case <-wake:
	case <-timer:
	case <-l.publisher.ctx.Done():
	}
}

// admit asks the controller to accept a connecting gateway, and returns the leader's epoch.
func (l *connection) admit(hello routing.GatewayState) (view.Epoch, error) {
	if l.publisher.cfg.Admit == nil {
		return view.Epoch{}, nil
	}
	return l.publisher.cfg.Admit(l.publisher.ctx, hello)
}

// finishConnectLocked handles the controller's reply (epoch or err) to the gateway's hello message.
// It ignores the reply if the gateway has been restarted or partitioned since sending hello.
// startCount and partitionCount are how many starts and network partitions it had had by then.
func (l *connection) finishConnectLocked(epoch view.Epoch, err error, hello routing.GatewayState, startCount, partitionCount int, now time.Time) {
	g := l.gateway
	if g.down || g.partitioned || g.starts != startCount || g.partitions != partitionCount || l.publisher.ctx.Err() != nil {
		return
	}
	if err != nil {
		l.retryAt = now.Add(retryDelay)
		return
	}
	l.admitted, l.starts, l.partitions = true, startCount, partitionCount
	l.applyAt, l.applied, l.rejected, l.acked, l.ackedPersisted, l.ackedErr = time.Time{}, nil, nil, nil, nil, nil
	l.publisher.updateStateLocked(hello)
	if l.publisher.newest != nil {
		l.publisher.gatewayStateLocked(g.name).Sent = l.publisher.newest.Version
	}
	if epoch.IsZero() {
		return
	}
	cache, _, err := g.cache.ObserveEpoch(epoch, routetable.ApplyOptions{Authenticated: true})
	if err != nil {
		l.disconnectLocked(now)
		return
	}
	g.cache = cache
}

func (l *connection) disconnectLocked(now time.Time) {
	l.admitted = false
	l.retryAt = now.Add(retryDelay)
	l.publisher.disconnectLocked(l.gateway.name, now)
}

// stepLocked delivers and acknowledges any route table that is due. delay is the time until the next
// step, or negative if none is scheduled. mustConnect is true if the gateway has to connect first.
func (l *connection) stepLocked(now time.Time) (delay time.Duration, mustConnect bool) {
	g := l.gateway
	if g.down || g.partitioned {
		return -1, false
	}
	if l.admitted && (l.starts != g.starts || l.partitions != g.partitions) {
		l.admitted, l.retryAt = false, now
	}
	if !l.admitted {
		if delay := l.retryAt.Sub(now); delay > 0 {
			return delay, false
		}
		return 0, true
	}
	delay = l.applyLocked(now)
	if l.admitted {
		l.ackLocked()
	}
	return delay, false
}

// applyLocked gives the gateway the newest route table once its simulated lag has passed. It
// returns the time until it should be called again, or -1 if nothing is pending.
func (l *connection) applyLocked(now time.Time) time.Duration {
	g, t := l.gateway, l.publisher.newest
	if t == nil || t == l.rejected {
		return -1
	}
	if received := g.cache.Received(); received != nil && received.Version == t.Version && (received.Digest == t.Digest || l.applied == t) && g.cache.Epoch() == t.Epoch {
		l.applyAt, l.applied = time.Time{}, t
		return -1
	}
	if l.applyAt.IsZero() {
		l.applyAt = now.Add(g.lag)
	}
	if wait := l.applyAt.Sub(now); wait > 0 {
		return wait
	}
	l.applyAt = time.Time{}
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
func (l *connection) ackLocked() {
	g := l.gateway
	if g.persistErr == nil {
		g.persisted = g.cache
	}
	if l.acked == g.cache && l.ackedPersisted == g.persisted && l.ackedErr == g.persistErr {
		return
	}
	l.acked, l.ackedPersisted, l.ackedErr = g.cache, g.persisted, g.persistErr
	l.publisher.updateStateLocked(g.reportedStateLocked())
}
