package controller

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
)

// trafficSaga moves traffic or host names between revisions. If they are all running, its first
// write publishes the routes.
type trafficSaga struct {
	op          *operation
	readiness   *readiness
	publisher   *publisher
	handover    *handover
	provisioner *provisioner
	warm        time.Duration
}

func (t *trafficSaga) definition() saga.Definition {
	return saga.Definition{
		Kind: service.WorkTraffic, Version: 1,
		Steps: []saga.StepDefinition{
			{Name: "capacity", Do: t.capacity, Stands: t.capacityStands, Quiet: true, NoUndo: "what runs and is not referred to is collected"},
			{Name: "publish", Do: t.publishTraffic, Stands: t.trafficStands, Undo: t.restoreTraffic},
			{Name: "record", Do: t.recordTraffic, NoUndo: "it is one commit"},
		},
		Terminal: service.IsReleaseFailure,
	}
}

// capacity has what traffic is to be moved to running and ready: a revision
// that was scaled down, stopped or retired is started again.
func (t *trafficSaga) capacity(ctx context.Context, r *saga.Run) error {
	s := t.op.snapshot()
	parts, _, err := desiredRoutes(s, s.LatestAfter())
	if err != nil {
		return err
	}
	r.Effect(service.EffectWanted, s.WantedTraffic())
	started, err := t.provisioner.capacityFor(ctx, r, parts)
	if err != nil {
		return err
	}
	if started == 0 {
		r.Text("everything runs")
		return nil
	}
	r.Text("%s started again", plural(started, "revision"))
	return nil
}

func (t *trafficSaga) capacityStands(context.Context, *saga.Run) (bool, error) {
	s := t.op.snapshot()
	parts, _, err := desiredRoutes(s, s.LatestAfter())
	return err == nil && !slices.ContainsFunc(parts, func(p service.CatalogPart) bool { return !t.readiness.bears(p) }), err
}

func (t *trafficSaga) publishTraffic(ctx context.Context, r *saga.Run) error {
	s := t.op.snapshot()
	_, plan, err := desiredRoutes(s, s.LatestAfter())
	if err != nil {
		return err
	}
	if err := t.publisher.publish(ctx, r, plan); err != nil {
		return err
	}
	settlement, err := t.publisher.announce(ctx, r)
	if err != nil {
		return err
	}
	r.Text("%s; %s", service.PlanText(plan), settlement.Text())
	return nil
}

func (t *trafficSaga) trafficStands(_ context.Context, _ *saga.Run) (bool, error) {
	s := t.op.snapshot()
	_, plan, err := desiredRoutes(s, s.LatestAfter())
	return err == nil && routetable.SamePlan(s.Routes.Value.Plan, plan), err
}

func (t *trafficSaga) restoreTraffic(ctx context.Context, r *saga.Run) error {
	const reason = "the change of traffic failed"
	if r.Record.Effects[service.EffectHold] != "" || t.op.exclusive(service.Lead(t.op.snapshot().Catalog.Value.Traffic)) {
		return t.handover.giveBack(ctx, r, reason)
	}
	return t.publisher.putBack(ctx, reason)
}

func (t *trafficSaga) recordTraffic(ctx context.Context, r *saga.Run) error {
	s := t.op.snapshot()
	latest := s.LatestAfter()
	parts, plan, err := desiredRoutes(s, latest)
	if err != nil {
		return err
	}
	if !routetable.SamePlan(s.Routes.Value.Plan, plan) {
		return fmt.Errorf("%w: other traffic is published than is to be recorded", saga.ErrSuperseded)
	}
	c := s.Catalog
	c.Value = s.Record(parts, latest, time.Now(), t.warm)
	c.Value.Hosts = s.Asks(latest).HostsOf()
	r.Stage(putCatalog(c), checkDoc(service.KindRoutes, t.op.service, s.Routes), checkDoc(service.KindDesired, t.op.service, s.Desired))
	reportServing(r, c.Value)
	return nil
}

// reportServing records the revisions that receive traffic as the result of the current step.
func reportServing(r *saga.Run, c service.Catalog) {
	var serving []string
	for _, p := range c.Traffic {
		if p.Percent > 0 {
			serving = append(serving, p.Revision)
		}
	}
	r.Text("%s", c.Serving())
	r.SetDetails(details{"serving": strings.Join(serving, ", ")})
}
