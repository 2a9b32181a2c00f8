package service

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
)

// undueRetries is a cluster in which no retry delay has elapsed.
type undueRetries struct{ Observer }

func (undueRetries) RetryDue(saga.Record) bool { return false }

func TestPlan_TurnOfAnOpenSaga(t *testing.T) {
	t.Parallel()
	const failedUndo = "undo failed"
	for _, tc := range []struct {
		rule      string
		kind      string
		state     saga.State
		later     string // the commands since it began
		want      sagaAction
		cancelled bool
	}{
		{"a running saga goes on", WorkScale, saga.Running, "", resumeSaga, false},
		{"a rollback ends a scale", WorkScale, saga.Running, "rollback", resumeSaga, true},
		{"any change ends a restart", WorkRestart, saga.Running, "scale", resumeSaga, true},
		{"a scale does not end a deploy", WorkDeploy, saga.Running, "scale", resumeSaga, false},
		{"an abort does", WorkDeploy, saga.Running, "abort", resumeSaga, true},
		{"an abort does not end a cleanup", WorkCollect, saga.Running, "abort", resumeSaga, false},
		{"a failed attempt awaits its retry", WorkDeploy, saga.Waiting, "", setAside, false},
		{"a deploy goes on waiting after a scale", WorkDeploy, saga.Waiting, "scale", adoptSaga, false},
		{"but not after a retry", WorkDeploy, saga.Waiting, "retry", resumeSaga, false},
		{"a traffic change is retried after any change", WorkTraffic, saga.Waiting, "scale", resumeSaga, false},
		{"an undo goes on", WorkDeploy, saga.Compensating, "deploy", resumeSaga, false},
		{"one that has failed holds up everything", WorkDeploy, failedUndo, "deploy", holdWorker, false},
	} {
		s := steadySnapshot()
		cs := healthyCluster(s)
		cs.Observer = undueRetries{cs.Observer}
		s.Desired.Value = desiredAfter(tc.later)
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
