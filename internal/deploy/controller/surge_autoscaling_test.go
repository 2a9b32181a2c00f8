package controller_test

import (
	"slices"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

func TestSurge_HoldsWhenAutoscalingIsTurnedOnDuringACanary(t *testing.T) {
	withRollout(t, 4, nil, func(r *rolloutFixture) {
		strategy := canaryAt(25)
		strategy.MaxSurge = "1"
		stop := r.trace(4)
		r.release("two", strategy)
		r.awaitShare(time.Minute, rev2, 25)
		r.write("hello", func(d *service.Desired) { d.Autoscaling = service.Autoscaling{Min: 4, Max: 10} })
		r.awaitStatus(time.Minute+15*time.Second, service.PhaseWatching, service.ReasonWatching)
		if got := stop(); got.maxProcesses > 5 || !slices.Equal(got.shares, []int{25, 50, 75, 100}) {
			t.Errorf("%d instances ran at once, with the shares %v; want at most 5, and a quarter at a time", got.maxProcesses, got.shares)
		}
	})
}
