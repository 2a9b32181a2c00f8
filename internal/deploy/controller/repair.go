package controller

import (
	"context"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/planner"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// repairer corrects routes and instances that differ from the last successfully applied state.
type repairer struct{ *actions }

// repairRoutes republishes the service's last successfully applied routes.
func (rp *repairer) repairRoutes(ctx context.Context, work planner.Work) error {
	s := rp.op.snapshot()
	err := rp.op.commit(ctx,
		rp.publisher.routesWrite(s, s.Routing().RepairedRoutes(rp.op.clusterState()), "", work.Reason),
		requireUnchanged(service.KindCatalog, rp.op.service, s.Catalog),
		rp.op.serviceEventWrite("repair", alert.New("RoutesRepaired", "republished the routes because {cause}", work.Reason)),
	)
	if err == nil {
		rp.op.metrics.repairs.WithLabelValues("routes").Inc()
	}
	return err
}

// mayStart reports whether missing instances of the revision may start, which they may not if the store has lost those
// that replaced them.
func (rp *repairer) mayStart(ctx context.Context, revision string) (bool, error) {
	exclusive := rp.op.snapshot().Revision(revision).Value.Exclusive()
	if wait := reportTimeout - time.Since(rp.op.cluster.termStart); exclusive && wait > 0 {
		retry.Sleep(ctx, wait) // gateways and hosts that have yet to connect may reveal a restore
	}
	if s := rp.op.snapshot(); len(s.Restoration().UnrecordedInstances(rp.op.clusterState())) > 0 ||
		exclusive && rp.op.cluster.hostWithLostRevision(s.Service) != "" {
		if err := rp.op.recovery.withholdRestoredRoutes(ctx, s); err != nil {
			return false, err
		}
	}
	return !exclusive || !rp.op.snapshot().Routes.Value.Withheld, nil // planned again when the routes are published
}

// renumberSlots stores slot IDs for work.Revision that no running instance uses, so that it can start
// beside the instances of a service that was recreated after the restored backup.
func (rp *repairer) renumberSlots(ctx context.Context, work planner.Work) error {
	if err := rp.op.recovery.withholdRestoredRoutes(ctx, rp.op.snapshot()); err != nil {
		return err
	}
	rev := rp.op.snapshot().Revision(work.Revision)
	renumbered, changed := rev.Value.RenumberSlots(rp.op.clusterState())
	if !changed {
		return nil
	}
	return rp.op.commit(ctx, putSlots(rev, renumbered), rp.op.serviceEventWrite("repair", alert.New("SlotsMoved", "{cause}; chose other slot IDs", work.Reason)))
}

// keepReplacements precedes the resumption of a saga, which may be from a restored backup. It waits until a new leader knows
// which exclusive instances run, and records those that have replaced the backup's. The saga would otherwise wait for the latter.
func (rp *repairer) keepReplacements(ctx context.Context) error {
	for _, rev := range rp.op.snapshot().Revisions {
		if !rev.Value.Exclusive() {
			continue
		}
		if err := rp.op.awaitReportsAfterElection(ctx, nil, rev.Value.Slots); err != nil {
			return err
		}
		if cs := rp.op.clusterState(); len(placement.MissingSlots(rev.Value.In(cs))) == 0 || !rp.op.cluster.wasRestored(cs) {
			continue
		}
		_ = rp.stopper.awaitAllReports(ctx, nil) // the saga reports a silent host
		if err := rp.followVolumes(ctx, planner.Work{Revision: rev.Value.Name, Reason: rev.Value.Name + " has moved since the backup"}); err != nil {
			return err
		}
	}
	return nil
}

// mayLearnOfLostRevisions reports whether hosts have yet to tell a new leader which revisions they have run since the restored
// backup. A new revision with the name of one of those would replace its instances at once.
func (rp *repairer) mayLearnOfLostRevisions() bool {
	s, cs := rp.op.snapshot(), rp.op.clusterState()
	if !rp.op.cluster.wasRestored(cs) || time.Since(rp.op.cluster.termStart) >= maxArrivalPeriod {
		return false
	}
	deployedSince := cs.LostPeriod.To != "" && s.Revision(s.Catalog.Value.Latest).Value.UID >= cs.LostPeriod.To
	return !deployedSince && !rp.op.recovery.restoreProgress(cs).HostsReported
}

// awaitLostRevisions waits until [repairer.mayLearnOfLostRevisions] is false.
func (rp *repairer) awaitLostRevisions(ctx context.Context) error {
	return rp.op.awaitAtMost(ctx, nil, maxArrivalPeriod, func() (bool, time.Duration, error) {
		return !rp.mayLearnOfLostRevisions(), pollInterval, nil
	})
}

// stopStrays stops processes that are not assigned to any slot, and waits briefly for them to exit.
func (rp *repairer) stopStrays(ctx context.Context, work planner.Work) error {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout+withdrawTimeout+routing.MaxGraceExtension)
	defer cancel()
	if s := rp.op.snapshot(); s.Restoration().RunsLaterRevision(rp.op.clusterState()) { // a host may reveal a restore before any gateway does
		if err := rp.op.recovery.withholdRestoredRoutes(ctx, s); err != nil || rp.op.snapshot().Routes.Value.Withheld {
			return err
		}
	}
	if err := rp.stopper.stopStrays(ctx); err != nil {
		return err
	}
	rp.op.log.Warn("stopped unassigned instances", "service", rp.op.service, "reason", work.Reason)
	return rp.op.awaitAtMost(ctx, nil, reportTimeout, func() (bool, time.Duration, error) {
		return len(planner.StraysToStop(rp.op.snapshot(), rp.op.clusterState())) == 0, 0, nil
	})
}
