package crashpoints_test

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

const idleTimeout = 5 * time.Second

// sleepTraffic sends requests to a service that scales to zero, and reports them as gateways would.
type sleepTraffic struct {
	mu        sync.Mutex
	remaining int         // ticks that still send a request through each gateway; negative means all
	sent      []time.Time // oldest first
	silent    bool        // gateways send no reports
}

// reportDelay is the time that the report of a request takes to reach the leader.
const reportDelay = time.Second

func (s *sleepTraffic) Concurrency(string) (_, _ map[string]float64) { return nil, nil }

func (s *sleepTraffic) GatewayReporting(string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !s.silent
}

func (s *sleepTraffic) LastRequest(string) time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := len(s.sent) - 1; i >= 0; i-- {
		if time.Since(s.sent[i]) >= reportDelay {
			return s.sent[i].Add(reportDelay)
		}
	}
	return time.Time{}
}

func (s *sleepTraffic) update(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

func (w *cluster) sendRequests(ticks int) { w.traffic.update(func() { w.traffic.remaining = ticks }) }

// tickSleepTraffic advances the requests by one step, and passes the gateways' queues to the hosts.
func (w *cluster) tickSleepTraffic() {
	send := false
	w.traffic.update(func() {
		if send = w.traffic.remaining != 0; send {
			w.traffic.remaining--
			w.traffic.sent = append(w.traffic.sent, time.Now())
		}
	})
	if send {
		w.caller.Tick(1)
	} else {
		w.caller.TickIdle()
	}
	w.hosts.SetDemand(w.caller.Queued())
}

// checkSleep describes how the catalog or a client's view differs from the expected sleep state.
func (w *cluster) checkSleep(f snapshot, asleep bool) string {
	if f.catalog.Sleep.Asleep() != asleep {
		return fmt.Sprintf("the catalog has sleep generation %d", f.catalog.Sleep)
	}
	w.clients.mu.Lock()
	defer w.clients.mu.Unlock()
	for _, p := range w.clients.all {
		if v := p.cached.Serving(); v != nil && (v.ScaledToZero != asleep || asleep && (v.InRotation() == 0 || !v.Endpoints[0].IsActivator())) {
			return fmt.Sprintf("client %s has view %+v", p.name, v)
		}
	}
	return ""
}

func asleepAt(release string, revisions int) expected {
	e := allTrafficTo(release, 1, revisions)
	e.asleep = true
	return e
}

func allowSleep(w *cluster) {
	w.editDesired(func(d *service.Desired) { d.Autoscaling = service.Autoscaling{Max: 3, IdleTimeout: idleTimeout} })
}

func deployAndSleep(w *cluster) {
	deployOne(w)
	allowSleep(w)
	w.must("going to sleep", w.converge(time.Minute, func() string { return w.checkState(asleepAt("one", 1)) }))
}

func sleepOperations() []operation {
	return []operation{
		{
			name: "sleep and wake", prepare: deployOne, request: allowSleep, want: asleepAt("one", 1), sleeps: true, discovery: true,
			followUp: func(w *cluster) { w.sendRequests(-1) }, wantFinal: allTrafficTo("one", 1, 1),
		},
		{
			name: "deploy while asleep", prepare: deployAndSleep, sleeps: true, discovery: true,
			request: func(w *cluster) { w.release("two") }, want: asleepAt("two", 2),
		},
		{
			name: "delete while asleep", prepare: deployAndSleep, sleeps: true, unserved: true,
			request: func(w *cluster) { w.editDesired(func(d *service.Desired) { d.Deleted = true }) }, want: expected{deleted: true},
		},
	}
}

func runSleepScenario(t *testing.T, prepare, request func(w *cluster)) {
	run(t, testCase{op: operation{name: t.Name(), prepare: prepare, request: request, want: asleepAt("one", 1), sleeps: true, discovery: true}}, inMemory)
}

// The delays cover the idle timeout, the switch to gateways, the stop command and the drain.
func TestSleep_OneRequestAtEachStepIsAnswered(t *testing.T) {
	for delay := idleTimeout - time.Second; delay < idleTimeout+11*time.Second; delay += 500 * time.Millisecond {
		for _, outage := range []bool{false, true} {
			t.Run(fmt.Sprintf("after %s, outage %t", delay, outage), func(t *testing.T) {
				runSleepScenario(t, deployOne, func(w *cluster) {
					allowSleep(w)
					if time.Sleep(delay); outage {
						w.current.stop()
					}
					w.sendRequests(1)
					time.Sleep(3 * time.Second)
					if n := w.caller.ResponseCounts()["hello-00001"]; n != 2 {
						w.t.Errorf("%d of 2 requests were answered\n%s", n, w.dump())
					}
				})
			})
		}
	}
}

func TestSleep_LeaderChangeWakesNothing(t *testing.T) {
	runSleepScenario(t, deployAndSleep, func(w *cluster) {
		before := w.snapshot().catalog.Sleep
		w.current.stop()
		time.Sleep(time.Hour)
		w.restartIfCrashed()
		time.Sleep(time.Minute)
		if after := w.snapshot().catalog.Sleep; after != before {
			w.t.Errorf("the sleep generation changed from %d to %d", before, after)
		}
	})
}

func TestSleep_ExplainsTheCountAsZero(t *testing.T) {
	runSleepScenario(t, deployAndSleep, func(w *cluster) {
		time.Sleep(time.Second)
		if got := w.current.ScalingReasons("hello"); len(got) != 1 || got[0].Reason != service.ReasonAsleep {
			w.t.Errorf("reasons = %v, want %s", got, service.ReasonAsleep)
		}
	})
}

func TestSleep_NeedsReportsAndAGateway(t *testing.T) {
	for name, set := range map[string]func(w *cluster, broken bool){
		"reports missing": func(w *cluster, broken bool) { w.traffic.update(func() { w.traffic.silent = broken }) },
		"host without a gateway": func(w *cluster, broken bool) {
			if w.gateways.Gateway("g1").SetConnectedHosts(); !broken {
				w.gateways.Gateway("g1").SetConnectedHosts("a", "b")
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			runSleepScenario(t, deployOne, func(w *cluster) {
				set(w, true)
				time.Sleep(time.Minute)
				allowSleep(w)
				time.Sleep(time.Minute)
				if w.snapshot().catalog.Sleep != 0 || w.hosts.Running()[0].State != fleet.InstanceLive {
					w.t.Errorf("the service went to sleep\n%s", w.dump())
				}
				set(w, false)
			})
		})
	}
}
