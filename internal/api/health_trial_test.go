package api

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/health"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/view"
)

func TestHealth_OfAnInstanceWhoseRequestsFail(t *testing.T) {
	onTrial := evaluate.InstanceStatus{Verdict: view.Degraded, Rule: eligibility.HalfOpen, OnTrial: true}
	doubted := evaluate.InstanceStatus{Verdict: view.Eligible, Rule: eligibility.Serving, HealthUnknown: true, FailuresUnconfirmed: true}
	for name, tc := range map[string]struct {
		status evaluate.InstanceStatus
		others int
		want   health.Reason
	}{
		"on trial":                   {onTrial, 3, health.ReasonInstancesUnhealthy},
		"the only one is on trial":   {onTrial, 0, health.ReasonInstancesUnhealthy},
		"one caller sees it failing": {doubted, 5, health.ReasonFailuresUnconfirmed},
	} {
		h := health.Summary{Observed: true, Healthy: tc.others}
		h.Add(instanceHealth(&engine.InstanceStatus{InstanceStatus: tc.status}))
		if state, reason := h.State(); state != health.Degraded || reason != tc.want || h.Healthy != tc.others || h.Desired() != tc.others+1 {
			t.Errorf("%s: %v (%s), with %d of %d healthy", name, state, reason, h.Healthy, h.Desired())
		}
	}
}
