package service

import "testing"

func TestHealth_ShowsAStopThatWaitsForADeploy(t *testing.T) {
	for name, tc := range map[string]struct {
		before *Settings
		want   HealthReason
	}{
		"scaled to zero":                 {nil, ReasonStopping},
		"scaled to zero during a deploy": {&Settings{}, ReasonStopping},
		"stopped once a deploy succeeds": {&Settings{Instances: 1}, ""},
	} {
		h := Health{Observed: true, Healthy: 1}
		h.ApplyStartOrStop(&Desired{Service: "s", PreviousSettings: tc.before})
		if _, got := h.State(); got != tc.want {
			t.Errorf("%s: the reason is %q, want %q", name, got, tc.want)
		}
	}
}
