package controller

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// This file has the waits for a Kubernetes runtime, which pause an operation instead of failing it.

const (
	pauseInterval = 500 * time.Millisecond // between attempts to continue
	// quietPodDelay is how long pods may take to start before the operation's progress mentions them.
	quietPodDelay = 3 * time.Second
)

// mayPause reports whether r can wait for a runtime. Repairs and undos are retried instead.
func mayPause(r *saga.Run) bool { return r != nil && r.Record.State == saga.Running }

// pause records why r cannot go on with the named revision. It returns [saga.ErrSuspended], so that the service's worker
// can look after the serving revisions, unless those repairs would undo a handover or a change of routes.
func (o *operation) pause(ctx context.Context, r *saga.Run, revision, reason string) error {
	step := r.Record.CurrentStep()
	if step != "install" && step != service.StepRelease && (o.isExclusive(revision) || o.snapshot().Routes.Value.Saga == r.Record.ID) {
		return r.SetWaiting(ctx, reason)
	}
	o.timers.postpone(r.Record, pauseInterval)
	return r.SuspendWaiting(ctx, reason)
}

// onRuntime calls send, which sends commands for rev to its hosts. If that is a Kubernetes runtime, it does so once the
// runtime is available, and again for as long as it is not.
func (o *operation) onRuntime(ctx context.Context, r *saga.Run, rev service.Revision, send func() error) error {
	runtime := rev.Template.KubernetesRuntime()
	if runtime == "" || !mayPause(r) {
		return send()
	}
	for {
		reason := o.clusterState().PauseReason(runtime)
		if reason == "" {
			err := send()
			if err == nil {
				return r.SetWaiting(ctx, "")
			} else if !isRetryable(err) || ctx.Err() != nil || o.clusterState().Lost(runtime) {
				return err
			}
			reason = cmp.Or(o.clusterState().PauseReason(runtime), fmt.Sprintf("waiting for runtime %s: %v", runtime, err))
		}
		if err := o.pause(ctx, r, rev.Name, reason); err != nil {
			return err
		}
		if err := o.awaitAtMost(ctx, r, pauseInterval, func() (bool, time.Duration, error) { return false, 0, nil }); err != nil {
			return err
		}
	}
}

// awaitRuntime returns once rev's Kubernetes runtime, if it has one, is available.
func (o *operation) awaitRuntime(ctx context.Context, r *saga.Run, rev service.Revision) error {
	if o.clusterState().PauseReason(rev.Template.KubernetesRuntime()) == "" {
		return nil
	}
	return o.onRuntime(ctx, r, rev, func() error { return nil })
}

// awaitPods is like await, for a condition that depends on the instances of the named revision or its predecessors.
// delay returns why their runtime is paused, and what their pods wait for. The timeout starts again after a pause,
// and after an expected delay.
func (o *operation) awaitPods(
	ctx context.Context, r *saga.Run, revision string, timeout time.Duration, cond waitCondition, delay func() (string, service.PodWait),
) error {
	began := time.Now() // or the end of the last pause
	deadline := began.Add(timeout)
	return o.await(ctx, r, forever, func() (bool, time.Duration, error) {
		done, recheck, err := cond()
		if err != nil {
			return false, 0, err
		}
		paused, wait := "", service.PodWait{}
		if !done {
			paused, wait = delay()
		}
		switch now := time.Now(); {
		case paused != "" && mayPause(r):
			began, deadline = now, now.Add(timeout)
			return false, pauseInterval, o.pause(ctx, r, revision, paused)
		case wait.Expected && now.Sub(began) < workload.MaxPodDelay:
			deadline = now.Add(timeout)
		case !done && !now.Before(deadline):
			return false, 0, errWaitTimeout
		}
		if !wait.Blocked() && time.Since(began) < quietPodDelay {
			wait.Text = ""
		}
		if mayPause(r) {
			err = r.SetWaiting(ctx, wait.Text)
		}
		return done, min(cmp.Or(recheck, forever), time.Until(deadline)), err
	})
}

// budgetState changes when a Kubernetes runtime may have an outdated disruption budget for the service's slots: with
// the policy, and with each connection, since a runtime can lose its state. It is "" if no runtime has such a slot.
func (sh *shared) budgetState(s *service.Snapshot, cs *service.ClusterState) (state string) {
	var runtimes []string
	for i := range s.Revisions {
		r := &s.Revisions[i].Value
		if name := r.Template.KubernetesRuntime(); name != "" && len(r.Slots) > 0 && cs.Hosts[name].Reachable() && !slices.Contains(runtimes, name) {
			runtimes = append(runtimes, name)
			state += fmt.Sprintln(name, cs.Hosts[name].FullReports, sh.cache.policy(s.Service).Version)
		}
	}
	return state
}

// budgetOutdated reports whether the service needs [planner.WorkAssignBudget]. That would disturb a restart.
func (sh *shared) budgetOutdated(s *service.Snapshot, cs *service.ClusterState) bool {
	state := sh.budgetState(s, cs)
	if state == "" || s.IsPool() || s.Routes.Value.Withheld || s.Operations().HasOpenSaga(service.WorkRestart) {
		return false
	}
	assigned, _ := sh.budgets.Load(s.Service)
	return assigned != state
}

// assignBudget repeats the assignments of the service's pods, which then have the current disruption budget.
func (rp *repairer) assignBudget(ctx context.Context) (err error) {
	s, cs := rp.op.snapshot(), rp.op.clusterState()
	state := rp.op.budgetState(s, cs)
	for _, doc := range s.Revisions {
		if rev := doc.Value; cs.Hosts[rev.Template.KubernetesRuntime()].Reachable() {
			running := service.SlotsExcept(rev.Slots, placement.MissingSlots(rev.In(cs)))
			err = errors.Join(err, rp.starter.sendAssignments(ctx, nil, rev, running, func(a *workload.Assignment) { a.Sleep = s.Catalog.Value.Sleep }))
		}
	}
	if err == nil {
		rp.op.budgets.Store(s.Service, state)
	}
	return err
}
