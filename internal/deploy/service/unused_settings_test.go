package service

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

func TestUnusedSettings(t *testing.T) {
	for _, tc := range []struct {
		d    Desired
		want int
	}{
		{Desired{Template: workload.Template{RequestTimeout: time.Second, Concurrency: 5}, HostNames: []string{"a.test"}}, 0},
		{Desired{Template: workload.Template{Protocol: view.TCP}}, 0},
		{Desired{Template: workload.Template{Protocol: view.TCP, RequestTimeout: time.Second, Concurrency: 5, Idempotent: true}, HostNames: []string{"a.test"}}, 3},
		{Desired{Autoscaling: Autoscaling{Max: 2, IdleTimeout: time.Hour, TargetConcurrency: 100}}, 0},
		{Desired{Autoscaling: Autoscaling{Min: 1, Max: 2, IdleTimeout: time.Hour, TargetConcurrency: 101}}, 2},
	} {
		if got := tc.d.UnusedSettings(); len(got) != tc.want {
			t.Errorf("%+v: warnings = %v, want %d", tc.d, got, tc.want)
		}
	}
}
