package planner

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/service/servicetest"
)

func TestPlan_TurnOfAnOpenSaga(t *testing.T) {
	t.Parallel()
	const failedUndo = "undo failed"
	for _, tc := range []struct {
		rule      string
		kind      string
		state     saga.State
		later     service.ChangeKind // the command since it began
		want      sagaAction
		cancelled bool
	}{
		{"a running saga goes on", service.WorkScale, saga.Running, "", resumeSaga, false},
		{"a rollback ends a scale", service.WorkScale, saga.Running, "rollback", resumeSaga, true},
		{"any change ends a restart", service.WorkRestart, saga.Running, "scale", resumeSaga, true},
		{"a scale does not end a deploy", service.WorkDeploy, saga.Running, "scale", resumeSaga, false},
		{"an abort does", service.WorkDeploy, saga.Running, "abort", resumeSaga, true},
		{"an abort does not end a cleanup", service.WorkCollect, saga.Running, "abort", resumeSaga, false},
		{"a failed attempt awaits its retry", service.WorkDeploy, saga.Waiting, "", setAside, false},
		{"a deploy goes on waiting after a scale", service.WorkDeploy, saga.Waiting, "scale", adoptSaga, false},
		{"but not after a retry", service.WorkDeploy, saga.Waiting, "retry", resumeSaga, false},
		{"a traffic change is retried after any change", service.WorkTraffic, saga.Waiting, "scale", resumeSaga, false},
		{"an undo goes on", service.WorkDeploy, saga.Compensating, "deploy", resumeSaga, false},
		{"one that has failed holds up everything", service.WorkDeploy, failedUndo, "deploy", holdWorker, false},
	} {
		s := servicetest.SteadySnapshot()
		cs := servicetest.HealthyCluster(s)
		if tc.later != "" {
			s.Desired.Value = s.Desired.Value.Next(tc.later, service.Author{})
		}
		r := saga.Record{ID: "1", Kind: tc.kind, State: tc.state, Generation: 1}
		if tc.state == failedUndo {
			r.State, r.RetryAt, r.Effects = saga.Compensating, time.Unix(1, 0), map[string]string{"undo": "timeout"}
		}
		got, cancelled := planner{s, cs}.turnOf(r), s.Operations().CancelReason(r) != ""
		if got.action != tc.want || cancelled != tc.cancelled {
			t.Errorf("%s: turn = %+v, cancelled = %t; want the action %d, %t", tc.rule, got, cancelled, tc.want, tc.cancelled)
		}
	}
}
