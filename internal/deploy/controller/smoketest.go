package controller

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// smokeTestStep runs the smoke test of a revision whose instances are ready, before it gets traffic.
func (ds *deploySaga) smokeTestStep() saga.StepDefinition {
	needed := func() bool { return ds.op.snapshot().Desired.Value.NeedsSmokeTest() }
	return saga.StepDefinition{Name: service.StepSmokeTest, Needed: needed, Do: ds.runSmokeTest, NoUndoReason: "the command ends with the step"}
}

// runSmokeTest fails the release if the test fails. If that cannot run, the deploy is retried as after any failure of
// the platform.
func (ds *deploySaga) runSmokeTest(ctx context.Context, r *saga.Run) error {
	rev := ds.op.targetRevision(r).Value
	if len(rev.Template.SmokeTest) == 0 {
		return nil
	}
	command := "`" + workload.DescribeCommand(rev.Template.SmokeTest) + "`"
	instance, ok := anyLiveInstance(rev, ds.op.clusterState())
	if !ok {
		return newFailure(service.FailureGateUnavailable, "cannot run the smoke test %s: %s has no running instance", command, rev.Name)
	}
	result, err := ds.awaitSmokeTest(ctx, r, instance, rev.Template)
	switch {
	case errors.Is(err, errWaitTimeout):
		return newFailure(service.FailureSmokeTest, "the smoke test %s did not end within %s", command, rev.Template.EffectiveSmokeTestTimeout())
	case err != nil:
		return err
	case result.err != nil:
		return newFailure(service.FailureGateUnavailable, "cannot run the smoke test %s in %s: %v. Later deploys keep it; "+
			"to remove it, deploy with --smoke-test ''", command, instance.Slot, result.err)
	case result.ExitCode != 0:
		reason := fmt.Sprintf("the smoke test %s exited with %d in %s", command, result.ExitCode, instance.Slot)
		return &saga.Failure{Code: service.FailureSmokeTest, Reason: reason, LastLines: result.LastLines}
	}
	r.SetText("%s passed in %s", command, instance.Slot)
	return nil
}

type smokeTestRun struct {
	workload.SmokeTestResult
	err error // why it did not run to its end
}

// awaitSmokeTest returns an error, and stops the command, if the wait times out or is interrupted.
func (ds *deploySaga) awaitSmokeTest(ctx context.Context, r *saga.Run, instance fleet.Instance, t workload.Template) (run smokeTestRun, _ error) {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	ended := make(chan smokeTestRun, 1)
	ds.op.running.Go(func() {
		result, err := ds.op.cfg.RunSmokeTest(ctx, instance, t.SmokeTest)
		ended <- smokeTestRun{result, err}
	})
	err := ds.op.await(ctx, r, t.EffectiveSmokeTestTimeout(), func() (bool, time.Duration, error) {
		select {
		case run = <-ended:
			return true, 0, ctx.Err()
		default:
			return false, pollInterval, nil
		}
	})
	return run, err
}

func anyLiveInstance(rev service.Revision, cs *service.ClusterState) (_ fleet.Instance, ok bool) {
	for _, slot := range rev.Slots {
		for _, i := range rev.Processes(slot, cs) {
			if i.State == fleet.InstanceLive && cs.Hosts[i.Host].Connected {
				return i, true
			}
		}
	}
	return fleet.Instance{}, false
}
