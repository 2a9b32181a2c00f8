package controller

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// releaser runs release commands. A host runs one as the only task of a slot, and asks the leader before it
// starts the process. So the revision's [service.ReleaseRun] decides whether it may start, however late or often
// the slot is assigned.
type releaser struct{ *actions }

// deployStep runs the release command of a new revision, or defers it.
func (rl *releaser) deployStep() saga.StepDefinition {
	needed := func() bool { return rl.op.snapshot().NeedsReleaseStep() }
	return saga.StepDefinition{Name: service.StepRelease, Needed: needed, Do: rl.run, Undo: rl.undo}
}

// trafficStep runs the deferred release commands of the revisions that are about to get their first traffic.
func (rl *releaser) trafficStep() saga.StepDefinition {
	needed := func() bool {
		s := rl.op.snapshot()
		_, due := s.DueRelease(s.EffectiveLatestRevision())
		return due
	}
	do := func(ctx context.Context, r *saga.Run) error {
		r.SetEffect(service.EffectDesiredTraffic, rl.op.snapshot().Routing().DesiredTrafficKey())
		return rl.run(ctx, r)
	}
	return saga.StepDefinition{Name: service.StepRelease, Needed: needed, Do: do, Undo: rl.undo}
}

// run completes once the release commands that the saga needs have succeeded, and no other is running. While one is, the
// saga is suspended, so that the service's worker can look after the serving revisions.
func (rl *releaser) run(ctx context.Context, r *saga.Run) error {
	for {
		s := rl.op.snapshot()
		rev := s.ReleaseToRun(r.Record)
		if !rev.Exists() {
			r.SetText("the release command has succeeded")
			return nil
		}
		if text := s.ReleaseWait(rev.Value, rl.op.clusterState()); text != "" {
			return r.Suspend(ctx, text)
		}
		switch run, earlier := rev.Value.ReleaseRunFor(r.Record), s.ReleasedAs(rev.Value); {
		case len(rev.Value.Template.ReleaseCommand) == 0:
			r.SetText("the earlier release command has ended")
			return nil
		case run.State == service.ReleaseSucceeded:
			r.SetText("ran %s", rev.Value.ReleaseText())
			return nil
		case run.State == service.ReleaseFailed:
			return rev.Value.ReleaseFailure()
		case rev.Value.Name != r.Record.Subject: // it was deferred, and is due
		case earlier != "":
			rev.Value.Release = service.ReleaseRun{State: service.ReleaseSucceeded}
			r.Stage(putRevision(rev))
			r.SetText("skipped, because it succeeded for %s, which has the same settings; deploy with --force to run it again", earlier)
			return nil
		case s.Desired.Value.DefersRelease():
			rev.Value.ReleaseDeferred, rev.Value.Release = true, service.ReleaseRun{}
			r.Stage(putRevision(rev))
			r.SetText("deferred until %s first gets traffic; to run it now, deploy with --run-release", rev.Value.Name)
			return nil
		}
		if err := rl.start(ctx, r, rev.Value.Name); err != nil {
			return err
		}
	}
}

// checkReleased ends a saga that would give traffic to a revision whose deferred release command has not run, because the
// split changed after its release step. The saga that replaces it runs the command.
func checkReleased(s *service.Snapshot, latest string) error {
	if rev, due := s.DueRelease(latest); due {
		return fmt.Errorf("%w: the release command of %s must run first", saga.ErrSuperseded, rev.Value.Name)
	}
	return nil
}

// start assigns the release command to a host, and waits until that host has asked to start it.
func (rl *releaser) start(ctx context.Context, r *saga.Run, revision string) error {
	if err := errors.Join(rl.stopper.awaitAllReports(ctx, r), rl.op.checkVolumeMove(revision)); err != nil {
		return err
	}
	if err := rl.op.awaitRuntime(ctx, r, rl.op.snapshot().Revision(revision).Value); err != nil {
		return err
	}
	s, cs := rl.op.snapshot(), rl.op.clusterState()
	rev := s.Revision(revision)
	if rev.Value.ReleaseRunFor(r.Record).Started() || s.ReleaseWait(rev.Value, cs) != "" {
		return nil
	}
	slot, err := rl.chooseHost(ctx, r, rev.Value)
	if err != nil {
		return err
	}
	rev.Value.Release = s.NewReleaseRun(rev.Value, slot)
	if rev.Value.ReleaseDeferred {
		rev.Value.Release = rev.Value.Release.For(r.Record)
	}
	a := rev.Value.ReleaseAssignment()
	if err := rl.starter.awaitVolumes(ctx, rev.Value.Template.WithReadOnly(rev.Value.Release.ReadOnly), slot.Host); err != nil {
		return err
	}
	if err := rl.op.commit(ctx, putRevision(rev)); err != nil {
		return err
	}
	err = sendFor(ctx, rl.op, r, rev.Value, []string{slot.Host}, func(ctx context.Context, host string) error {
		return rl.starter.send(ctx, r, host, commandTimeout, func(ctx context.Context) error {
			if err := rl.op.writer.bindVolumes(ctx, rev.Value.Template, host, rl.op.clusterState()); err != nil {
				return err
			}
			return rl.op.hosts.Assign(ctx, rl.op.leadership.Epoch(), host, a)
		})
	})
	if err != nil {
		return fmt.Errorf("cannot assign the release command to host %s: %w", slot.Host, err)
	}
	err = rl.op.await(ctx, r, hostLeaseTTL, func() (bool, time.Duration, error) {
		return rl.op.snapshot().Revision(revision).Value.Release.Started() || rl.op.clusterState().PauseReason(slot.Host) != "", 0, nil
	})
	if errors.Is(err, errWaitTimeout) {
		return newFailure(service.FailureHostUnreachable, "host %s did not start the release command", slot.Host)
	}
	return err
}

// chooseHost returns a slot whose host has the revision's program. The command uses the resources that are
// reserved for that slot's instance. A pool may have none.
func (rl *releaser) chooseHost(ctx context.Context, r *saga.Run, rev service.Revision) (service.Slot, error) {
	if len(rev.Slots) > 0 {
		return rev.Slots[0], nil
	}
	p := rl.slots.placeIncoming(rev, 1, nil)
	if p.Shortage != nil {
		return service.Slot{}, p.Shortage
	}
	return p.Added[0], rl.starter.prepare(ctx, r, p.Revision)
}

// undo withdraws a command that has not started. One that has is left to finish, unless the deploy was aborted.
func (rl *releaser) undo(ctx context.Context, _ *saga.Run) error {
	s := rl.op.snapshot()
	for _, rev := range s.Revisions {
		if rev.Value.Release.State == service.ReleaseAssigned || s.ReleaseCancelled(rev.Value) {
			if err := rl.stop(ctx, rev.Value.Name); err != nil {
				return err
			}
		}
	}
	return nil
}

// stopAll ends the release commands of a deleted service. It fails unless they are known to have exited, because
// a new service of this name could start another.
func (rl *releaser) stopAll(ctx context.Context) error {
	for _, rev := range rl.op.snapshot().Revisions {
		if err := rl.stop(ctx, rev.Value.Name); err != nil {
			return err
		}
		if run := rl.op.snapshot().Revision(rev.Value.Name).Value.Release; run.MayRun() {
			return unconfirmedStopError(run.Slot.Host, run.Slot.ID)
		}
	}
	return nil
}

// stop ends a revision's release command, if any, and waits for its exit. If its host is unreachable, the run
// stays marked to stop, and the planner repeats the call later.
func (rl *releaser) stop(ctx context.Context, revision string) error {
	if run := rl.op.snapshot().Revision(revision).Value.Release; run.MayRun() {
		if err := rl.op.awaitReportsAfterElection(ctx, nil, []service.Slot{run.Slot}); err != nil {
			return err
		}
	}
	s, cs := rl.op.snapshot(), rl.op.clusterState()
	rev := s.Revision(revision)
	run := &rev.Value.Release
	switch {
	case run.State == service.ReleaseAssigned:
		*run = service.ReleaseRun{}
		return rl.op.commit(ctx, putRevision(rev))
	case !run.MayRun():
		return nil
	case run.HostGone(cs):
		return rl.op.endRelease(ctx, rev, "its result is unknown, because the host has left the cluster")
	case run.State == service.ReleaseRunning:
		if run.State, run.Failure = service.ReleaseStopping, "its result is unknown, because the host has no record of it"; s.ReleaseCancelled(rev.Value) {
			run.Failure = "it was stopped by an operator"
		} else if w := rev.Value.ReleasePodWait(cs); w.Blocked() {
			run.Failure, run.Wait = w.Text, w.Reason
		} else if cs.LostPeriod.EndedAfter(run.StartedAt) {
			run.Failure = "its result is unknown, because it ended after the restored backup was made"
		}
		if err := rl.op.commit(ctx, putRevision(rev)); err != nil {
			return err
		}
	}
	stop := workload.Stop{Slot: run.Slot.ID, RevisionUID: rev.Value.UID, Reason: run.Failure}
	err := withTimeout(ctx, commandTimeout, func(ctx context.Context) error {
		return rl.op.hosts.Stop(ctx, rl.op.leadership.Epoch(), run.Slot.Host, stop)
	})
	if err != nil {
		rl.op.warn(ctx, err, "cannot stop a release command yet", "revision", revision, "host", run.Slot.Host)
		return ctx.Err()
	}
	return rl.awaitExit(ctx, rev.Value)
}

// awaitExit waits for the result of a command whose host has accepted the order to stop it. A host that had not
// launched it sends none.
func (rl *releaser) awaitExit(ctx context.Context, stopped service.Revision) error {
	accepted := time.Now()
	return rl.op.awaitAtMost(ctx, nil, stopped.Template.GracePeriodOrDefault()+commandTimeout, func() (bool, time.Duration, error) {
		rev := rl.op.snapshot().Revision(stopped.Name)
		if run := rev.Value.Release; run.MayRun() && time.Since(accepted) >= reportTimeout && run.Absent(rl.op.clusterState()) {
			return true, 0, rl.op.endRelease(ctx, rev, run.Failure)
		}
		return !rev.Value.Release.MayRun(), 0, nil
	})
}

// endRelease records the result of rev's release command. See [service.ReleaseRun.End] for failure.
func (sh *shared) endRelease(ctx context.Context, rev service.Doc[service.Revision], failure string) error {
	rev.Value.Release = rev.Value.Release.End(failure)
	writes := []any{putRevision(rev)}
	if rev.Value.State != service.RevisionPending { // no deploy reports it
		writes = append(writes, sh.serviceEventWrite(rev.Value.Service, "step",
			alert.New("ReleaseCommandEnded", "the release command of {revision} {result}", rev.Value.Name, string(rev.Value.Release.State)).
				AppendIf(failure != "", ": {error}", rev.Value.Release.Failure)))
	}
	err := sh.commit(ctx, writes...)
	if err == nil {
		sh.metrics.releaseCommands.WithLabelValues(string(rev.Value.Release.State)).Inc()
	}
	return err
}

// LeaseTask lets the host with the verified assignment grant start a release command, and records that it may
// have. The host asks again only if it has not started it. The error is errcode.Forbidden if it must not.
func (c *Controller) LeaseTask(ctx context.Context, grant fleet.Placement) (*workload.TaskAttempt, error) {
	err := c.updateRelease(ctx, grant, func(t *leaderTerm, s *service.Snapshot, rev service.Doc[service.Revision]) error {
		if !s.MayStartRelease(rev.Value) {
			return errcode.New(errcode.Forbidden, "", "the release command of %s has ended or was withdrawn", rev.Value.Name)
		}
		if run := &rev.Value.Release; run.State == service.ReleaseAssigned {
			run.State, run.StartedAt = service.ReleaseRunning, time.Now()
		}
		return t.commit(ctx, putRevision(rev)) // even if it is unchanged, since only a commit proves that this replica leads
	})
	if err != nil {
		return nil, err
	}
	return &workload.TaskAttempt{Lease: grant.Slot}, nil
}

// FinishTask records the result of a release command. The error is errcode.Conflict or errcode.Forbidden if it
// already has one, or was never started.
func (c *Controller) FinishTask(ctx context.Context, grant fleet.Placement, _, failure string) error {
	return c.updateRelease(ctx, grant, func(t *leaderTerm, _ *service.Snapshot, rev service.Doc[service.Revision]) error {
		if !rev.Value.Release.MayRun() {
			return errcode.New(errcode.Conflict, "", "the release command of %s is not running", rev.Value.Name)
		}
		return t.endRelease(ctx, rev, failure)
	})
}

// updateRelease calls update with the revision whose release command grant is for, and again after a conflict.
func (c *Controller) updateRelease(
	ctx context.Context, grant fleet.Placement, update func(*leaderTerm, *service.Snapshot, service.Doc[service.Revision]) error,
) error {
	t, err := c.term.Await(ctx, c.elector)
	if err != nil {
		return err
	}
	return retryStale(func() error {
		s := t.cache.snapshot(grant.Service)
		rev := s.Revision(grant.Revision)
		if slices.ContainsFunc(s.Corrupt, func(c service.CorruptRecord) bool { return c.Name == grant.Revision }) {
			return errcode.New(errcode.Unavailable, "", "cannot read the record of %s", grant.Revision)
		}
		if slot := rev.Value.Release.Slot; rev.Value.UID != grant.RevisionUID || slot.ID != grant.Slot || slot.Host != grant.Host {
			return errcode.New(errcode.Forbidden, "", "the release command of %s is not assigned to host %s", grant.Revision, grant.Host)
		}
		return update(t, s, rev)
	})
}
