package evidence

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// relayedRegion generates relays' reports about services whose instances are named SERVICE/NUMBER.
type relayedRegion struct {
	sizes  []int // of the services
	random *rand.Rand
}

func (relayedRegion) Locate(id string) (service, revision string, ok bool) {
	service, _, ok = strings.Cut(id, "/")
	return service, "", ok
}

func (relayedRegion) Describe(string) *outcome.ServiceInfo { return &outcome.ServiceInfo{} }

func (r relayedRegion) newCollector() *Collector {
	c := New(0, &Counters{}, nil)
	for service, size := range r.sizes {
		for i := range size {
			c.SetInstance(Instance{
				NumericID: uint32(len(c.instances) + 1), ID: fmt.Sprint(service, "/", i), Service: fmt.Sprint(service), Zone: fmt.Sprint(i % 3),
				Profile: eligibility.SignalSet{Outcomes: true}, Latency: eligibility.DefaultContract().Latency,
			})
		}
	}
	return c
}

// second returns the reports of the relays, by service. Each client calls two instances of each of ten services.
func (r relayedRegion) second(relays, clients int, edit func(*outcome.Observation)) map[string][][]byte {
	var services []int // in proportion to their sizes
	for service, size := range r.sizes {
		services = append(services, slices.Repeat([]int{service}, size)...)
	}
	reports := map[string][][]byte{}
	for relay := range relays {
		m := outcome.NewMerger(r, &outcome.Discards{})
		for client := range clients {
			report, service := outcome.Report{Sequence: 1, Caller: outcome.Caller{Zone: fmt.Sprint(client % 3)}}, 0
			for i := range 20 {
				if i%2 == 0 {
					service = services[r.random.IntN(len(services))]
				}
				row := outcome.Observation{
					Instance: fmt.Sprint(service, "/", r.random.IntN(r.sizes[service])), OK: 5,
					Timing: &outcome.Timing{Latency: outcome.Histogram{5*32 + 6 + r.random.Uint64N(3)}},
				}
				edit(&row)
				report.Rows = append(report.Rows, row)
			}
			m.Add(outcome.NewStream(fmt.Sprint("caller/", relay, "-", client), ""), report)
		}
		m.Flush(func(x outcome.EncodedReport) { reports[x.Service] = append(reports[x.Service], slices.Clone(x.Data)) })
	}
	return reports
}

// applyRelayed ends a tick with the reports. If table is nil, it adds their rows one at a time.
func applyRelayed(tb testing.TB, c *Collector, r *outcome.ServiceReport, table *outcome.SuccessTable, reports map[string][][]byte) Tick {
	return c.EndTick(func(name string) {
		add := func(r *outcome.ServiceReport) { c.AddOutcomes(name, r, func(uint32) {}) }
		decode := (*outcome.ServiceReport).Decode
		if table != nil {
			table.Reset(len(c.services[name].byKey))
			defer table.Reports(r, add)
			decode = table.Decode
		}
		for _, data := range reports[name] {
			if err := decode(r, name, data); err != nil {
				tb.Fatal(err)
			}
			add(r)
		}
	})
}

func TestSuccessTable_GivesTheSameEvidence(t *testing.T) {
	region := relayedRegion{[]int{1, 3, 40, 300}, rand.New(rand.NewPCG(1, 2))}
	direct, summed, table := region.newCollector(), region.newCollector(), &outcome.SuccessTable{}
	for second := range 3 * successBatchTicks {
		reports := region.second(3, 8, func(row *outcome.Observation) {
			switch n := region.random.IntN(40); {
			case n == 0:
				row.Instance += "-unknown"
			case n == 1 && second >= successBatchTicks:
				row.Failed = 200
			}
			if second >= successBatchTicks {
				row.Timing = nil // of two clients with the same hash, the order of the rows decides whose sample counts
			}
		})
		want := applyRelayed(t, direct, &outcome.ServiceReport{}, nil, reports)
		if diff := cmp.Diff(want, applyRelayed(t, summed, &outcome.ServiceReport{}, table, reports)); diff != "" {
			t.Fatalf("evidence of second %d (-direct +summed):\n%s", second, diff)
		}
	}
	a, b := direct.counters, summed.counters
	if diff := cmp.Diff(a.Discarded.Counts(), b.Discarded.Counts()); diff != "" || a.AcceptedRows.Load() != b.AcceptedRows.Load() {
		t.Errorf("accepted %d rows, want %d; discarded:\n%s", b.AcceptedRows.Load(), a.AcceptedRows.Load(), diff)
	}
}

// BenchmarkRelayedOutcomes measures the leader's work on one second of 60,000 clients' reports.
func BenchmarkRelayedOutcomes(b *testing.B) {
	region := relayedRegion{random: rand.New(rand.NewPCG(1, 2))}
	for rank := range 450 {
		region.sizes = append(region.sizes, min(3000, 10_500/(rank+1)))
	}
	reports := region.second(10, 6000, func(*outcome.Observation) {})
	c, r, table := region.newCollector(), &outcome.ServiceReport{}, &outcome.SuccessTable{}
	b.ReportAllocs()
	for b.Loop() {
		applyRelayed(b, c, r, table, reports)
	}
	b.ReportMetric(float64(b.N)*1_200_000/b.Elapsed().Seconds(), "rows/s")
}
