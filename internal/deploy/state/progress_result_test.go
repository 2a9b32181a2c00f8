package state

import (
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

func TestWatch_InterruptedStepHasNotFailed(t *testing.T) {
	for code, want := range map[saga.Code]string{"": "interrupted", service.FailureCrashLoop: "failed"} {
		f := &watcher{sentSteps: map[string]saga.Step{}}
		steps := f.changedSteps(saga.Record{Kind: service.WorkScale, Code: code, Steps: []saga.Step{{Name: "ready", State: "failed"}}})
		if len(steps) != 1 || steps[0].State != want {
			t.Errorf("with code %q, steps = %v, want one that is %s", code, steps, want)
		}
	}
}

// resultOf returns the result of a change of the given kind, which is the last of d.
func resultOf(t *testing.T, d service.Desired, kind string, c service.Catalog, r saga.Record) (result *Result) {
	t.Helper()
	f := &watcher{
		service: "web", generation: d.Generation, kind: kind, sentSteps: map[string]saga.Step{}, sagas: map[string]saga.Record{r.ID: r},
		desired: service.Doc[service.Desired]{Value: d, Version: 1}, catalog: service.Doc[service.Catalog]{Value: c, Version: 1},
	}
	if finished, _ := f.sendProgress(func(p Progress) error { result = p.Result; return nil }); !finished {
		t.Fatal("the change has no result")
	}
	return result
}

func TestWatch_EarlierFailureIsNotReportedAsOwn(t *testing.T) {
	failed := saga.Record{
		ID: "web.s1", Kind: service.WorkDeploy, Subject: "web-00002", Generation: 2,
		State: saga.Failed, Code: service.FailureCrashLoop, FailedStep: "ready",
	}
	end := resultOf(t, service.Desired{Generation: 3, RequestedGeneration: 2}, service.WorkScale, service.Catalog{}, failed)
	if end.Outcome != "failed" || end.Step != "" || end.Revision != "" {
		t.Errorf("scale ended with %v, want a failure without the deploy's step and revision", end)
	}
}

func TestWatch_AutomaticRollbackIsNotBlamedOnTheRequester(t *testing.T) {
	c := service.Catalog{Rollout: service.Rollout{Revision: "web-00002", Phase: service.PhaseRollingBack, Message: "it keeps exiting"}}
	r := saga.Record{ID: "web.s1", Kind: service.WorkScale, Generation: 5, State: saga.Superseded}
	end := resultOf(t, service.Desired{Generation: 5, RequestedGeneration: 4, By: "alice"}, service.WorkScale, c, r)
	if strings.Contains(end.Reason, "alice") || !strings.Contains(end.Reason, "it keeps exiting") {
		t.Errorf("reason = %q, want the rollback's", end.Reason)
	}
}
