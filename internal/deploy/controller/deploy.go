package controller

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/health"
	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/rollout"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// deploySaga creates a revision, starts its instances and routes traffic to it.
type deploySaga struct {
	*actions
	// callersBefore has the requests of the service's callers from before the revision had traffic.
	callersBefore map[string]canary.Summary
}

func (ds *deploySaga) definition() saga.Definition {
	return saga.Definition{
		Kind: service.WorkDeploy, Version: 1,
		Steps: []saga.StepDefinition{
			{Name: "queue", Do: ds.createRevision, NoUndoReason: "the revision is retained for a retry and collected later"},
			{Name: service.StepDepends, Needed: ds.hasDependencies, Do: ds.awaitDependencies, NoUndoReason: "read-only"},
			{Name: "install", Do: ds.install, Verify: ds.verifyInstalled, Undo: ds.stopRevision},
			(&releaser{ds.actions}).deployStep(),
			{Name: "instances", Do: ds.startInstances, Verify: ds.verifyInstances, NoUndoReason: "undoing install stops the instances"},
			{Name: "ready", Do: ds.awaitReady, Verify: ds.verifyReady, NoUndoReason: "read-only"},
			ds.smokeTestStep(),
			{Name: "routes", Do: ds.publishRoutes, Verify: ds.verifyRoutes, Undo: ds.restorePreviousRoutes},
			{Name: "finalize", Do: ds.finalize, NoUndoReason: "single atomic commit"},
		},
		CanContinue: func(ctx context.Context, r *saga.Run) (bool, error) {
			return ds.handover.canContinue(ctx, r.Record.Subject)
		},
		Resume:             ds.resumeDeploy,
		OnFailure:          ds.recordFailure,
		IsPermanentFailure: service.IsReleaseFailure,
	}
}

// createRevision adds the new revision's record to the saga's next commit.
func (ds *deploySaga) createRevision(_ context.Context, r *saga.Run) error {
	s := ds.op.snapshot()
	d := s.Desired.Value
	rev := service.Revision{
		Name: r.Record.Subject, Service: s.Service, Number: s.NextRevisionNumber(ds.op.clusterState()), Digest: s.DesiredDigest, Force: d.Force,
		State: service.RevisionPending, UID: ds.op.uid, CreatedAt: time.Now(), Generation: d.Generation,
		Template: d.Template, UserNumber: d.UserNumber, RestartGeneration: d.RestartGeneration, CopyOf: d.CopyOf,
		Strategy: d.RevisionStrategy(func() ([]int, time.Duration) { return ds.op.cluster.rollouts.SlowStart(s.Service) }),
	}
	r.SetText("created revision %s for generation %d", rev.Name, d.Generation)
	if old := ds.op.targetRevision(r); old.Exists() {
		if r.Version() == 0 {
			return fmt.Errorf("revision %s already exists", old.Value.Name)
		}
		return nil
	}
	if rev.Name != workload.RevisionName(s.Service, rev.Number) {
		return fmt.Errorf("%s is no longer the next revision of service %s", rev.Name, s.Service)
	}
	if len(d.Release.Dependencies()) > 0 && !r.Record.Pending(service.StepDepends) {
		return fmt.Errorf("generation %d has dependencies that this operation would not wait for", d.Generation)
	}
	c := s.Catalog
	c.Value.Service, c.Value.LastRevision = s.Service, rev.Number
	if paths := ds.pathsToClaim(s); !slices.Equal(paths, c.Value.HostNames) {
		c.Value.HostNames, c.Value.ClusterLocal = paths, d.ClusterLocal
		route := service.WithClusterLocal(s.Routing().BuildRoute(nil, paths), d.ClusterLocal)
		r.Stage(ds.publisher.routesWrite(s, route, "", "the paths are claimed until the first revision is ready"))
	}
	r.Stage(
		putRevision(service.Doc[service.Revision]{Value: rev}), putCatalog(c),
		requireUnchanged(service.KindDesired, s.Service, s.Desired),
	)
	return nil
}

// pathsToClaim returns the host names to route while a revision is being deployed; see [service.Desired.UnservedPaths].
func (ds *deploySaga) pathsToClaim(s *service.Snapshot) []string {
	d, c, cs := s.Desired.Value, s.Catalog.Value, ds.op.clusterState()
	// After a restore, gateways may serve routes that the store has lost, which a claim would replace.
	hasOrphans := func(g service.KnownGateway) bool { return g.State != nil && len(g.State.Orphaned) > 0 }
	if c.Latest != "" || len(d.UnservedPaths(nil)) == 0 && len(c.HostNames) == 0 || s.Routes.Value.Withheld ||
		slices.ContainsFunc(cs.Gateways, hasOrphans) || len(s.Restoration().UnrecordedInstances(cs)) > 0 {
		return c.HostNames
	}
	unserved := d.UnservedPaths(ds.op.cache.gatewayRoutes())
	return slices.DeleteFunc(slices.Clone(d.HostNames), func(name string) bool {
		return !slices.Contains(unserved, name) && !slices.Contains(c.HostNames, name)
	})
}

// install chooses hosts for the new instances and has each check that it can run the program.
func (ds *deploySaga) install(ctx context.Context, r *saga.Run) error {
	rev := ds.op.targetRevision(r)
	shares, _, err := desiredRoutes(ds.op.snapshot(), rev.Value.Name)
	if err == nil {
		err = ds.handover.checkConflicts(rev.Value.Name, shares)
	}
	if err != nil {
		return err
	}
	p, err := ds.slots.prepareIncoming(ctx, r, rev.Value, func() int { return ds.deployCount(rev.Value, ds.op.clusterState()) }, nil)
	if err != nil {
		return err
	}
	placed := p.Revision.WithCount(ds.op.snapshot().Desired.Value, len(p.Revision.Slots))
	text := "prepared " + placementText(placed.Slots)
	if warnings := health.LimitWarnings(placed, ds.op.clusterState()); len(warnings) > 0 {
		text += ". Warning: " + warnings[0].Message
	}
	r.SetText("%s", text)
	if p.Changed() {
		r.Stage(putSlots(rev, placed))
	}
	return nil
}

// ignoreError returns nil if err matches one of the expected errors, and err otherwise.
func ignoreError(err error, expected ...error) error {
	if slices.ContainsFunc(expected, func(e error) bool { return errors.Is(err, e) }) {
		return nil
	}
	return err
}

// placementText returns a summary such as "3 instances on 2 hosts".
func placementText(slots []service.Slot) string {
	return fmt.Sprintf("%s on %s", plural(len(slots), "instance"), plural(len(placement.HostsOf(slots)), "host"))
}

// plural formats a count with its noun, as in "1 host" or "2 hosts".
func plural(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

// verifyInstalled reports whether every requested instance is placed on a connected host.
func (ds *deploySaga) verifyInstalled(_ context.Context, r *saga.Run) (bool, error) {
	rev, w := ds.op.targetRevision(r).Value, ds.op.clusterState()
	return ds.hasDeployCount(rev) && !slices.ContainsFunc(rev.Slots, func(s service.Slot) bool {
		return !w.Hosts[s.Host].Connected && w.PauseReason(s.Host) == ""
	}), nil
}

func (ds *deploySaga) startInstances(ctx context.Context, r *saga.Run) error {
	rev := ds.op.targetRevision(r).Value
	if ds.op.isExclusive(rev.Name) {
		_, route, err := desiredRoutes(ds.op.snapshot(), rev.Name)
		if err != nil {
			return err
		}
		if err := ds.handover.evictOldRevisions(ctx, r, rev.Name, route); err != nil {
			return err
		}
	}
	r.SetText("started %s", placementText(rev.Slots))
	return ds.starter.assignAll(ctx, r, rev)
}

// verifyInstances reports whether the connected hosts still have all their instances of the new
// revision. If the service forbids overlapping revisions, all others must also have stopped.
func (ds *deploySaga) verifyInstances(_ context.Context, r *saga.Run) (bool, error) {
	if ds.op.isExclusive(r.Record.Subject) && len(ds.op.snapshot().OtherProcesses(r.Record.Subject, ds.op.clusterState())) > 0 {
		return false, nil
	}
	return len(placement.MissingSlots(ds.op.targetRevision(r).Value.In(ds.op.clusterState()))) == 0, nil
}

func (ds *deploySaga) awaitReady(ctx context.Context, r *saga.Run) error {
	if err := ds.awaitInstances(ctx, r); err != nil {
		return err
	}
	skipped, err := ds.skipSteps(ctx, r)
	if err == nil {
		err = ds.catchUp(ctx, r, skipped != "")
	}
	if err != nil {
		return err
	}
	rev := ds.op.targetRevision(r).Value
	text := fmt.Sprintf("%s ready (healthy and live for %s)", plural(len(rev.Slots), "instance"), ds.op.minReady)
	if skipped != "" {
		text += "; skipping the gradual steps, because " + skipped
	}
	for _, i := range ds.op.clusterState().InstancesOf(rev.Service) {
		if rev.Owns(i) && i.State == fleet.InstanceLive && i.Detail != "" {
			text += ". Warning: " + i.Detail
			break
		}
	}
	r.SetText("%s", text)
	return nil
}

// awaitInstances waits until all instances of the new revision are ready, if necessary on other hosts.
func (ds *deploySaga) awaitInstances(ctx context.Context, r *saga.Run) error {
	rev := ds.op.targetRevision(r).Value
	return ds.slots.awaitReady(ctx, r, rev.Name, rev.Slots, readyRule{restartGeneration: rev.RestartGeneration})
}

// verifyReady reports whether all instances of the new revision are still ready.
func (ds *deploySaga) verifyReady(_ context.Context, r *saga.Run) (bool, error) {
	rev := ds.op.targetRevision(r).Value
	n, _ := ds.readiness.newHealthTracker(rev, rev.RestartGeneration, false).countReady(rev.Slots, ds.op.clusterState())
	return n == len(rev.Slots), nil
}

// desiredRoutes returns the requested traffic split and the route that implements it. The traffic
// target "latest" resolves to latestRevision.
func desiredRoutes(s *service.Snapshot, latestRevision string) ([]service.TrafficShare, routing.Route, error) {
	shares, err := s.Routing().DesiredShares(latestRevision)
	if err != nil {
		return nil, routing.Route{}, err
	}
	d := s.DesiredFor(latestRevision)
	return shares, service.WithClusterLocal(s.Routing().BuildRoute(shares, d.AllHostNames()), d.ClusterLocal), nil
}

// publishRoutes publishes the new routes and waits until gateways and discovery reflect them.
func (ds *deploySaga) publishRoutes(ctx context.Context, r *saga.Run) error {
	s := ds.op.snapshot()
	shares, route, err := desiredRoutes(s, r.Record.Subject)
	if err := cmp.Or(err, checkReleased(s, r.Record.Subject)); err != nil {
		return err
	}
	if err := ds.awaitRestoredBaseline(ctx, r); err != nil {
		return err
	}
	others := slices.DeleteFunc(slices.Clone(shares), func(p service.TrafficShare) bool { return p.Revision == r.Record.Subject })
	if _, err := ds.provisioner.ensureCapacity(ctx, r, others); err != nil {
		if f, ok := errors.AsType[*saga.Failure](err); ok && service.IsReleaseFailure(f.Code) { // but not of this release
			return newFailure(service.FailureTrafficConflict, "%v; remove that revision's tags, if any, and run `fairlead traffic %s %s=100`",
				err, s.Service, service.LatestRevision)
		}
		return err
	}
	ds.callersBefore = ds.op.cluster.rollouts.callersBefore(s.Service)
	acks, err := ds.publisher.publishAndWait(ctx, r, route)
	if err != nil || s.IsPool() {
		return err
	}
	if err := ds.awaitRehearsals(ctx, r, acks); err != nil {
		return err
	}
	r.SetText("%s; %s%s", service.RouteText(route), acks.Text(), noteLostPages(r, acks.LostPages))
	return nil
}

// awaitRestoredBaseline keeps a release from taking the traffic while nothing could protect it; see
// [service.Restoration.BaselineToAwait].
func (ds *deploySaga) awaitRestoredBaseline(ctx context.Context, r *saga.Run) error {
	baseline := ds.op.snapshot().Restoration().BaselineToAwait(r.Record.Subject, ds.op.clusterState())
	if baseline == "" {
		return nil
	}
	_, err := ds.provisioner.ensureCapacity(ctx, r, []service.TrafficShare{{Revision: baseline, Percent: 100}})
	if f, ok := errors.AsType[*saga.Failure](err); ok && service.IsReleaseFailure(f.Code) {
		return newFailure(service.FailureNoBaseline, "the release has no baseline, because %s from the backup cannot start: %s", baseline, f.Reason)
	}
	return err
}

// verifyRoutes reports whether the published routes match the desired traffic split.
func (ds *deploySaga) verifyRoutes(_ context.Context, r *saga.Run) (bool, error) {
	s := ds.op.snapshot()
	_, route, err := desiredRoutes(s, r.Record.Subject)
	return err == nil && s.Routing().Publishes(route), err
}

// finalize completes a deploy by recording the new revision and its traffic split in the catalog. It
// first republishes the routes if they no longer match that split.
func (ds *deploySaga) finalize(ctx context.Context, r *saga.Run) error {
	s := ds.op.snapshot()
	shares, route, err := desiredRoutes(s, r.Record.Subject)
	if err := cmp.Or(err, checkReleased(s, r.Record.Subject)); err != nil {
		return err
	}
	if !s.Routing().Publishes(route) {
		if _, err := ds.publisher.publishAndWait(ctx, r, route); err != nil {
			return err
		}
		s = ds.op.snapshot()
	}
	rev, c := s.Revision(r.Record.Subject), s.Catalog
	rev.Value.State, rev.Value.Reason, rev.Value.Code = service.RevisionServing, "", ""
	rev.Value.PartOf = s.ReleaseOfNewRevision()
	c.Value = s.UpdatedCatalog(shares, rev.Value.Name, time.Now(), ds.op.rollbackWindow)
	c.Value.HostNames = s.Desired.Value.AllHostNames()
	c.Value.ObservedGeneration = max(c.Value.ObservedGeneration, r.Record.Generation)
	c.Value.Instances, c.Value.Autoscaling = len(rev.Value.Slots), s.Desired.Value.Autoscaling
	c.Value = rollout.Start(s, c.Value, rev.Value.Name, ds.op.clusterState(), ds.op.rollbackWindow, time.Now())
	c.Value.Rollout.BaselineTasks = ds.op.pools.summary(s.Service, c.Value.Rollout.Baseline)
	if c.Value.Rollout.Active() {
		if ds.callersBefore == nil { // the saga was resumed, or the service had no callers
			ds.callersBefore = ds.op.cluster.rollouts.callersBefore(s.Service)
		}
		c.Value.Rollout.CallersBefore = ds.callersBefore
	}
	if c.Value.Autoscaling.Enabled() || c.Value.Rollout.Phase == service.PhaseProgressing {
		c.Value.Instances = s.Desired.Value.Instances
	}
	c.Value.RestartGeneration = max(c.Value.RestartGeneration, rev.Value.RestartGeneration)
	reportServing(r, c.Value, s.Desired.Value.Template.Kind)
	r.Stage(putRevision(rev), putCatalog(c), requireUnchanged(service.KindRoutes, ds.op.service, s.Routes))
	if failed, ok := s.Operations().FailedTrafficChange(); ok { // the desired split has now been applied
		failed.Value.State = saga.Superseded
		r.Stage(put(service.KindSaga, failed.Value.ID, failed.Version, failed.Value))
	}
	return nil
}

// resumeDeploy prepares an interrupted or retried deploy to continue. It marks the revision as
// pending, waits for its hosts to report their instances, and starts any that are missing.
func (ds *deploySaga) resumeDeploy(ctx context.Context, r *saga.Run) error {
	rev := ds.op.targetRevision(r)
	if !rev.Exists() {
		return fmt.Errorf("revision %s no longer exists", r.Record.Subject)
	}
	if rev.Value.State != service.RevisionPending && rev.Value.State != service.RevisionServing {
		rev.Value.State, rev.Value.Reason, rev.Value.Code = service.RevisionPending, "", ""
		if err := ds.op.commit(ctx, putRevision(rev)); err != nil {
			return err
		}
	}
	if err := ds.op.awaitReportsAfterElection(ctx, r, rev.Value.Slots); err != nil {
		return err
	}
	if ds.op.isExclusive(r.Record.Subject) {
		return ds.handover.awaitHosts(ctx, r, r.Record.Subject) // only the handover may start an exclusive revision
	}
	if rev = ds.op.targetRevision(r); rev.Value.Template.KubernetesRuntime() != "" {
		return nil // only a step can pause, so the one that starts them is repeated
	}
	if lost := placement.MissingSlots(rev.Value.In(ds.op.clusterState())); len(lost) > 0 && !r.Record.Pending(service.StepRelease) {
		return ds.starter.assign(ctx, r, rev.Value, lost)
	}
	return nil
}

// restorePreviousRoutes republishes the last successfully applied routes after a failed deploy, and
// waits for the gateways to acknowledge them.
func (ds *deploySaga) restorePreviousRoutes(ctx context.Context, r *saga.Run) error {
	s := ds.op.snapshot()
	reason := "the deploy of " + r.Record.Subject + " failed"
	if ds.op.isExclusive(r.Record.Subject) {
		return ds.handover.revert(ctx, r, reason)
	}
	if s.Routes.Exists() && s.Routes.Value.Saga != r.Record.ID && !service.RoutesTo(s.Routes.Value.Current, r.Record.Subject) {
		if _, reached := s.Routing().Reachability(ds.op.clusterState()).MayRouteToRevision(r.Record.Subject); reached {
			return ds.publisher.awaitReachableAcks(ctx)
		}
		return nil
	}
	return ds.publisher.revert(ctx, reason)
}

// stopRevision stops the failed revision's instances. If a gateway may still route to them, they keep
// running and are collected later.
func (ds *deploySaga) stopRevision(ctx context.Context, r *saga.Run) error {
	return ds.stopper.stopIfUnused(ctx, nil, r.Record.Subject, "deploy failed")
}

// recordFailure marks the revision of an unsuccessful deploy as failed. A superseded revision with no
// instances left is marked as retired instead.
func (ds *deploySaga) recordFailure(r *saga.Run, endState saga.State) {
	if r.Record.Code != "" {
		ds.op.log.Warn("deploy failed", "service", ds.op.service, "revision", r.Record.Subject, "code", r.Record.Code, "error", r.Record.Error)
	}
	rev := ds.op.targetRevision(r)
	if !rev.Exists() || ds.op.snapshot().Catalog.Value.Referenced(rev.Value.Name) {
		return
	}
	rev.Value.State, rev.Value.Reason, rev.Value.Code = service.RevisionFailed, r.Record.Error, string(r.Record.Code)
	if endState == saga.Superseded && len(rev.Value.Slots)+len(rev.Value.Leaving) == 0 && !rev.Value.Release.MayRun() {
		rev.Value.State = service.RevisionRetired
	}
	r.Stage(putRevision(rev))
}
