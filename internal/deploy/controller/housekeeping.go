package controller

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"github.com/fairlead-platform/fairlead/internal/deploy/planner"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// housekeeper performs a service's single-commit maintenance tasks, such as trimming its history.
type housekeeper struct{ op *operation }

// markGenerationApplied records in the catalog that the desired generation has taken effect.
func (h *housekeeper) markGenerationApplied(ctx context.Context) error {
	s := h.op.snapshot()
	c := s.Catalog
	c.Value.ObservedGeneration = s.Desired.Value.Generation
	c.Value.Instances, c.Value.Autoscaling = s.EffectiveDesired().Instances, s.EffectiveDesired().Autoscaling
	return h.op.commit(ctx, putCatalog(c), requireUnchanged(service.KindDesired, h.op.service, s.Desired))
}

// recordNeedsOperator stores or clears the message that says why the service needs manual action, so
// that the message survives a change of leader.
func (h *housekeeper) recordNeedsOperator(ctx context.Context, work planner.Work) error {
	c := h.op.snapshot().Catalog
	a := alert.New(condition.NeedsOperator.Reason, "manual action required: {cause}", work.NeedsOperator)
	if work.NeedsOperator == "" {
		a = alert.New("NeedsOperatorResolved", "resolved: {cause}", c.Value.NeedsOperator)
	}
	c.Value.NeedsOperator = work.NeedsOperator
	c.Value.VolumeMove = h.op.snapshot().Restoration().VolumeMoveToRecord(h.op.clusterState())
	return h.op.commit(ctx, putCatalog(c), h.op.serviceEventWrite("needs-operator", a))
}

// advanceSagaGeneration assigns the service's current generation to a saga that awaits a retry. The
// time of the retry does not change.
func (h *housekeeper) advanceSagaGeneration(ctx context.Context, work planner.Work) error {
	r := work.Saga
	r.Generation = h.op.snapshot().Desired.Value.Generation
	return h.op.commit(ctx, put(service.KindSaga, r.ID, work.SagaVersion, r))
}

// endStandby ends the period in which a revision runs for a fast rollback, or supplies its assets.
func (h *housekeeper) endStandby(ctx context.Context, revision string) error {
	c := h.op.snapshot().Catalog
	c.Value = c.Value.EndStandby(revision)
	return h.op.commit(ctx, putCatalog(c))
}

// trimHistory deletes one batch of the revisions, sagas and events beyond the retention limits.
func (h *housekeeper) trimHistory(ctx context.Context) error {
	e := h.op.snapshot().ExcessHistory()
	var deletes []any
	for _, d := range e.Revisions {
		deletes = append(deletes, deleteDoc(service.KindRevision, d.Value.Name, d.Version))
	}
	for _, d := range e.Sagas {
		deletes = append(deletes, deleteDoc(service.KindSaga, d.Value.ID, d.Version))
	}
	for _, d := range e.Events {
		deletes = append(deletes, deleteDoc(alert.KindEvent, d.Value, d.Version))
	}
	return h.op.commit(ctx, deletes[:min(len(deletes), maxBatchSize)]...)
}

// releaseHostNames frees the HTTP host names that the service reserved but no longer uses.
func (h *housekeeper) releaseHostNames(ctx context.Context) error {
	s := h.op.snapshot()
	staged := []any{requireUnchanged(service.KindDesired, h.op.service, s.Desired), requireUnchanged(service.KindRoutes, h.op.service, s.Routes)}
	for _, c := range s.UnusedClaims() {
		staged = append(staged, deleteDoc(service.KindHostName, c.Value, c.Version))
	}
	return h.op.commit(ctx, staged...)
}

// deleteRoutes removes a deleted service's routes record, which was kept to notify gateways.
func (h *housekeeper) deleteRoutes(ctx context.Context) error {
	s := h.op.snapshot()
	return h.op.commit(ctx, deleteDoc(service.KindRoutes, h.op.service, s.Routes.Version), requireUnchanged(service.KindDesired, h.op.service, s.Desired))
}

// maxExitEvents limits the exits that one commit describes, so that they cannot displace a service's history.
const maxExitEvents = 20

// recordExits adds events for unexpected process exits. If the write fails, the events are dropped so
// that they do not block other work.
func (h *housekeeper) recordExits(ctx context.Context) error {
	s := h.op.snapshot()
	all := s.UnrecordedExits(h.op.clusterState())
	// A previous leader may have recorded the exits that this one sees first.
	history := sync.OnceValues(func() ([]alert.Event, error) {
		return records.List(ctx, h.op.cfg.Store, alert.KindEvent, h.op.service+".")
	})
	for i, e := range all {
		if e.New == e.Total {
			events, _ := history() // a repeated event is better than none
			all[i].New = e.NotIn(events)
		}
	}
	defer h.op.timers.markExitsRecorded(h.op.service, all)
	list := slices.DeleteFunc(slices.Clone(all), func(e service.SlotExit) bool { return e.New == 0 })
	if len(list) == 0 {
		return nil
	}
	var staged []any
	for _, e := range list[:min(len(list), maxExitEvents)] {
		staged = append(staged, h.op.eventWrite(saga.Record{Generation: s.Desired.Value.Generation, Subject: e.Revision.Name}, "instance",
			alert.Alert{
				Reason:  alert.Reason(cmp.Or(e.LastReason, "InstanceExited")),
				Message: e.Text(), Details: e.Details(),
			}))
	}
	if more := len(list) - maxExitEvents; more > 0 {
		staged = append(staged, h.op.serviceEventWrite("instance", alert.New(service.ReasonInstancesExited, "{instances} more instances exited unexpectedly", more)))
	}
	if err := h.op.commit(ctx, staged...); err != nil {
		h.op.log.Warn("cannot record instance exit events", "service", h.op.service, "error", err)
	}
	return nil
}
