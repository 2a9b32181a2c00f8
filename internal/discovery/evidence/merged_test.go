package evidence

import (
	"fmt"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// newIngestWithServices registers n instances of each service. The profile of "undeclared" excludes outcomes.
func newIngestWithServices(n int, names ...string) (in *Collector, handles map[string]uint32, serviceOf map[string]string) {
	in, handles, serviceOf = New(0, 5), map[string]uint32{}, map[string]string{}
	h := uint32(0)
	for _, s := range names {
		for i := range n {
			h++
			id := fmt.Sprint(s, i)
			handles[id], serviceOf[id] = h, s
			in.SetInstance(Instance{NumericID: h, ID: id, Service: s, Profile: eligibility.SignalSet{Outcomes: s != "undeclared"}})
		}
	}
	return in, handles, serviceOf
}

func newMerger(serviceOf map[string]string) *outcome.Merger {
	return outcome.NewMerger(func(id string) (string, bool) { s, ok := serviceOf[id]; return s, ok })
}

// forward seals m and submits the result to in, as a relay does.
func forward(in *Collector, r *RelayDeduplicator, m *outcome.Merger, number uint64, handles map[string]uint32) {
	second := m.Flush()
	b := MergedBatch{Sequence: number, Reports: uint32(second.Reports), Labels: second.Labels, Subtotals: second.ServiceSubtotals}
	for _, x := range second.Instances {
		b.Instances = append(b.Instances, MergedOutcomes{handles[x.Instance], x.Outcomes, x.Partition, x.Stats, x.Samples})
	}
	in.AddMerged(r, b)
}

func TestAddMerged_EqualsDirectReports(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		direct, handles, serviceOf := newIngestWithServices(4, "a", "b", "undeclared")
		merged, _, _ := newIngestWithServices(4, "a", "b", "undeclared")
		ids := []string{"unknown"}
		for id := range serviceOf {
			ids = append(ids, id)
		}
		reporters := rapid.IntRange(1, 8).Draw(t, "reporters")
		relays := rapid.IntRange(1, 3).Draw(t, "relays")
		directReporters, relayedReporters := map[int]*ClientStream{}, map[int]*outcome.Stream{}
		var mergers []*outcome.Merger
		var streams []*RelayDeduplicator
		for range relays {
			mergers, streams = append(mergers, newMerger(serviceOf)), append(streams, &RelayDeduplicator{})
		}
		zones, revisions := []string{""}, []string{""}
		for i := range rapid.SampledFrom([]int{1, 3, 20}).Draw(t, "names") { // 20 exceeds MaxLabels
			zones, revisions = append(zones, fmt.Sprint("zone-", i)), append(revisions, fmt.Sprint("shop-0000", i))
		}
		count := rapid.SampledFrom([]uint32{0, 0, 1, 3, 19, 20, 21, 400, outcome.MaxCount, outcome.MaxCount + 1})
		for second := range uint64(rapid.IntRange(1, 12).Draw(t, "seconds")) {
			for caller := range reporters {
				if directReporters[caller] == nil {
					name := fmt.Sprint("gateway/", caller)
					directReporters[caller], relayedReporters[caller] = NewClientStream(name), outcome.NewStream(name)
				}
				from := outcome.Caller{Zone: rapid.SampledFrom(zones).Draw(t, "zone"), Revision: rapid.SampledFrom(revisions).Draw(t, "revision")}
				relayedReporters[caller].SetCaller(from)
				b, seen := Batch{Sequence: second + 1, Caller: from}, []outcome.Observation(nil)
				for range rapid.IntRange(0, 8).Draw(t, "rows") {
					s := outcome.Observation{Instance: rapid.SampledFrom(ids).Draw(t, "id"), OK: count.Draw(t, "ok"), Failed: count.Draw(t, "failed"), Refused: rapid.Uint32Range(0, 2).Draw(t, "refused")}
					s.Unanswered = min(count.Draw(t, "unanswered"), s.Failed+1)
					s.Timing = &outcome.Timing{
						BusyMicros: rapid.Uint64().Draw(t, "busy"),
						Latency:    rapid.SliceOfN(rapid.Uint64(), 0, 3).Draw(t, "latency"),
					}
					seen = append(seen, s)
					b.Instances = append(b.Instances, outcome.InstanceCounts{Instance: handles[s.Instance], OK: s.OK, Failed: s.Failed, Refused: s.Refused, Unanswered: s.Unanswered, Timing: s.Timing})
				}
				direct.AddOutcomes(directReporters[caller], b)
				mergers[caller%relays].Add(relayedReporters[caller], b.Sequence, seen)
			}
			for i, m := range mergers {
				forward(merged, streams[i], m, second+1, handles)
			}
			if diff := cmp.Diff(direct.EndTick(), merged.EndTick()); diff != "" {
				t.Fatalf("second %d (-direct +relayed):\n%s", second, diff)
			}
		}
	})
}

func TestAddMerged_CapsReporterVolume(t *testing.T) {
	in, handles, serviceOf := newIngestWithServices(2, "a")
	m := newMerger(serviceOf)
	flooder := outcome.NewStream("loud")
	same := make([]outcome.Observation, 500)
	for i := range same {
		same[i] = outcome.Observation{Instance: "a0", Failed: 10_000}
	}
	for n := range uint64(100) {
		m.Add(flooder, n+1, same)
	}
	for i := range 5 {
		m.Add(outcome.NewStream(fmt.Sprint("quiet", i)), 1, []outcome.Observation{{Instance: "a0", OK: 4}, {Instance: "a1", OK: 4}})
	}
	forward(in, &RelayDeduplicator{}, m, 1, handles)
	e, _ := in.EndTick().row(handles["a0"])
	if o := e.Outcomes[0]; o.Failed > outcome.MaxBatches*outcome.MaxResultsPerClient || o.OK != 20 || o.Reporters.Count() != 6 || o.Failing.Count() != 1 {
		t.Errorf("%d failed, %d ok, %d reporters, %d failing; want capped, 20, 6, 1", o.Failed, o.OK, o.Reporters.Count(), o.Failing.Count())
	}
	if m.Discarded()[outcome.TooMany] < 99*500 {
		t.Errorf("discarded: %v", m.Discarded())
	}
}

func TestAddOutcomes_CapsRepeatedRowsAndBatches(t *testing.T) {
	in := newIngest(2)
	flooder := NewClientStream("loud")
	same := make([]outcome.InstanceCounts, 500)
	for i := range same {
		same[i] = outcome.InstanceCounts{Instance: 1, Failed: 10_000}
	}
	for n := range uint64(100) {
		in.AddOutcomes(flooder, Batch{Sequence: n + 1, Instances: same})
	}
	e, _ := in.EndTick().row(1)
	if o := e.Outcomes[0]; o.Failed > outcome.MaxBatches*outcome.MaxResultsPerClient {
		t.Errorf("%d failures counted, which exceeds the cap", o.Failed)
	}
	in.AddOutcomes(flooder, Batch{Sequence: 101, Instances: same})
	if e, _ := in.EndTick().row(1); e.Outcomes[0].Failed != outcome.MaxResultsPerClient {
		t.Errorf("%d failures counted in the next tick, want the per-reporter limit", e.Outcomes[0].Failed)
	}
}

func TestAddMerged_DiscardsInconsistentRows(t *testing.T) {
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
		in := newIngest(1)
		in.AddMerged(&RelayDeduplicator{}, MergedBatch{Sequence: 1, Reports: 2, Instances: []MergedOutcomes{{Instance: 1, Outcomes: x}}})
		if rows := in.EndTick().Instances; len(rows) > 0 || in.Counters().Discarded[outcome.OutOfRange] != 1 {
			t.Errorf("%s: %+v is sealed, discarded %v", name, rows, in.Counters().Discarded)
		}
	}
	lying := newIngest(1)
	lying.AddMerged(&RelayDeduplicator{}, MergedBatch{Sequence: 1, Reports: 1<<32 - 1, Instances: []MergedOutcomes{{Instance: 1, Outcomes: outcome.Outcomes{OK: 1<<32 - 1, Failed: 7, Reporters: one}}}})
	if rows := lying.EndTick().Instances; len(rows) > 0 || lying.Counters().Discarded[outcome.OutOfRange] != 1 {
		t.Errorf("impossible report count: sealed %+v, discarded %v", rows, lying.Counters().Discarded)
	}
	in, r := newIngest(1), &RelayDeduplicator{}
	good := []MergedOutcomes{{Instance: 1, Outcomes: outcome.Outcomes{Failed: 1, Reporters: one, Failing: one}}, {Instance: 9, Outcomes: outcome.Outcomes{OK: 1, Reporters: one}}}
	in.AddMerged(r, MergedBatch{Sequence: 7, Reports: 1, Instances: good})
	in.AddMerged(r, MergedBatch{Sequence: 7, Reports: 1, Instances: good})
	in.AddMerged(r, MergedBatch{Sequence: 8, Reports: 1, Instances: make([]MergedOutcomes, outcome.MaxRelayBatchInstances+1)})
	if d := in.Counters().Discarded; d[outcome.UnknownInstance] != 1 || d[outcome.Repeated] != 2 || d[outcome.TooLarge] != outcome.MaxRelayBatchInstances+1 {
		t.Errorf("discarded: %v", d)
	}
	if e, ok := in.EndTick().row(1); !ok || e.Outcomes[0].Failed != 1 {
		t.Errorf("sealed: %+v", e)
	}
}

func TestAddMerged_PreservesAttribution(t *testing.T) {
	direct, handles, serviceOf := newIngestWithServices(3, "a")
	merged, _, _ := newIngestWithServices(3, "a")
	mergers, streams := []*outcome.Merger{newMerger(serviceOf), newMerger(serviceOf)}, []*RelayDeduplicator{{}, {}}
	attributed := 0
	directReporters, relayedReporters := map[string]*ClientStream{}, map[string]*outcome.Stream{}
	for second := uint64(1); second <= 12; second++ {
		for i := range 12 {
			caller := fmt.Sprint("caller/", i)
			if directReporters[caller] == nil {
				directReporters[caller], relayedReporters[caller] = NewClientStream(caller), outcome.NewStream(caller)
			}
			from := outcome.Caller{Zone: fmt.Sprint("zone-", i%3), Revision: fmt.Sprint("shop-0000", i%2)}
			b, seen := Batch{Sequence: second, Caller: from}, []outcome.Observation(nil)
			for id := range serviceOf {
				s := outcome.Observation{Instance: id, OK: 2}
				if second > 6 && from.Zone == "zone-1" {
					s = outcome.Observation{Instance: id, Failed: 2, Refused: 1}
				}
				seen = append(seen, s)
				b.Instances = append(b.Instances, outcome.InstanceCounts{Instance: handles[id], OK: s.OK, Failed: s.Failed, Refused: s.Refused})
			}
			relayedReporters[caller].SetCaller(from)
			direct.AddOutcomes(directReporters[caller], b)
			mergers[i%2].Add(relayedReporters[caller], second, seen)
		}
		for i, m := range mergers {
			forward(merged, streams[i], m, second, handles)
		}
		want := direct.EndTick()
		if d := cmp.Diff(want, merged.EndTick()); d != "" {
			t.Fatalf("second %d (-direct +relayed):\n%s", second, d)
		}
		for _, row := range want.Instances {
			if row.CallerFault != nil {
				attributed++
			}
		}
	}
	if attributed != 6*3 {
		t.Errorf("%d rows have a caller fault, want 18", attributed)
	}
}
