package controller

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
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

	service string
	started time.Time
	minted  string // unique part of a new saga's ID
	frees   bool   // the work frees disk space, so its writes may use the store's reserve
}

func (o *operation) world() *service.World { return o.cluster.world() }

// errDeadline ends a wait whose condition did not come true in time.
var errDeadline = errors.New("deadline passed")

// condition is looked at whenever something may have changed. It says whether
// it holds, and, where it can tell, after how long to look again.
type condition func() (holds bool, again time.Duration, err error)

// await waits until the condition holds, or returns errDeadline, the
// condition's error, why the run is interrupted, or ctx's error. A nil run is
// not interrupted: what puts things back is not ended by a later intent.
func (o *operation) await(ctx context.Context, r *saga.Run, limit time.Duration, holds condition) error {
	end := time.Now().Add(limit)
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
		ok, again, err := holds()
		if ok || err != nil {
			return err
		}
		left := time.Until(end)
		if left <= 0 {
			return errDeadline
		}
		if again <= 0 || again > settleEvery*5 {
			again = settleEvery * 5
		}
		timer := time.NewTimer(min(again, left))
		// One of: a host or gateway said something, a verdict, a view or the
		// service's records changed, it is time to look again, the term ended.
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

// snapshot of the service as the mirror has it now.
func (o *operation) snapshot() *service.Snapshot { return o.mirror.snapshot(o.service) }

// apply writes for the service, outside of a saga's record.
func (o *operation) apply(ctx context.Context, staged ...any) (uint64, error) {
	if o.frees {
		staged = append(staged, essential{})
	}
	return o.writer.apply(ctx, staged...)
}

func (o *operation) event(r saga.Record, kind string, a alert.Alert) store.Write {
	return o.writer.event(o.service, r, kind, a)
}

func (o *operation) note(kind string, a alert.Alert) store.Write {
	return o.writer.note(o.service, kind, a)
}

// subject is the revision that the run is about.
func (o *operation) subject(r *saga.Run) service.Doc[service.Revision] {
	return o.snapshot().Revision(r.Record.Subject)
}

// exclusive says that the revision, or what serves by the catalog, cannot run
// beside another.
func (o *operation) exclusive(name string) bool {
	s := o.snapshot()
	lead := service.Lead(s.Catalog.Value.Traffic)
	return s.Revision(name).Value.Exclusive() || s.Revision(lead).Value.Exclusive()
}

// awaitReports gives the hosts of slots some time to report after the lead
// changed. One that does not is not waited for any longer.
func (o *operation) awaitReports(ctx context.Context, r *saga.Run, slots []service.Slot) error {
	limit := reportWait - time.Since(o.cluster.began)
	err := o.await(ctx, r, max(limit, 0), func() (bool, time.Duration, error) {
		w := o.world()
		return !slices.ContainsFunc(slots, func(s service.Slot) bool {
			h := w.Hosts[s.Host]
			return !h.Connected || !h.Reported
		}), 0, nil
	})
	return other(err, errDeadline)
}

// awaitFirstReports waits briefly for hosts that have just connected. Until a host reports, its
// unassigned slots cannot be distinguished from running ones.
func (o *operation) awaitFirstReports(ctx context.Context, r *saga.Run, slots []service.Slot) error {
	err := o.await(ctx, r, reportWait, func() (bool, time.Duration, error) {
		hosts := o.world().Hosts
		pending := func(s service.Slot) bool { return hosts[s.Host].Connected && !hosts[s.Host].Reported }
		return !slices.ContainsFunc(slots, pending), 0, nil
	})
	return other(err, errDeadline)
}
