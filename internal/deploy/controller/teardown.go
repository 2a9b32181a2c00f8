package controller

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/deploy/planner"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// removalTimeout limits the wait for hosts to remove exited instances, which is when they report
// forced kills.
const removalTimeout = 2 * time.Second

// teardownSaga deletes a service: first its routes, then its instances, its records and finally its
// tombstone. It also handles a service that remains only in a gateway's cached routes, or
// on hosts.
type teardownSaga struct{ *actions }

func (t *teardownSaga) definition() saga.Definition {
	const forward = "a deletion is never rolled back"
	return saga.Definition{
		Kind: service.WorkDelete, Version: 1,
		Steps: []saga.StepDefinition{
			{Name: "withdraw", Do: t.withdrawRoutes, Verify: t.verifyRoutesWithdrawn, NoUndoReason: forward},
			{Name: "stop", Do: t.stopAll, Verify: t.verifyAllSlotsStopped, NoUndoReason: forward},
			{Name: "erase", Do: t.deleteRecords, NoUndoReason: forward},
			{Name: "forget", Do: t.removeTombstone, NoUndoReason: forward},
		},
	}
}

func (t *teardownSaga) withdrawRoutes(ctx context.Context, r *saga.Run) error {
	s := t.op.snapshot()
	orphaned := slices.ContainsFunc(t.op.cluster.knownGateways(), func(g service.KnownGateway) bool { return g.HasOrphanedRoute(t.op.service) })
	if !s.Routes.Exists() && s.Routing().CorruptRoutes().Version == 0 && !orphaned {
		r.SetText("no routes to withdraw")
		return nil
	}
	if err := t.publisher.publish(ctx, r, t.op.cache.tombstone(s)); err != nil {
		return err
	}
	if err := t.publisher.awaitReachableAcks(ctx); err != nil {
		return err
	}
	acks, _ := t.publisher.checkAcks()
	r.SetText("routes withdrawn; %s", acks.Text())
	return nil
}

func (t *teardownSaga) verifyRoutesWithdrawn(context.Context, *saga.Run) (bool, error) {
	s := t.op.snapshot()
	return s.Routing().CorruptRoutes().Version == 0 && (!s.Routes.Exists() || s.Routes.Value.Current.Deleted), nil
}

// stopAll stops every slot of every revision and waits for the processes to exit.
func (t *teardownSaga) stopAll(ctx context.Context, r *saga.Run) error {
	var kills atomic.Int64
	t.op.cluster.teardownKills.Store(t.op.service, &kills)
	defer t.op.cluster.teardownKills.Delete(t.op.service)
	stopTime, n := time.Duration(0), 0
	for _, doc := range t.op.snapshot().Revisions {
		rev := doc.Value
		if len(rev.Slots)+len(rev.Leaving) == 0 {
			continue
		}
		stopTime = max(stopTime, rev.Template.StopTime())
		n += len(rev.Slots)
		if err := t.stopper.stopWhenUnrouted(ctx, r, rev.Name, rev.Template.Kind.Noun()+" deleted"); err != nil {
			return err
		}
	}
	if err := (&releaser{t.actions}).stopAll(ctx); err != nil {
		return err
	}
	orphans, err := t.stopOrphans(ctx, r)
	if err != nil {
		return err
	}
	n += orphans
	err = t.awaitNone(ctx, r, stopTime+commandTimeout, func(i fleet.Instance) bool { return i.State != fleet.InstanceExited })
	if err == nil {
		err = t.awaitNone(ctx, r, removalTimeout, func(fleet.Instance) bool { return true })
	}
	text := plural(n, "instance") + " stopped"
	if slices.ContainsFunc(t.op.clusterState().InstancesOf(t.op.service), t.op.snapshot().Lingers) {
		text = plural(n, "instance") + " taken out of service; Kubernetes removes the pods after their drain time"
	}
	if killed := kills.Load(); killed > 0 {
		text += fmt.Sprintf("; %d had to be killed after the grace period", killed)
	}
	r.SetText("%s", text)
	return ignoreError(err, errWaitTimeout) // the hosts have persisted the stop commands
}

// stopOrphans stops and counts the instances that were deployed after the restored backup. If a gateway
// may still route to them after reportTimeout, they keep running, and so does their alert.
func (t *teardownSaga) stopOrphans(ctx context.Context, r *saga.Run) (n int, err error) {
	w := t.op.clusterState()
	if !slices.ContainsFunc(w.InstancesOf(t.op.service), func(i fleet.Instance) bool { return t.op.snapshot().Restoration().Unknown(i, w) }) {
		return 0, nil
	}
	err = t.op.await(ctx, r, reportTimeout, func() (bool, time.Duration, error) {
		n = len(planner.StraysToStop(t.op.snapshot(), t.op.clusterState()))
		return n > 0, 0, nil
	})
	if err != nil {
		return 0, ignoreError(err, errWaitTimeout)
	}
	return n, t.stopper.stopStrays(ctx)
}

// awaitNone waits until no connected host reports a matching instance of the service.
func (t *teardownSaga) awaitNone(ctx context.Context, r *saga.Run, timeout time.Duration, match func(fleet.Instance) bool) error {
	return t.op.await(ctx, r, timeout, func() (bool, time.Duration, error) {
		w := t.op.clusterState()
		remains := func(i fleet.Instance) bool {
			return w.Hosts[i.Host].Connected && match(i) && (!t.op.snapshot().Lingers(i) || w.PauseReason(i.Host) != "")
		}
		return !slices.ContainsFunc(w.InstancesOf(t.op.service), remains), 0, nil
	})
}

func (t *teardownSaga) verifyAllSlotsStopped(context.Context, *saga.Run) (bool, error) {
	return !slices.ContainsFunc(t.op.snapshot().Revisions, func(d service.Doc[service.Revision]) bool {
		return len(d.Value.Slots)+len(d.Value.Leaving) > 0
	}), nil
}

// deleteRecords deletes the service's events, sagas, revisions and finally its catalog, in batches.
func (t *teardownSaga) deleteRecords(ctx context.Context, r *saga.Run) error {
	n := 0
	for deletes := t.pendingDeletes(r.Record.ID); len(deletes) > 0; deletes = t.pendingDeletes(r.Record.ID) {
		n += min(len(deletes), maxBatchSize)
		if err := t.op.commit(ctx, deletes[:min(len(deletes), maxBatchSize)]...); err != nil {
			return err
		}
	}
	r.SetText("deleted the %s's revisions and changes (%s)", t.op.snapshot().Desired.Value.Template.Kind.Noun(), plural(n, "record"))
	return nil
}

// pendingDeletes returns the writes that delete the service's events, revisions, exposure, catalog
// and all sagas except keepSagaID.
func (t *teardownSaga) pendingDeletes(keepSagaID string) []any {
	s := t.op.snapshot()
	var out []any
	for _, e := range s.Events {
		out = append(out, deleteDoc(alert.KindEvent, e.Value, e.Version))
	}
	for _, d := range s.Sagas {
		if d.Value.ID != keepSagaID {
			out = append(out, deleteDoc(service.KindSaga, d.Value.ID, d.Version))
		}
	}
	for _, d := range s.Revisions {
		out = append(out, deleteDoc(service.KindRevision, d.Value.Name, d.Version))
	}
	if e := t.op.cache.exposureRecord(t.op.service); e.Exists() && !t.op.cache.accessOf(s).HasOtherSources {
		out = append(out, deleteDoc(policy.KindExposure, t.op.service, e.Version))
	}
	if s.Catalog.Exists() {
		out = append(out, deleteDoc(service.KindCatalog, t.op.service, s.Catalog.Version))
	}
	return out
}

// removeTombstone revokes the service's certificates, deletes its overrides and tombstone, and frees
// its host names. It keeps the last two if the service has been deployed again in the meantime.
func (t *teardownSaga) removeTombstone(ctx context.Context, r *saga.Run) error {
	revocation, err := ownership.RetireUID(ctx, t.op.leadership.Reader(), t.op.service, time.Now())
	if err != nil {
		return err
	}
	r.Stage(revocation)
	s := t.op.snapshot()
	// A later service with this name reuses the slot names, and must not inherit their overrides.
	if !t.op.cache.accessOf(s).HasOtherSources {
		r.Stage(ownership.DeleteOverrides(t.op.service))
	}
	if s.Desired.Exists() && !s.Desired.Value.Deleted {
		r.SetText("keeping generation %d, which was deployed during the deletion", s.Desired.Value.Generation)
		return nil
	}
	if s.Desired.Exists() {
		release, err := ownership.ReleaseDeployed(ctx, t.op.leadership.Reader(), t.op.service)
		if err != nil {
			return err
		}
		r.Stage(deleteDoc(service.KindDesired, t.op.service, s.Desired.Version), release)
	}
	r.Stage(records.Removal(service.KindReservation, t.op.service))
	for _, c := range s.Claims {
		r.Stage(deleteDoc(service.KindHostName, c.Value, c.Version))
	}
	return nil
}
