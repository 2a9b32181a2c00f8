package api

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

func TestDeploymentState_AnAbortIsNoFailure(t *testing.T) {
	t.Parallel()
	afterAbort := service.Desired{Generation: 3, AbortedGeneration: 2}
	for name, tc := range map[string]struct {
		desired service.Desired
		state   saga.State
		code    saga.Code
		want    string
	}{
		"failed":    {service.Desired{Generation: 2}, saga.Failed, service.FailureCrashLoop, "failed"},
		"discarded": {afterAbort, saga.Failed, service.FailureCrashLoop, "aborted"},
		"aborted":   {afterAbort, saga.Failed, "", "aborted"},
		"parked":    {afterAbort, saga.Parked, "", "failed"},
	} {
		r := saga.Record{Kind: service.WorkDeploy, Generation: 2, State: tc.state, Code: tc.code}
		if got := deploymentState(tc.desired, r); got != tc.want {
			t.Errorf("%s: state = %s, want %s", name, got, tc.want)
		}
	}
}
