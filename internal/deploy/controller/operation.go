package controller

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// operation is one run of a saga, or one repair, for one service. It provides what every kind of
// work needs: reading and writing the service's records, and waiting for a condition.
type operation struct {
	mirror   *mirror
	writer   *writer
	cluster  *cluster
	hosts    Hosts
	gateways Gateways
	callers  Callers
	verdicts Verdicts
	log      *slog.Logger

	service    string
	started    time.Time
	uid        string // unique part of a new saga's ID
	freesSpace bool   // the work frees disk space, so it may write even when space is low
}

// world returns the current state of all hosts, instances and gateways.
func (o *operation) world() *service.World { return o.cluster.world() }

// errDeadline is returned by await when the condition is not met in time.
var errDeadline = errors.New("timed out")

// condition reports whether a wait is over. It is evaluated on every relevant change; a positive
// recheck also requests an evaluation after that delay.
type condition func() (done bool, recheck time.Duration, err error)

// await blocks until cond is met. It fails if limit elapses (errDeadline), cond fails, r is
// interrupted or ctx is done. Undo steps pass a nil r, so that a newer request cannot interrupt them.
func (o *operation) await(ctx context.Context, r *saga.Run, limit time.Duration, cond condition) error {
	deadline := time.Now().Add(limit)
	for {
		hosts, gateways, verdicts := o.hosts.Changed(), o.gateways.Changed(), o.verdicts.Changed()
		views, records := o.callers.Changed(), o.mirror.serviceChanged(o.service)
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
			return errDeadline
		}
		if recheck <= 0 || recheck > pollInterval*5 {
			recheck = pollInterval * 5
		}
		timer := time.NewTimer(min(recheck, left))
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

func (o *operation) snapshot() *service.Snapshot { return o.mirror.snapshot(o.service) }

// apply atomically commits the staged writes and checks, and returns the commit's sequence.
func (o *operation) apply(ctx context.Context, staged ...any) (uint64, error) {
	if o.freesSpace {
		staged = append(staged, essential{})
	}
	return o.writer.apply(ctx, staged...)
}

// eventWrite builds the store write that adds a to the event history, on behalf of saga r.
func (o *operation) eventWrite(r saga.Record, kind string, a alert.Alert) store.Write {
	return o.writer.eventWrite(o.service, r, kind, a)
}

// serviceEventWrite builds the write that records a in the service's event history.
func (o *operation) serviceEventWrite(kind string, a alert.Alert) store.Write {
	return o.writer.serviceEventWrite(o.service, kind, a)
}

// subject returns the revision that the running saga r acts on, such as the one being deployed.
func (o *operation) subject(r *saga.Run) service.Doc[service.Revision] {
	return o.snapshot().Revision(r.Record.Subject)
}

// exclusive reports whether old instances must stop before new ones start, because the named revision
// or the one with the most traffic forbids overlap.
func (o *operation) exclusive(name string) bool {
	s := o.snapshot()
	primary := service.Primary(s.Catalog.Value.Traffic)
	return s.Revision(name).Value.Exclusive() || s.Revision(primary).Value.Exclusive()
}

// awaitReports waits for the slots' hosts to tell a new leader which instances they run. A timeout is
// not an error.
func (o *operation) awaitReports(ctx context.Context, r *saga.Run, slots []service.Slot) error {
	limit := reportTimeout - time.Since(o.cluster.termStart)
	err := o.await(ctx, r, max(limit, 0), func() (bool, time.Duration, error) {
		w := o.world()
		return !slices.ContainsFunc(slots, func(s service.Slot) bool {
			h := w.Hosts[s.Host]
			return !h.Connected || !h.Reported
		}), 0, nil
	})
	return ignoreError(err, errDeadline)
}

// awaitFirstReports waits briefly for newly connected hosts to list their instances. Until then, the
// controller cannot tell which of the slots already run and which must be started.
func (o *operation) awaitFirstReports(ctx context.Context, r *saga.Run, slots []service.Slot) error {
	err := o.await(ctx, r, reportTimeout, func() (bool, time.Duration, error) {
		hosts := o.world().Hosts
		pending := func(s service.Slot) bool { return hosts[s.Host].Connected && !hosts[s.Host].Reported }
		return !slices.ContainsFunc(slots, pending), 0, nil
	})
	return ignoreError(err, errDeadline)
}
