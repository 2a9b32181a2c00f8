package controller

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// operation is one unit of work on one service, such as a deploy attempt or a route repair. It
// provides what all such work needs: access to the service's records, and waiting for a condition.
type operation struct {
	*shared

	service string
	started time.Time
	uid     string // unique part of a new saga's ID
}

// clusterState returns the current state of all hosts, instances and gateways.
func (o *operation) clusterState() *service.ClusterState { return o.cluster.clusterState() }

// errWaitTimeout is returned by operation.await when the condition is not met in time.
var errWaitTimeout = errors.New("timed out")

// forever is a duration that never elapses.
const forever = 100 * 365 * 24 * time.Hour

// waitCondition reports whether a wait is over. It is evaluated after every relevant change, as often as
// [waitPacer] allows. A positive recheck also requests an evaluation after that delay.
type waitCondition func() (done bool, recheck time.Duration, err error)

// await blocks until cond is met or fails. It also fails if ctx is done, the timeout elapses
// (errWaitTimeout) or the saga run r is interrupted. Undo steps pass a nil r, so that a newer request
// cannot interrupt them.
func (o *operation) await(ctx context.Context, r *saga.Run, timeout time.Duration, cond waitCondition) error {
	deadline := time.Now().Add(timeout)
	defer o.cluster.waits.begin(o.service)()
	for {
		hosts, gateways, verdicts := o.hosts.Changed(), o.gateways.Changed(), o.verdicts.Changed()
		views, records := o.callers.Changed(), o.cache.serviceChanged(o.service)
		if err := ctx.Err(); err != nil {
			return err
		}
		if r != nil {
			if err := r.Interrupted(); err != nil {
				return err
			}
		}
		ok, recheck, err := cond()
		if ok || err != nil {
			return err
		}
		left := time.Until(deadline)
		if left <= 0 {
			return errWaitTimeout
		}
		if recheck <= 0 || recheck > maxWaitInterval {
			recheck = maxWaitInterval
		}
		timer := time.NewTimer(min(recheck, left))
		if pause := o.cluster.waits.pause(countSlots(o.snapshot())); pause > 0 {
			select {
			case <-time.After(min(pause, left)):
			case <-records:
			case <-ctx.Done():
			}
		}
		select {
		case <-hosts:
		case <-gateways:
		case <-verdicts:
		case <-views:
		case <-records:
		case <-timer.C:
		case <-ctx.Done():
		}
		timer.Stop()
	}
}

func countSlots(s *service.Snapshot) (n int) {
	for i := range s.Revisions {
		n += len(s.Revisions[i].Value.Slots) + len(s.Revisions[i].Value.Leaving)
	}
	return n
}

func (o *operation) snapshot() *service.Snapshot { return o.cache.snapshot(o.service) }

// eventWrite builds a store write that adds an event about saga r to the service's history.
func (o *operation) eventWrite(r saga.Record, kind string, message alert.Alert) store.Write {
	return o.writer.eventWrite(o.service, r, kind, message)
}

// serviceEventWrite builds a store write that adds an event to the service's history.
func (o *operation) serviceEventWrite(kind string, message alert.Alert) store.Write {
	return o.writer.serviceEventWrite(o.service, kind, message)
}

// targetRevision returns the revision that the saga acts on, such as the one being deployed.
func (o *operation) targetRevision(r *saga.Run) service.Doc[service.Revision] {
	return o.snapshot().Revision(r.Record.Subject)
}

// isExclusive is [service.Snapshot.HandoverIsExclusive].
func (o *operation) isExclusive(revision string) bool {
	return o.snapshot().HandoverIsExclusive(revision)
}

// awaitAtMost is like await, but a timeout is not an error.
func (o *operation) awaitAtMost(ctx context.Context, r *saga.Run, timeout time.Duration, cond waitCondition) error {
	return ignoreError(o.await(ctx, r, timeout, cond), errWaitTimeout)
}

// awaitReportsAfterElection gives the slots' hosts time to reconnect to a new leader and list their
// instances. A timeout is not an error.
func (o *operation) awaitReportsAfterElection(ctx context.Context, r *saga.Run, slots []service.Slot) error {
	return o.awaitAtMost(ctx, r, maxArrivalPeriod, func() (bool, time.Duration, error) {
		w := o.clusterState()
		left := o.cluster.tracker.arrivalTimeLeft()
		return left == 0 || !slices.ContainsFunc(slots, func(s service.Slot) bool {
			h := w.Hosts[s.Host]
			return !h.Connected || !h.Reported
		}), left, nil
	})
}

// awaitFirstReports waits briefly for newly connected hosts to list their instances. Until then, the
// controller cannot tell which of the slots already run and which must be started.
func (o *operation) awaitFirstReports(ctx context.Context, r *saga.Run, slots []service.Slot) error {
	deadline := time.Now().Add(reportTimeout)
	return o.awaitAtMost(ctx, r, maxArrivalPeriod, func() (bool, time.Duration, error) {
		hosts := o.clusterState().Hosts
		pending := func(s service.Slot) bool { return hosts[s.Host].Connected && !hosts[s.Host].Reported }
		left := max(time.Until(deadline), o.cluster.tracker.arrivalTimeLeft())
		return left <= 0 || !slices.ContainsFunc(slots, pending), left, nil
	})
}

// count returns the number of elements that match.
func count[T any](list []T, match func(T) bool) (n int) {
	for _, v := range list {
		if match(v) {
			n++
		}
	}
	return n
}
