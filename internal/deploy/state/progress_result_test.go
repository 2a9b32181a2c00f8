package state

import (
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

func TestWatch_EarlierFailureIsNotReportedAsOwn(t *testing.T) {
	f := &watcher{
		service: "web", generation: 3,
		lastFailed: saga.Record{
			Kind: service.WorkDeploy, Subject: "web-00002", Generation: 2,
			State: saga.Failed, Code: service.FailureCrashLoop, FailedStep: "ready",
		},
	}
	if end := f.result(saga.Record{}, false); end.Outcome != "deleted" {
		t.Errorf("delete result = %v, want deleted", end)
	}
	f.desired = service.Doc[service.Desired]{Value: service.Desired{Generation: 3, RequestedGeneration: 2}, Version: 1}
	end := f.result(saga.Record{}, false)
	if end.Outcome != "failed" || end.Step != "" || end.Revision != "" {
		t.Errorf("scale ended with %v, want a failure without the deploy's step and revision", end)
	}
}

func TestWatch_AutomaticRollbackIsNotBlamedOnTheRequester(t *testing.T) {
	f := &watcher{service: "web", generation: 5, kind: service.WorkScale}
	f.desired = service.Doc[service.Desired]{Value: service.Desired{Generation: 5, RequestedGeneration: 4, By: "alice"}, Version: 1}
	f.catalog.Value.Rollout = service.Rollout{Revision: "web-00002", Phase: service.PhaseRollingBack, Message: "it keeps exiting"}
	end := f.result(saga.Record{Kind: service.WorkScale, Generation: 5, State: saga.Superseded}, true)
	if strings.Contains(end.Reason, "alice") || !strings.Contains(end.Reason, "it keeps exiting") {
		t.Errorf("reason = %q, want the rollback's", end.Reason)
	}
}

func TestWatch_InterruptedStepHasNotFailed(t *testing.T) {
	for code, want := range map[saga.Code]string{"": "interrupted", service.FailureCrashLoop: "failed"} {
		f := &watcher{sentSteps: map[string]saga.Step{}}
		steps := f.changedSteps(saga.Record{Kind: service.WorkScale, Code: code, Steps: []saga.Step{{Name: "ready", State: "failed"}}})
		if len(steps) != 1 || steps[0].State != want {
			t.Errorf("with code %q, steps = %v, want one that is %s", code, steps, want)
		}
	}
}
