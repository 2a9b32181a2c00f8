package evidence

import (
	"fmt"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome/outcometest"
)

func TestAddOutcomes_NumberOfRelaysDoesNotMatter(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		const instances = 12
		one, several := newCollector(), newCollector()
		relays := []*outcometest.Relay{several.relay}
		for range rapid.IntRange(1, 2).Draw(t, "relays") {
			relays = append(relays, outcometest.NewRelay(&several.counters.Discarded, several.add))
		}
		for h := uint32(1); h <= instances; h++ {
			x := Instance{NumericID: h, Service: fmt.Sprint(h % 3), Profile: eligibility.SignalSet{Outcomes: h%3 > 0}}
			one.SetInstance(x)
			several.SetInstance(x)
			for _, r := range relays {
				r.SetInstance(h, fmt.Sprint("i", h), x.Service)
			}
		}
		zones, revisions := []string{""}, []string{""}
		for i := range rapid.SampledFrom([]int{1, 3, 20}).Draw(t, "names") { // 20 exceeds MaxLabels
			zones, revisions = append(zones, fmt.Sprint("zone-", i)), append(revisions, fmt.Sprint("shop-0000", i))
		}
		streams := make([][2]*outcome.Stream, rapid.IntRange(1, 8).Draw(t, "reporters"))
		for i := range streams {
			streams[i] = [2]*outcome.Stream{outcometest.NewStream(fmt.Sprint("gateway/", i)), outcometest.NewStream(fmt.Sprint("gateway/", i))}
		}
		count := rapid.SampledFrom([]uint32{0, 0, 1, 3, 19, 20, 21, 400, outcome.MaxCount, outcome.MaxCount + 1})
		for second := range uint64(rapid.IntRange(1, 12).Draw(t, "seconds")) {
			for i, s := range streams {
				b := outcometest.Batch{Sequence: second + 1}
				b.Caller = outcome.Caller{Zone: rapid.SampledFrom(zones).Draw(t, "zone"), Revision: rapid.SampledFrom(revisions).Draw(t, "revision")}
				for range rapid.IntRange(0, 8).Draw(t, "rows") {
					x := outcometest.Counts{Instance: rapid.Uint32Range(0, instances).Draw(t, "id"), OK: count.Draw(t, "ok"), Failed: count.Draw(t, "failed")}
					x.Refused, x.Unanswered = rapid.Uint32Range(0, 2).Draw(t, "refused"), min(count.Draw(t, "unanswered"), x.Failed+1)
					x.Timing = &outcome.Timing{BusyMicros: rapid.Uint64().Draw(t, "busy"), Latency: rapid.SliceOfN(rapid.Uint64(), 0, 3).Draw(t, "latency")}
					b.Instances = append(b.Instances, x)
				}
				one.relay.Add(s[0], b)
				relays[i%len(relays)].Add(s[1], b)
			}
			for _, r := range relays[1:] {
				r.EndSecond()
			}
			if diff := cmp.Diff(one.EndTick(), several.EndTick()); diff != "" {
				t.Fatalf("second %d (-one +several):\n%s", second, diff)
			}
		}
	})
}

func TestAddOutcomes_CapsRepeatedRowsAndBatches(t *testing.T) {
	in := newIngest(2)
	flooder := outcometest.NewStream("loud")
	same := make([]outcometest.Counts, 500)
	for i := range same {
		same[i] = outcometest.Counts{Instance: 1, Failed: 10_000}
	}
	for n := range uint64(100) {
		in.relay.Add(flooder, outcometest.Batch{Sequence: n + 1, Instances: same})
	}
	e, _ := in.EndTick().row(1)
	if o := e.Outcomes[0]; o.Failed > outcome.MaxBatches*outcome.MaxResultsPerClient {
		t.Errorf("%d failures counted, which exceeds the cap", o.Failed)
	}
	in.relay.Add(flooder, outcometest.Batch{Sequence: 101, Instances: same})
	if e, _ := in.EndTick().row(1); e.Outcomes[0].Failed != outcome.MaxResultsPerClient {
		t.Errorf("%d failures counted in the next tick, want the per-reporter limit", e.Outcomes[0].Failed)
	}
}

func TestAddOutcomes_DiscardsInconsistentRows(t *testing.T) {
	one := outcome.ClientSet(0).With(1)
	for name, x := range map[string]outcome.Outcomes{
		"results exceed the cap":               {OK: 2*outcome.MaxResultsPerClient + 1, Reporters: one},
		"results without reporters":            {OK: 1},
		"reporters without results":            {Reporters: one},
		"more reporters than reports":          {OK: 3, Reporters: 0b111},
		"more compared than seen":              {OK: 1, Reporters: one, Compared: 2},
		"more expected than compared":          {OK: 1, Reporters: one, Compared: 1, ExpectedMilliFailures: 1001},
		"failing is not a subset of reporters": {Failed: 1, Reporters: one, Failing: one << 1},
		"refused is not a subset of reporters": {Failed: 1, Reporters: one, Refused: one << 1},
		"failing without failures":             {OK: 1, Reporters: one, Failing: one},
		"overflow":                             {OK: 1<<32 - 1, Failed: 2, Reporters: one},
	} {
		for _, row := range []outcome.Row{{Healthy: x}, {Failing: &outcome.FailingCallers{{{Outcomes: x}}, {{Outcomes: x}}}}} {
			wantDiscarded(t, name, 2, row)
		}
	}
	wantDiscarded(t, "impossible report count", 1<<32-1, outcome.Row{Healthy: outcome.Outcomes{OK: 1<<32 - 1, Failed: 7, Reporters: one}})
	x := outcome.Breakdown{{Outcomes: outcome.Outcomes{OK: 2, Failed: 1, Reporters: one}}}
	for name, zones := range map[string]outcome.Breakdown{
		"fewer by zone":   {{Outcomes: outcome.Outcomes{OK: 1, Failed: 1, Reporters: one}}},
		"more by zone":    {x[0], x[0]},
		"other reporters": {{Outcomes: outcome.Outcomes{OK: 2, Failed: 1, Reporters: one << 1}}},
		"no zones":        nil,
	} {
		wantDiscarded(t, name, 2, outcome.Row{Failing: &outcome.FailingCallers{zones, x}})
	}
}

func wantDiscarded(t *testing.T, name string, reports uint32, row outcome.Row) {
	t.Helper()
	in := newIngest(1)
	row.Instance = outcome.KeyOf("i1")
	in.add("s", &outcome.ServiceReport{Reports: reports, Rows: []outcome.Row{row}})
	if rows, discarded := in.EndTick().Instances, in.counters.Discarded.Counts(); len(rows) > 0 || discarded[outcome.OutOfRange] != 1 {
		t.Errorf("%s: %+v is sealed, discarded %v", name, rows, discarded)
	}
}
