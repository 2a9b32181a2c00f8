package crashpoints_test

import (
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// fixedDemand reports a number of concurrent requests to the revisions that gateway g1 routes to.
type fixedDemand struct {
	w        *cluster
	requests atomic.Int64
}

func (d *fixedDemand) Concurrency(string) (reported, unconfirmed map[string]float64) {
	reported = map[string]float64{}
	if t := d.w.gateways.Gateway("g1").Table(); t != nil {
		route, _ := t.Route(name)
		for _, s := range route.Splits {
			reported[s.Revision] += float64(d.requests.Load()) * float64(s.Percent) / 100
		}
	}
	return reported, nil
}

func (*fixedDemand) GatewayReporting(string) bool { return true }

func (*fixedDemand) LastRequest(string) time.Time { return time.Now() }

func setDemand(requests int64) func(w *cluster) {
	return func(w *cluster) { w.demand.requests.Store(requests) }
}

func autoscalingOperations() []operation {
	prepare := func(w *cluster) {
		w.deployFirst(func(d *service.Desired) {
			d.Autoscaling = service.Autoscaling{Min: 1, Max: 3, TargetConcurrency: 10, IdleTimeout: 5 * time.Second}
		})
	}
	return []operation{
		{
			name: "autoscale", prepare: prepare, discovery: true,
			request: setDemand(30), want: allTrafficTo("one", 3, 1), followUp: setDemand(0), wantFinal: allTrafficTo("one", 1, 1),
		},
		{
			name: "autoscale during a deploy", prepare: prepare, want: allTrafficTo("two", 2, 2),
			request: func(w *cluster) {
				w.release("two")
				time.Sleep(time.Second)
				w.demand.requests.Store(20)
			},
		},
	}
}
