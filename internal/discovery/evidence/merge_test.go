package evidence

import (
	"fmt"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/model/outcome"
)

// services knows n instances of each service; those of "silent" declare no
// outcomes.
func services(n int, names ...string) (in *Ingest, handles map[string]uint32, of map[string]string) {
	in, handles, of = New(0, 5), map[string]uint32{}, map[string]string{}
	h := uint32(0)
	for _, s := range names {
		for i := range n {
			h++
			id := fmt.Sprint(s, i)
			handles[id], of[id] = h, s
			in.SetInstance(Instance{Handle: h, ID: id, Service: s, Profile: eligibility.Profile{Outcomes: s != "silent"}})
		}
	}
	return in, handles, of
}

// merger of a relay that knows what of says.
func merger(of map[string]string) *outcome.Merger {
	return outcome.NewMerger(func(id string) (string, bool) { s, ok := of[id]; return s, ok })
}

// forward hands a relay's second to control.
func forward(in *Ingest, r *Relay, m *outcome.Merger, number uint64, handles map[string]uint32) {
	second := m.Seal()
	b := MergedBatch{Number: number, Reports: uint32(second.Reports), Callers: second.Callers, Groups: second.Groups}
	for _, x := range second.Rows {
		b.Rows = append(b.Rows, MergedRow{handles[x.Instance], x.Outcomes, x.Partition, x.Stats})
	}
	in.AddMerged(r, b)
}

func TestWhatRelaysMergeIsSealedAsIfTheirReportersHadToldItThemselves(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		direct, handles, of := services(4, "a", "b", "silent")
		merged, _, _ := services(4, "a", "b", "silent")
		ids := []string{"unknown"}
		for id := range of {
			ids = append(ids, id)
		}
		reporters := rapid.IntRange(1, 8).Draw(t, "reporters")
		relays := rapid.IntRange(1, 3).Draw(t, "relays")
		told, tellers := map[int]*Reporter{}, map[int]*outcome.Stream{}
		var mergers []*outcome.Merger
		var streams []*Relay
		for range relays {
			mergers, streams = append(mergers, merger(of)), append(streams, &Relay{})
		}
		zones, revisions := []string{""}, []string{""}
		for i := range rapid.SampledFrom([]int{1, 3, 20}).Draw(t, "names") { // also more than are told apart
			zones, revisions = append(zones, fmt.Sprint("zone-", i)), append(revisions, fmt.Sprint("shop-0000", i))
		}
		count := rapid.SampledFrom([]uint32{0, 0, 1, 3, 19, 20, 21, 400, outcome.MaxCount, outcome.MaxCount + 1})
		for second := range uint64(rapid.IntRange(1, 12).Draw(t, "seconds")) {
			for who := range reporters {
				if told[who] == nil {
					name := fmt.Sprint("gateway/", who)
					told[who], tellers[who] = NewReporter(name), outcome.NewStream(name)
				}
				from := outcome.Caller{Zone: rapid.SampledFrom(zones).Draw(t, "zone"), Revision: rapid.SampledFrom(revisions).Draw(t, "revision")}
				tellers[who].SetCaller(from)
				b, seen := Batch{Number: second + 1, Caller: from}, []outcome.Observation(nil)
				for range rapid.IntRange(0, 8).Draw(t, "rows") {
					s := outcome.Observation{Instance: rapid.SampledFrom(ids).Draw(t, "id"), OK: count.Draw(t, "ok"), Failed: count.Draw(t, "failed"), Refused: rapid.Uint32Range(0, 2).Draw(t, "refused")}
					s.Timing = &outcome.Timing{
						BusyMicros: rapid.Uint64().Draw(t, "busy"),
						Latency:    rapid.SliceOfN(rapid.Uint64(), 0, 3).Draw(t, "latency"),
					}
					seen = append(seen, s)
					b.Rows = append(b.Rows, outcome.Row{Instance: handles[s.Instance], OK: s.OK, Failed: s.Failed, Refused: s.Refused, Timing: s.Timing})
				}
				direct.AddOutcomes(told[who], b)
				mergers[who%relays].Add(tellers[who], b.Number, seen)
			}
			for i, m := range mergers {
				forward(merged, streams[i], m, second+1, handles)
			}
			if diff := cmp.Diff(direct.Seal(), merged.Seal()); diff != "" {
				t.Fatalf("second %d (-from the reporters, +from relays):\n%s", second, diff)
			}
		}
	})
}

func TestAtARelayAReportersVolumeBuysNoWeight(t *testing.T) {
	in, handles, of := services(2, "a")
	m := merger(of)
	loud := outcome.NewStream("loud")
	same := make([]outcome.Observation, 500) // the same row again and again
	for i := range same {
		same[i] = outcome.Observation{Instance: "a0", Failed: 10_000}
	}
	for n := range uint64(100) { // and batch after batch
		m.Add(loud, n+1, same)
	}
	for i := range 5 {
		m.Add(outcome.NewStream(fmt.Sprint("quiet", i)), 1, []outcome.Observation{{Instance: "a0", OK: 4}, {Instance: "a1", OK: 4}})
	}
	forward(in, &Relay{}, m, 1, handles)
	e, _ := in.Seal().row(handles["a0"])
	if o := e.Outcomes[0]; o.Failed > outcome.MaxBatches*outcome.Cap || o.OK != 20 || o.Reporters.Count() != 6 || o.Failing.Count() != 1 {
		t.Errorf("%d failed, %d ok, %d reporters, %d hurt", o.Failed, o.OK, o.Reporters.Count(), o.Failing.Count())
	}
	if m.Discarded()[outcome.TooMany] < 99*500 {
		t.Errorf("discarded: %v", m.Discarded())
	}
}

func TestManyRowsOrBatchesOfOneSecondBuyNoWeight(t *testing.T) {
	in := fleet(2)
	loud := NewReporter("loud")
	same := make([]outcome.Row, 500)
	for i := range same {
		same[i] = outcome.Row{Instance: 1, Failed: 10_000}
	}
	for n := range uint64(100) {
		in.AddOutcomes(loud, Batch{Number: n + 1, Rows: same})
	}
	e, _ := in.Seal().row(1)
	if o := e.Outcomes[0]; o.Failed > outcome.MaxBatches*outcome.Cap {
		t.Errorf("%d failures of one reporter count in a second", o.Failed)
	}
	in.AddOutcomes(loud, Batch{Number: 101, Rows: same})
	if e, _ := in.Seal().row(1); e.Outcomes[0].Failed != outcome.Cap {
		t.Errorf("in the next second %d count", e.Outcomes[0].Failed)
	}
}

func TestWhatARelaysReportersCannotHaveSaidIsDiscarded(t *testing.T) {
	one := outcome.Sketch(0).With(1)
	for name, x := range map[string]outcome.Outcomes{
		"more than so many count":               {OK: 2*outcome.Cap + 1, Reporters: one},
		"by nobody":                             {OK: 1},
		"somebody saw nothing":                  {Reporters: one},
		"more reporters than reports":           {OK: 3, Reporters: 0b111},
		"more compared than seen":               {OK: 1, Reporters: one, Compared: 2},
		"more expected than compared":           {OK: 1, Reporters: one, Compared: 1, Expected: 1001},
		"hurt without reporting":                {Failed: 1, Reporters: one, Failing: one << 1},
		"refused without reporting":             {Failed: 1, Reporters: one, Refused: one << 1},
		"hurt without a failure":                {OK: 1, Reporters: one, Failing: one},
		"sums that would wrap around to little": {OK: 1<<32 - 1, Failed: 2, Reporters: one},
	} {
		in := fleet(1)
		in.AddMerged(&Relay{}, MergedBatch{Number: 1, Reports: 2, Rows: []MergedRow{{Instance: 1, Outcomes: x}}})
		if rows := in.Seal().Rows; len(rows) > 0 || in.Discarded()[outcome.OutOfRange] != 1 {
			t.Errorf("%s: %+v is sealed, discarded %v", name, rows, in.Discarded())
		}
	}
	lying := fleet(1)
	lying.AddMerged(&Relay{}, MergedBatch{Number: 1, Reports: 1<<32 - 1, Rows: []MergedRow{{Instance: 1, Outcomes: outcome.Outcomes{OK: 1<<32 - 1, Failed: 7, Reporters: one}}}})
	if rows := lying.Seal().Rows; len(rows) > 0 || lying.Discarded()[outcome.OutOfRange] != 1 {
		t.Errorf("of more reporters than there can be: %+v is sealed, discarded %v", rows, lying.Discarded())
	}
	in, r := fleet(1), &Relay{}
	good := []MergedRow{{Instance: 1, Outcomes: outcome.Outcomes{Failed: 1, Reporters: one, Failing: one}}, {Instance: 9, Outcomes: outcome.Outcomes{OK: 1, Reporters: one}}}
	in.AddMerged(r, MergedBatch{Number: 7, Reports: 1, Rows: good})
	in.AddMerged(r, MergedBatch{Number: 7, Reports: 1, Rows: good})
	in.AddMerged(r, MergedBatch{Number: 8, Reports: 1, Rows: make([]MergedRow, outcome.MaxMergedRows+1)})
	if d := in.Discarded(); d[outcome.UnknownInstance] != 1 || d[outcome.Repeated] != 2 || d[outcome.TooLarge] != outcome.MaxMergedRows+1 {
		t.Errorf("discarded: %v", d)
	}
	if e, ok := in.Seal().row(1); !ok || e.Outcomes[0].Failed != 1 {
		t.Errorf("sealed: %+v", e)
	}
}

func TestWhatIsChargedToCallersIsTheSameThroughRelays(t *testing.T) {
	direct, handles, of := services(3, "a")
	merged, _, _ := services(3, "a")
	mergers, streams := []*outcome.Merger{merger(of), merger(of)}, []*Relay{{}, {}}
	charged := 0
	told, tellers := map[string]*Reporter{}, map[string]*outcome.Stream{}
	for second := uint64(1); second <= 12; second++ {
		for i := range 12 {
			who := fmt.Sprint("caller/", i)
			if told[who] == nil {
				told[who], tellers[who] = NewReporter(who), outcome.NewStream(who)
			}
			from := outcome.Caller{Zone: fmt.Sprint("zone-", i%3), Revision: fmt.Sprint("shop-0000", i%2)}
			b, seen := Batch{Number: second, Caller: from}, []outcome.Observation(nil)
			for id := range of {
				s := outcome.Observation{Instance: id, OK: 2}
				if second > 6 && from.Zone == "zone-1" {
					s = outcome.Observation{Instance: id, Failed: 2, Refused: 1}
				}
				seen = append(seen, s)
				b.Rows = append(b.Rows, outcome.Row{Instance: handles[id], OK: s.OK, Failed: s.Failed, Refused: s.Refused})
			}
			tellers[who].SetCaller(from)
			direct.AddOutcomes(told[who], b)
			mergers[i%2].Add(tellers[who], second, seen)
		}
		for i, m := range mergers {
			forward(merged, streams[i], m, second, handles)
		}
		want := direct.Seal()
		if d := cmp.Diff(want, merged.Seal()); d != "" {
			t.Fatalf("second %d (-from the reporters, +from relays):\n%s", second, d)
		}
		for _, row := range want.Rows {
			if row.CallerFault != nil {
				charged++
			}
		}
	}
	if charged != 6*3 {
		t.Errorf("%d rows have something charged to callers, want those of 3 instances in 6 seconds", charged)
	}
}
