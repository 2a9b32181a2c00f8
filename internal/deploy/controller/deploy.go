package controller

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
)

// deploySaga creates a revision, starts its instances and routes traffic to it.
type deploySaga struct {
	op          *operation
	readiness   *readiness
	publisher   *publisher
	stopper     *stopper
	starter     *starter
	handover    *handover
	provisioner *provisioner
	dwell       time.Duration
	warm        time.Duration
}

func (ds *deploySaga) definition() saga.Definition {
	return saga.Definition{
		Kind: service.WorkDeploy, Version: 1,
		Steps: []saga.StepDefinition{
			{Name: "queue", Do: ds.queue, NoUndo: "a revision's record is kept for a retry, and collected later"},
			{Name: "install", Do: ds.install, Stands: ds.installed, Undo: ds.stopRevision},
			{Name: "instances", Do: ds.instances, Stands: ds.instancesStand, NoUndo: "the undo of install stops what was placed"},
			{Name: "ready", Do: ds.ready, Stands: ds.stillReady, NoUndo: "it only looks"},
			{Name: "routes", Do: ds.routes, Stands: ds.routesStand, Undo: ds.unpublish},
			{Name: "finalize", Do: ds.finalize, NoUndo: "it is one commit: done, or not done"},
		},
		Resume:   ds.resumeDeploy,
		Ending:   ds.endDeploy,
		Terminal: service.IsReleaseFailure,
	}
}

// queue mints the revision: its name, which is that of its request group, its
// number, and its identity in this life.
func (ds *deploySaga) queue(_ context.Context, r *saga.Run) error {
	s := ds.op.snapshot()
	d := s.Desired.Value
	rev := service.Revision{
		Name: r.Record.Subject, Service: s.Service, Number: s.NextRevision(ds.op.world()), Digest: s.Intent, Force: d.Force,
		State: service.RevisionPending, Minted: ds.op.minted, CreatedAt: time.Now(), Generation: d.Generation,
		Template: d.Template, Round: d.Round,
	}
	r.Text("revision %s for generation %d", rev.Name, d.Generation)
	if old := ds.op.subject(r); old.Exists() {
		if r.Version() == 0 {
			return fmt.Errorf("revision %s exists already", old.Value.Name)
		}
		return nil
	}
	if rev.Name != service.RevisionName(s.Service, rev.Number) {
		return fmt.Errorf("revision %s is not the next of %s any more", rev.Name, s.Service)
	}
	c := s.Catalog
	c.Value.Service, c.Value.LastRevision = s.Service, rev.Number
	r.Stage(
		putRevision(service.Doc[service.Revision]{Value: rev}), putCatalog(c),
		checkDoc(service.KindDesired, s.Service, s.Desired),
	)
	return nil
}

// install places the revision's instances, and has each host check that it can
// run them.
func (ds *deploySaga) install(ctx context.Context, r *saga.Run) error {
	rev := ds.op.subject(r)
	parts, _, err := desiredRoutes(ds.op.snapshot(), rev.Value.Name)
	if err == nil {
		err = ds.handover.mayRun(rev.Value.Name, parts)
	}
	if err != nil {
		return err
	}
	placed, err := ds.prepareSomewhere(ctx, r, rev.Value)
	if err != nil {
		return err
	}
	r.Text("%s", spread(placed.Slots))
	if !slices.Equal(placed.Slots, rev.Value.Slots) || len(placed.Leaving) != len(rev.Value.Leaving) {
		r.Stage(putRevision(service.Doc[service.Revision]{Value: placed, Version: rev.Version}))
	}
	return nil
}

// prepareSomewhere places the revision's instances on hosts that can run them.
// Where a host does not say for long whether it can, another one is asked, for
// as long as the attempt lasts.
func (ds *deploySaga) prepareSomewhere(ctx context.Context, r *saga.Run, rev service.Revision) (service.Revision, error) {
	for {
		limit := rev.Template.ReadyDeadline() - time.Since(ds.op.started)
		n := ds.op.snapshot().Desired.Value.Instances
		var placed service.Revision
		err := ds.op.await(ctx, r, limit, func() (bool, time.Duration, error) {
			w := ds.starter.withRefusals(ds.op.world())
			var err error
			placed, err = leaveLost(rev, w).Yield(n, w).Grow(n, w)
			return err == nil, 0, other(err, service.ErrNoHost)
		})
		if errors.Is(err, errDeadline) {
			return placed, service.ErrNoHost
		}
		if err != nil {
			return placed, err
		}
		if err = ds.starter.prepare(ctx, r, placed); err == nil {
			return placed, nil
		}
		if cause := r.Interrupted(); cause != nil {
			return placed, cause
		}
		if !unsure(err) && !ds.starter.refused(placed) || time.Since(ds.op.started) >= rev.Template.ReadyDeadline() {
			return placed, err
		}
	}
}

// other is err unless it is the expected one.
func other(err, expected error) error {
	if errors.Is(err, expected) {
		return nil
	}
	return err
}

// leaveLost moves slots on hosts that are not connected to Leaving: nothing
// waits for them, and their host is told to stop them when it returns.
func leaveLost(rev service.Revision, w *service.World) service.Revision {
	slots := rev.Slots
	rev.Slots, rev.Leaving = nil, slices.Clone(rev.Leaving)
	for _, s := range slots {
		if w.Hosts[s.Host].Connected {
			rev.Slots = append(rev.Slots, s)
		} else {
			rev.Leaving = append(rev.Leaving, s)
		}
	}
	return rev
}

func spread(slots []service.Slot) string {
	hosts := map[string]bool{}
	for _, s := range slots {
		hosts[s.Host] = true
	}
	return fmt.Sprintf("%s on %s", plural(len(slots), "instance"), plural(len(hosts), "host"))
}

func plural(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

func (ds *deploySaga) installed(_ context.Context, r *saga.Run) (bool, error) {
	rev, w := ds.op.subject(r), ds.op.world()
	if len(rev.Value.Slots) != ds.op.snapshot().Desired.Value.Instances {
		return false, nil
	}
	return !slices.ContainsFunc(rev.Value.Slots, func(s service.Slot) bool { return !w.Hosts[s.Host].Connected }), nil
}

func (ds *deploySaga) instances(ctx context.Context, r *saga.Run) error {
	rev := ds.op.subject(r).Value
	if ds.op.exclusive(rev.Name) {
		_, plan, err := desiredRoutes(ds.op.snapshot(), rev.Name)
		if err != nil {
			return err
		}
		if err := ds.handover.giveWay(ctx, r, rev.Name, plan); err != nil {
			return err
		}
	}
	r.Text("%s", spread(rev.Slots))
	return ds.starter.assign(ctx, r, rev, rev.Slots)
}

func (ds *deploySaga) instancesStand(_ context.Context, r *saga.Run) (bool, error) {
	if ds.op.exclusive(r.Record.Subject) && len(ds.stopper.others(r.Record.Subject)) > 0 {
		return false, nil
	}
	return len(ds.op.subject(r).Value.Lost(ds.op.world())) == 0, nil
}

func (ds *deploySaga) ready(ctx context.Context, r *saga.Run) error {
	rev := ds.op.subject(r).Value
	// The release gets its full timeout, however long the platform took to place it.
	limit := rev.Template.ReadyDeadline()
	if err := ds.readiness.awaitReady(ctx, r, rev.Slots, ds.readiness.judged(rev, rev.Round, false), limit); err != nil {
		return err
	}
	r.Text("%s live for %s and eligible", plural(len(rev.Slots), "instance"), ds.dwell)
	return nil
}

func (ds *deploySaga) stillReady(_ context.Context, r *saga.Run) (bool, error) {
	rev := ds.op.subject(r).Value
	n, _ := ds.readiness.judged(rev, rev.Round, false).ready(rev.Slots, ds.op.world())
	return n == len(rev.Slots), nil
}

// desiredRoutes is what the catalog is to say once the run's revision is the latest,
// and the route that says the same to gateways.
func desiredRoutes(s *service.Snapshot, latest string) ([]service.CatalogPart, routetable.Route, error) {
	parts, err := s.Parts(latest)
	if err != nil {
		return nil, routetable.Route{}, err
	}
	return parts, s.PlanRoutes(parts, s.Asks(latest).HostsOf()), nil
}

// routes publishes the plan that finalize will record, and waits for the gateways
// and for the view.
func (ds *deploySaga) routes(ctx context.Context, r *saga.Run) error {
	s := ds.op.snapshot()
	parts, plan, err := desiredRoutes(s, r.Record.Subject)
	if err != nil {
		return err
	}
	others := slices.DeleteFunc(slices.Clone(parts), func(p service.CatalogPart) bool { return p.Revision == r.Record.Subject })
	if _, err := ds.provisioner.capacityFor(ctx, r, others); err != nil {
		return err
	}
	if err := ds.publisher.publish(ctx, r, plan); err != nil {
		return err
	}
	settlement, err := ds.publisher.announce(ctx, r)
	if err != nil {
		return err
	}
	text := service.PlanText(plan)
	if pinned := s.Desired.Value.Pinned(); pinned != "" {
		text += fmt.Sprintf("; traffic is pinned (%s), so %s gets 0%%: move it by fairlead traffic", pinned, r.Record.Subject)
	}
	r.Text("%s; %s", text, settlement.Text())
	return nil
}

func (ds *deploySaga) routesStand(_ context.Context, r *saga.Run) (bool, error) {
	s := ds.op.snapshot()
	_, plan, err := desiredRoutes(s, r.Record.Subject)
	if err != nil {
		return false, err
	}
	return s.Routes.Exists() && routetable.SamePlan(s.Routes.Value.Plan, plan), nil
}

// finalize records what is published. Where something else is published by
// now, what is about to be recorded is published first.
func (ds *deploySaga) finalize(ctx context.Context, r *saga.Run) error {
	s := ds.op.snapshot()
	parts, plan, err := desiredRoutes(s, r.Record.Subject)
	if err != nil {
		return err
	}
	if !routetable.SamePlan(s.Routes.Value.Plan, plan) {
		if err := ds.publisher.publish(ctx, r, plan); err != nil {
			return err
		}
		if _, err := ds.publisher.announce(ctx, r); err != nil {
			return err
		}
		s = ds.op.snapshot()
	}
	rev, c := s.Revision(r.Record.Subject), s.Catalog
	rev.Value.State, rev.Value.Reason, rev.Value.Code = service.RevisionServing, "", ""
	c.Value = s.Record(parts, rev.Value.Name, time.Now(), ds.warm)
	c.Value.Hosts = s.Desired.Value.HostsOf()
	c.Value.ObservedGeneration = max(c.Value.ObservedGeneration, r.Record.Generation)
	c.Value.Instances = len(rev.Value.Slots)
	c.Value.Round = max(c.Value.Round, rev.Value.Round)
	reportServing(r, c.Value)
	r.Stage(putRevision(rev), putCatalog(c), checkDoc(service.KindRoutes, ds.op.service, s.Routes))
	return nil
}

// resumeDeploy re-establishes the handover: hosts are given the time to report,
// and slots that they have lost are assigned again.
func (ds *deploySaga) resumeDeploy(ctx context.Context, r *saga.Run) error {
	rev := ds.op.subject(r)
	if !rev.Exists() {
		return fmt.Errorf("revision %s is not there any more", r.Record.Subject)
	}
	if rev.Value.State != service.RevisionPending && rev.Value.State != service.RevisionServing {
		rev.Value.State, rev.Value.Reason, rev.Value.Code = service.RevisionPending, "", ""
		if _, err := ds.op.apply(ctx, putRevision(rev)); err != nil {
			return err
		}
	}
	if err := ds.op.awaitReports(ctx, r, rev.Value.Slots); err != nil {
		return err
	}
	if ds.op.exclusive(r.Record.Subject) {
		return nil // its steps say when it may be started
	}
	rev = ds.op.subject(r)
	if lost := rev.Value.Lost(ds.op.world()); len(lost) > 0 {
		return ds.starter.assign(ctx, r, rev.Value, lost)
	}
	return nil
}

// unpublish puts back what the catalog asks for, if the revision is routed and
// the catalog does not know it. What a leader before put back may not have been
// acknowledged yet: the attempt has not ended before it is.
func (ds *deploySaga) unpublish(ctx context.Context, r *saga.Run) error {
	s := ds.op.snapshot()
	reason := "the deploy of " + r.Record.Subject + " failed"
	if ds.op.exclusive(r.Record.Subject) {
		return ds.handover.giveBack(ctx, r, reason)
	}
	if s.Routes.Exists() && s.Routes.Value.Saga != r.Record.ID && !service.Names(s.Routes.Value.Plan, r.Record.Subject) {
		if _, reached := s.MayRoute(ds.op.world()).Revision(r.Record.Subject); reached {
			return ds.publisher.confirm(ctx)
		}
		return nil
	}
	return ds.publisher.putBack(ctx, reason)
}

// stopRevision stops what was placed, unless some gateway may still route
// there: then it runs on, and the collector takes it when none may.
func (ds *deploySaga) stopRevision(ctx context.Context, r *saga.Run) error {
	return ds.stopper.stopUnrouted(ctx, nil, r.Record.Subject, "its deploy failed")
}

// endDeploy says what became of the revision. One that a later intent took the
// place of did not fail: it is retired, once nothing of it runs.
func (ds *deploySaga) endDeploy(r *saga.Run, end saga.State) {
	rev := ds.op.subject(r)
	if !rev.Exists() || ds.op.snapshot().Catalog.Value.Referenced(rev.Value.Name) {
		return
	}
	rev.Value.State, rev.Value.Reason, rev.Value.Code = service.RevisionFailed, r.Record.Error, string(r.Record.Code)
	if end == saga.Superseded && len(rev.Value.Slots)+len(rev.Value.Leaving) == 0 {
		rev.Value.State = service.RevisionRetired
	}
	r.Stage(putRevision(rev))
}
