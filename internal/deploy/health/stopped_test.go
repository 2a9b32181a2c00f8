package health

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

func TestHealth_ShowsAStopThatWaitsForADeploy(t *testing.T) {
	for name, tc := range map[string]struct {
		before *service.Settings
		want   Reason
	}{
		"scaled to zero":                 {nil, ReasonStopping},
		"scaled to zero during a deploy": {&service.Settings{}, ReasonStopping},
		"stopped once a deploy succeeds": {&service.Settings{Instances: 1}, ""},
	} {
		h := Summary{Observed: true, Healthy: 1}
		h.ApplyStartOrStop(&service.Desired{Service: "s", PreviousSettings: tc.before})
		if _, got := h.State(); got != tc.want {
			t.Errorf("%s: the reason is %q, want %q", name, got, tc.want)
		}
	}
}
