package controller

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// trafficSaga moves traffic or host names between existing revisions. If none of them has to be
// started, the new routes are published in the saga's very first commit.
type trafficSaga struct{ *actions }

func (t *trafficSaga) definition() saga.Definition {
	return saga.Definition{
		Kind: service.WorkTraffic, Version: 1,
		Steps: []saga.StepDefinition{
			(&releaser{t.actions}).trafficStep(),
			{Name: "capacity", Do: t.ensureCapacity, Verify: t.verifyCapacity, DeferSave: true, NoUndoReason: "unused revisions are collected later"},
			{Name: "publish", Do: t.publishTraffic, Verify: t.verifyRoutes, Undo: t.restorePreviousRoutes},
			{Name: "record", Do: t.recordTraffic, NoUndoReason: "single atomic commit"},
		},
		Resume:             func(ctx context.Context, r *saga.Run) error { return t.handover.awaitHosts(ctx, r, t.target()) },
		CanContinue:        func(ctx context.Context, _ *saga.Run) (bool, error) { return t.handover.canContinue(ctx, t.target()) },
		IsPermanentFailure: service.IsReleaseFailure,
	}
}

// target returns the revision that is to get the most traffic, or "" if the desired split is invalid.
func (t *trafficSaga) target() string {
	s := t.op.snapshot()
	shares, _ := s.Routing().DesiredShares(s.EffectiveLatestRevision())
	return service.Primary(shares)
}

// ensureCapacity restarts target revisions that were scaled down, stopped or retired, and waits until
// they are ready.
func (t *trafficSaga) ensureCapacity(ctx context.Context, r *saga.Run) error {
	s := t.op.snapshot()
	shares, _, err := desiredRoutes(s, s.EffectiveLatestRevision())
	if err != nil {
		return err
	}
	r.SetEffect(service.EffectDesiredTraffic, s.Routing().DesiredTrafficKey())
	started, err := t.provisioner.ensureCapacity(ctx, r, shares)
	switch {
	case err != nil:
		return err
	case s.IsPool():
		r.SetText("%s is ready", s.EffectiveLatestRevision())
	case started == 0:
		r.SetText("the revisions that will receive traffic are already running")
	default:
		r.SetText("%s now ready for traffic", plural(started, "revision"))
	}
	return nil
}

// verifyCapacity reports whether each revision that gains traffic has enough live instances for it.
func (t *trafficSaga) verifyCapacity(context.Context, *saga.Run) (bool, error) {
	s := t.op.snapshot()
	shares, _, err := desiredRoutes(s, s.EffectiveLatestRevision())
	return err == nil && !slices.ContainsFunc(t.provisioner.gaining(shares), func(p service.TrafficShare) bool { return !t.readiness.hasCapacity(p) }), err
}

func (t *trafficSaga) publishTraffic(ctx context.Context, r *saga.Run) error {
	s := t.op.snapshot()
	_, route, err := desiredRoutes(s, s.EffectiveLatestRevision())
	if err := cmp.Or(err, checkReleased(s, s.EffectiveLatestRevision())); err != nil {
		return err
	}
	acks, err := t.publisher.publishAndWait(ctx, r, route)
	if err != nil || s.IsPool() {
		return err
	}
	r.SetText("%s; %s", service.RouteText(route), acks.Text())
	return nil
}

// verifyRoutes reports whether the published routes match the desired traffic split.
func (t *trafficSaga) verifyRoutes(_ context.Context, _ *saga.Run) (bool, error) {
	s := t.op.snapshot()
	_, route, err := desiredRoutes(s, s.EffectiveLatestRevision())
	return err == nil && s.Routing().Publishes(route), err
}

func (t *trafficSaga) restorePreviousRoutes(ctx context.Context, r *saga.Run) error {
	const reason = "the traffic change failed"
	if r.Record.Effects[service.EffectQueueUntil] != "" || t.op.isExclusive(service.Primary(t.op.snapshot().Catalog.Value.Traffic)) {
		return t.handover.revert(ctx, r, reason)
	}
	return t.publisher.revert(ctx, reason)
}

// recordTraffic adds the published traffic split to the catalog, in the saga's next commit.
func (t *trafficSaga) recordTraffic(ctx context.Context, r *saga.Run) error {
	s := t.op.snapshot()
	latest := s.EffectiveLatestRevision()
	shares, route, err := desiredRoutes(s, latest)
	if err != nil {
		return err
	}
	if !s.Routing().Publishes(route) {
		return fmt.Errorf("%w: the published routes no longer match the desired traffic", saga.ErrSuperseded)
	}
	c := s.Catalog
	c.Value = s.UpdatedCatalog(shares, latest, time.Now(), t.op.rollbackWindow)
	c.Value.HostNames = s.DesiredFor(latest).AllHostNames()
	r.Stage(putCatalog(c), requireUnchanged(service.KindRoutes, t.op.service, s.Routes), requireUnchanged(service.KindDesired, t.op.service, s.Desired))
	if rev := s.Revision(service.Primary(shares)); (s.IsPool() || s.Stopped()) && rev.Value.State != service.RevisionServing { // it needed no instances
		rev.Value.State, rev.Value.Reason, rev.Value.Code = service.RevisionServing, "", ""
		r.Stage(putRevision(rev))
	}
	reportServing(r, c.Value, s.Desired.Value.Template.Kind)
	return nil
}

// reportServing records the revisions that receive traffic as the result of the current step.
func reportServing(r *saga.Run, c service.Catalog, kind workload.WorkloadKind) {
	var serving []string
	for _, p := range c.Traffic {
		if p.Percent > 0 {
			serving = append(serving, p.Revision)
		}
	}
	r.SetText("%s", c.Summary(kind))
	r.SetDetails(details{"serving": strings.Join(serving, ", ")})
}
