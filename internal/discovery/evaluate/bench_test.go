package evaluate

import (
	"cmp"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/bucket/dir"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// fleetSizes are instance counts around the design target of 60,000.
var fleetSizes = []int{10_000, 60_000, 240_000}

// serviceSizes distributes instances over 450 services: most are small, and 2% have thousands.
func serviceSizes(instances int) []int {
	out := make([]int, 450)
	for i := range out {
		per := 42 // at a fleet size of 60,000
		switch {
		case i < 9:
			per = 3000
		case i < 99:
			per = 200
		}
		out[i] = max(per*instances/60_000, 1)
	}
	for left := instances - total(out); left > 0; left-- {
		out[99+left%351]++
	}
	return out
}

func total(n []int) (sum int) {
	for _, x := range n {
		sum += x
	}
	return sum
}

// fleetInstances returns a fleet's instances, spread over three zones.
func fleetInstances(instances int) []registry.Instance {
	rows := make([]registry.Instance, 0, instances)
	for i, n := range serviceSizes(instances) {
		name := fmt.Sprintf("service-%03d", i)
		for k := range n {
			h := uint32(len(rows) + 1)
			rows = append(rows, registry.Instance{
				ID: fmt.Sprintf("01M8N55113392MA30Q%08d", h), NumericID: h, Service: name, Revision: name + "-00001",
				Slot: fmt.Sprintf("%s-00001.%d", name, k), Host: fmt.Sprintf("host-%d", h%2000), Zone: string(rune('a' + k%3)),
				Address: fmt.Sprintf("10.%d.%d.%d:8080", h>>16, h>>8&255, h&255), Source: registry.Host, Listening: true, EverReady: true,
			})
		}
	}
	return rows
}

// newEmptyFleet returns an evaluator with services and routes but no instances.
func newEmptyFleet() *Evaluator {
	e := New(view.Version{Incarnation: "i", Epoch: 1}, view.Epoch{Incarnation: "i", Number: 1}, 0)
	c := eligibility.DefaultContract()
	c.Dependencies = []eligibility.Dependency{{Name: "database"}}
	for i := range 450 {
		name := fmt.Sprintf("service-%03d", i)
		e.SetService(name, c, policy.FractionGuard{})
		e.SetRoute(routing.Route{Service: name, Splits: []routing.Split{{Percent: 100, Group: name + "-00001", Allowed: []string{name + "-00001"}}}})
	}
	return e
}

// newFleet returns an evaluator whose instances are all eligible and published.
func newFleet(instances int) *Evaluator {
	e := newEmptyFleet()
	for _, row := range fleetInstances(instances) {
		e.SetInstance(row, nil)
	}
	for n := int64(1); n <= 3; n++ {
		t := newTick(n, instances, 1, 1, 0)
		for i := range t.Instances {
			t.Instances[i].Probes = []eligibility.Probe{{Prober: 1, Result: eligibility.Good, Count: 1}, {Prober: 2, Result: eligibility.Good, Count: 1}}
		}
		e.Advance(t)
	}
	e.publish()
	return e
}

// newTick returns tick n with evidence for every step-th handle from first, each reporting the given
// database degradation.
func newTick(n int64, instances, first, step int, degraded eligibility.Permille) evidence.Tick {
	t := evidence.Tick{Number: n}
	for h := first; h <= instances; h += step {
		t.Instances = append(t.Instances, evidence.InstanceEvidence{Instance: uint32(h), Evidence: eligibility.Evidence{
			Outcomes: []outcome.Outcomes{{OK: 99, Failed: 1, Compared: 100, ExpectedMilliFailures: 1000, Reporters: 0xffff, Span: 1}},
			Self:     &eligibility.SelfReport{Ready: true, Dependencies: []eligibility.Permille{degraded}},
		}})
	}
	return t
}

func (e *Evaluator) publish() (changed int) {
	for _, name := range e.TakeDirty() {
		if e.Publish(name, true).Changed {
			changed++
		}
	}
	return changed
}

// addHealthyRows adds the batched rows of healthy instances, a tenth of the fleet per tick.
func addHealthyRows(t evidence.Tick, instances int) evidence.Tick {
	all := newTick(t.Number, instances, 1+int(t.Number%10), 10, 0).Instances
	all = slices.DeleteFunc(all, func(r evidence.InstanceEvidence) bool {
		_, ok := slices.BinarySearchFunc(t.Instances, r, rowByHandle)
		return ok
	})
	t.Instances = append(t.Instances, all...)
	slices.SortFunc(t.Instances, rowByHandle)
	return t
}

func rowByHandle(a, b evidence.InstanceEvidence) int { return cmp.Compare(a.Instance, b.Instance) }

// benchmarkTicks measures ticks that halve or restore the weight of every step-th instance, including
// publication.
func benchmarkTicks(b *testing.B, step int) {
	for _, n := range fleetSizes {
		b.Run(fmt.Sprintf("instances=%d", n), func(b *testing.B) {
			e := newFleet(n)
			b.ReportAllocs()
			round, moved := 0, 0
			for b.Loop() {
				round++
				b.StopTimer()
				t := addHealthyRows(newTick(e.Now()+1, n, 1+(round-1)/2%step, step, eligibility.Permille(round%2)*500), n)
				b.StartTimer()
				e.Advance(t)
				moved += e.publish()
			}
			if moved == 0 {
				b.Fatal("nothing changed")
			}
			b.ReportMetric(float64(moved)/float64(b.N), "views/op")
		})
	}
}

func BenchmarkPassOneInAHundred(b *testing.B) { benchmarkTicks(b, 100) }

func BenchmarkPassEverything(b *testing.B) { benchmarkTicks(b, 1) }

// BenchmarkOneFails measures the time from a hard failure in a large service to its new view,
// excluding the batch window and the commit.
func BenchmarkOneFails(b *testing.B) {
	for _, n := range fleetSizes {
		b.Run(fmt.Sprintf("instances=%d", n), func(b *testing.B) {
			e := newFleet(n)
			h := uint32(0)
			for b.Loop() {
				h++
				b.StopTimer()
				e.Advance(addHealthyRows(evidence.Tick{Number: e.Now() + 1}, n)) // keep the other instances' evidence fresh
				e.publish()
				b.StartTimer()
				row := evidence.InstanceEvidence{Instance: h, Evidence: eligibility.Evidence{Outcomes: []outcome.Outcomes{{Failed: 2, Compared: 2, Reporters: 3, Failing: 3, Refused: 3, Span: 1}}}}
				t, left := e.EjectEarly(row)
				if !left {
					b.Fatalf("instance was not ejected: %+v", t.Change)
				}
				if p := e.Publish(t.Service, false); !p.Changed || !p.Kind.Urgent() {
					b.Fatal("no view is published")
				}
			}
		})
	}
}

// BenchmarkRebuild measures a new leader loading and replaying up to ten minutes of evidence.
func BenchmarkRebuild(b *testing.B) {
	for _, n := range fleetSizes {
		b.Run(fmt.Sprintf("instances=%d", n), func(b *testing.B) {
			store, err := dir.Open(b.TempDir())
			if err != nil {
				b.Fatal(err)
			}
			k := evidence.NewArchive(store, "i")
			for t := int64(1); t <= 600; t++ { // a healthy instance has one row per 10s
				tick := newTick(t, n, 1+int(t%10), 10, 0)
				if k.Add(tick) {
					if err := k.Flush(b.Context()); err != nil {
						b.Fatal(err)
					}
				}
			}
			rows, recorded := fleetInstances(n), map[uint32]*eligibility.State{}
			for _, r := range rows {
				recorded[r.NumericID] = &eligibility.State{RegisteredAt: 1, EvaluatedAt: 1, Verdict: eligibility.Eligible, Weight: 1000, Ready: true}
			}
			for b.Loop() {
				loaded, err := k.Load(b.Context(), 0)
				if err != nil {
					b.Fatal(err)
				}
				e := newEmptyFleet()
				e.Advance(evidence.Tick{Number: loaded.After})
				Rebuild(e, slices.Clone(rows), maps.Clone(recorded), loaded.Ticks)
				if e.publish() != 450 {
					b.Fatal("not every service has a view")
				}
			}
		})
	}
}

func BenchmarkMemory(b *testing.B) {
	for _, n := range fleetSizes {
		b.Run(fmt.Sprintf("instances=%d", n), func(b *testing.B) {
			for b.Loop() {
				before := heap()
				e := newFleet(n)
				b.ReportMetric(float64(heap()-before)/float64(n), "B/instance")
				runtime.KeepAlive(e)
			}
		})
	}
}

func heap() uint64 {
	runtime.GC()
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapAlloc
}
