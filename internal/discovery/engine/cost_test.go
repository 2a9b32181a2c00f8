package engine

import (
	"flag"
	"fmt"
	"os"
	"runtime"
	"runtime/pprof"
	"syscall"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/view"
)

var (
	costInstances = flag.Int("cost-instances", 3000, "size of the region in TestRegion_CostOfAnInstance")
	costHeap      = flag.String("cost-heap", "", "`file` for the heap profile of TestRegion_CostOfAnInstance")
)

// The figures are the engine's alone, without connections, the store or the controller. Time is virtual, so the work
// is the same on a busy machine.
func TestRegion_CostOfAnInstance(t *testing.T) {
	const (
		warmUpSeconds, measuredSeconds = 90, 60 // the former outlasts slow start
		maxLiveBytes                   = 3700
		maxBytesPerSecond              = 400
	)
	instances := *costInstances
	withFixture(t, func(r *fixture) {
		s := startRegion(r, 1, instances)
		run := s.steadyLoad(instances)
		run(warmUpSeconds)

		before := measureProcess(t)
		run(measuredSeconds)
		after := measureProcess(t)
		if n := s.count(view.Eligible); n < instances*99/100 {
			t.Errorf("only %d of %d instances are eligible", n, instances)
		}

		withLeader := liveBytes()
		writeHeapProfile(t)
		s.leader.stop()
		s.leader, s.relays, r.promRegistry = nil, nil, nil
		for _, p := range s.probers {
			p.stream = nil
		}
		live := (withLeader - liveBytes()) / instances
		runtime.KeepAlive(run) // the simulation, the store and the bucket must not count
		runtime.KeepAlive(r)

		perSecond := func(n uint64) float64 { return float64(n) / measuredSeconds / float64(instances) }
		allocated := perSecond(after.TotalAlloc - before.TotalAlloc)
		t.Logf("%d instances: %.3f cores and %d goroutines", instances, (after.cpu-before.cpu).Seconds()/measuredSeconds, after.goroutines)
		t.Logf("each: %d live bytes; %.0f bytes in %.2f allocations a second", live, allocated, perSecond(after.Mallocs-before.Mallocs))
		if live > maxLiveBytes || allocated > maxBytesPerSecond {
			t.Errorf("want at most %d live bytes, and %d a second", maxLiveBytes, maxBytesPerSecond)
		}
	})
}

// steadyLoad returns a function that runs the region with healthy traffic, and 2,500 changes a minute for every 60,000
// instances. The relays' reports are prepared here, so that their cost is not measured.
func (s *simRegion) steadyLoad(instances int) (run func(seconds int)) {
	var identities []string
	for i := range instances / simRelays {
		identities = append(identities, fmt.Sprint("caller/", i))
	}
	clients, timing := s.newClients(identities...), &outcome.Timing{BusyMicros: 100_000, Latency: outcome.Histogram{7*32 + 8, 2*32 + 9, 32 + 11}}
	var reports [outcome.MaxStatsSeconds][]outcome.EncodedReport
	for i := range reports {
		reports[i] = s.report(clients, func(_, id string) outcome.Observation {
			return outcome.Observation{Instance: id, OK: 10, Timing: timing}
		})
	}
	reportsOf := func(relay int) []outcome.EncodedReport { return reports[(int(s.second)+relay)%len(reports)] }
	pass := func(string) (eligibility.ProbeResult, bool) { return eligibility.Good, true }
	const instanceSecondsPerRestart = 2880 // a restart is two changes
	unspent := 0
	return func(seconds int) {
		for range seconds {
			for unspent += instances; unspent >= instanceSecondsPerRestart; unspent -= instanceSecondsPerRestart {
				s.restartOne()
			}
			s.runSecond(reportsOf, pass)
		}
	}
}

// count returns the number of published endpoints with a verdict.
func (s *simRegion) count(verdict view.Verdict) (n int) {
	for _, service := range s.services {
		for _, e := range s.leader.View(service.name).Endpoints {
			if e.Verdict == verdict {
				n++
			}
		}
	}
	return n
}

type processUsage struct {
	runtime.MemStats
	cpu        time.Duration
	goroutines int
}

func measureProcess(t *testing.T) (p processUsage) {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		t.Fatal(err)
	}
	runtime.ReadMemStats(&p.MemStats)
	p.cpu, p.goroutines = time.Duration(u.Utime.Nano()+u.Stime.Nano()), runtime.NumGoroutine()
	return p
}

func liveBytes() int {
	runtime.GC()
	runtime.GC() // empties the pools
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}

func writeHeapProfile(t *testing.T) {
	if *costHeap == "" {
		return
	}
	f, err := os.Create(*costHeap)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err := pprof.WriteHeapProfile(f); err != nil {
		t.Fatal(err)
	}
}
