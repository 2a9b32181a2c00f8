package controller_test

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// rate makes the fixture's demand the request rate of the whole service.
func (r *scalingFixture) rate(name, revision string) float64 {
	byRevision, _ := r.Concurrency(name)
	return byRevision[revision]
}

// cpu reports what each instance uses. A negative value stands for no measurement.
func (r *scalingFixture) cpu(_, _ string) (milliCPU int64, ok bool) {
	milliCPU = r.milliCPU.Load()
	return milliCPU, milliCPU >= 0
}

func TestAutoscale_ByRequestRate(t *testing.T) {
	byRate := func(d *service.Desired) { d.Autoscaling = service.Autoscaling{Min: 1, Max: 20, TargetRPS: 5} }
	withAutoscaling(t, byRate, func(r *scalingFixture) {
		r.set(20, false)
		r.awaitCount(10*time.Second, "hello-00001", 4)
		r.set(0, true)
		r.holdCount(5*time.Minute, "hello-00001", 4)
		r.wantReason("ReportsMissing")
		r.set(0, false)
		r.awaitCount(3*time.Minute, "hello-00001", 1)
	})
}

func TestAutoscale_ByCPU(t *testing.T) {
	byCPU := func(d *service.Desired) { d.Autoscaling = service.Autoscaling{Min: 1, Max: 3, TargetCPUPercent: 50} }
	withAutoscaling(t, byCPU, func(r *scalingFixture) {
		r.milliCPU.Store(400)
		r.set(5000, false) // requests add no instance
		r.holdCount(time.Minute, "hello-00001", 1)
		r.set(0, false)
		r.milliCPU.Store(900)
		r.awaitCount(2*time.Minute, "hello-00001", 3)
		r.milliCPU.Store(-1)
		r.holdCount(5*time.Minute, "hello-00001", 3)
		r.wantReason("ReportsMissing")
		r.milliCPU.Store(10)
		r.awaitCount(3*time.Minute, "hello-00001", 1)
	})
}
