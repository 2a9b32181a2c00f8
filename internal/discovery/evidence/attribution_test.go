package evidence

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// reportFromZones simulates n ticks in which one caller per zone calls every instance. All requests from zone
// bad fail.
func reportFromZones(in *Collector, instances uint32, from, n int, bad string, names ...string) (ticks []Tick) {
	reporters := map[string]*ClientStream{}
	for i := range n {
		for _, zone := range names {
			if reporters[zone] == nil {
				reporters[zone] = NewClientStream(zone)
			}
			b := Batch{Sequence: uint64(from + i), Caller: outcome.Caller{Zone: zone}}
			for h := range instances {
				row := outcome.InstanceCounts{Instance: h + 1, OK: 3}
				if zone == bad {
					row = outcome.InstanceCounts{Instance: h + 1, Failed: 3}
				}
				b.Instances = append(b.Instances, row)
			}
			in.AddOutcomes(reporters[zone], b)
		}
		ticks = append(ticks, in.EndTick())
	}
	return ticks
}

func TestAttribution_ExcludesFailingCallerZone(t *testing.T) {
	in := newIngest(5)
	reportFromZones(in, 5, 1, 10, "", "a", "b", "c")
	for _, tick := range reportFromZones(in, 5, 11, 3, "b", "a", "b", "c") {
		for h := range uint32(5) {
			e, _ := tick.row(h + 1)
			if d := cmp.Diff(&eligibility.CallerFault{Caller: "b", Results: 3, Failed: 3}, e.CallerFault); d != "" {
				t.Errorf("tick %d: %s", tick.Number, d)
			}
			for _, o := range e.Outcomes {
				if o.Failed != 0 || o.ExpectedMilliFailures != 0 || o.Failing != 0 || o.Compared != o.OK {
					t.Errorf("tick %d: outcomes = %+v, want only successes", tick.Number, o)
				}
			}
		}
	}
	if d := cmp.Diff([]FaultyCaller{{Service: "s", Caller: "b", Since: 11}}, in.FaultyCallers()); d != "" {
		t.Error(d)
	}
}

func TestAttribution_BoundsLabelCardinality(t *testing.T) {
	in := newIngest(2)
	r := NewClientStream("another")
	for i := range 4 * outcome.MaxBatches {
		for k := range 1000 {
			in.AddOutcomes(NewClientStream("liar"), Batch{Sequence: 1, Caller: outcome.Caller{Zone: fmt.Sprint("zone", i, k), Revision: fmt.Sprint("revision", k)}, Instances: []outcome.InstanceCounts{{Instance: 1, OK: 1, Failed: 1, Refused: 0}, {Instance: 2, OK: 1, Failed: 1, Refused: 0}}})
		}
		for h := range uint32(2) {
			o := in.instances.Get(h + 1)
			for k := range outcome.NumDimensions {
				if n := len(o.breakdown[k]); n != outcome.MaxLabels+1 {
					t.Fatalf("instance has %d parts, want MaxLabels+1", n)
				}
			}
		}
		in.EndTick()
		for k := range outcome.NumDimensions {
			if n := len(in.services["s"].groups[k]); n > outcome.MaxLabels {
				t.Fatalf("service has %d caller groups, want at most MaxLabels", n)
			}
		}
	}
	if n := in.Counters().LabelOverflows; n < 10_000 {
		t.Errorf("LabelOverflows = %d, want at least 10000", n)
	}
	for i, name := range []string{strings.Repeat("x", outcome.MaxLabelLength+1), "a\nb", "\xff"} {
		in.AddOutcomes(r, Batch{Sequence: uint64(i + 1), Caller: outcome.Caller{Zone: name}, Instances: []outcome.InstanceCounts{{Instance: 1, OK: 1, Failed: 0, Refused: 0}}})
	}
	if n := in.Counters().Discarded[outcome.Misnamed]; n != 3 {
		t.Errorf("%d invalid labels counted, want 3", n)
	}
	if n := outcome.Total(in.instances.Get(1).outcomes, &in.instances.Get(1).breakdown).OK; n != 3 {
		t.Errorf("%d results with invalid labels counted, want 3", n)
	}
}

func TestSegment_RoundTripsCallerFaults(t *testing.T) {
	in := newIngest(3)
	ticks := reportFromZones(in, 3, 1, 10, "", "a", "b", "c")
	checkRoundTrip(t, ticks)
	checkRoundTrip(t, append(ticks, reportFromZones(in, 3, 11, 3, "b", "a", "b", "c")...))
}

func TestSegment_RoundTripsUnansweredRequests(t *testing.T) {
	in := newIngest(2)
	r := NewClientStream("gateway/g1")
	var ticks []Tick
	for n := range uint64(12) {
		in.AddOutcomes(r, Batch{Sequence: n + 1, Instances: []outcome.InstanceCounts{{Instance: 1, OK: 2, Failed: 3, Unanswered: 2}, {Instance: 2, OK: 9}}})
		ticks = append(ticks, in.EndTick())
	}
	if o := ticks[0].Instances[0].Outcomes[0]; o.Failed != 3 || o.Unanswered != 2 {
		t.Fatalf("outcomes = %+v, want 3 failed and 2 unanswered", o)
	}
	checkRoundTrip(t, ticks)
}

func TestAddMerged_DiscardsInconsistentPartition(t *testing.T) {
	one := outcome.ClientSet(0).With(1)
	x := outcome.Outcomes{OK: 2, Failed: 1, Reporters: one}
	part := func(caller int, o outcome.Outcomes) outcome.Subtotal {
		return outcome.Subtotal{LabelIndex: caller, Outcomes: o}
	}
	cases := map[string][]outcome.Subtotal{
		"less":            {part(1, outcome.Outcomes{OK: 1, Failed: 1, Reporters: one})},
		"more":            {part(1, x), part(2, x)},
		"overflow":        {part(1, outcome.Outcomes{OK: 1<<32 - 1, Failed: 1, Reporters: one}), part(2, outcome.Outcomes{OK: 3, Reporters: one})},
		"other reporters": {part(1, outcome.Outcomes{OK: 2, Failed: 1, Reporters: one << 1})},
		"too many":        append(make([]outcome.Subtotal, outcome.MaxLabels+1), part(1, x)),
		"no zone parts":   nil,
	}
	for name, parts := range cases {
		in := newIngest(1)
		partition := outcome.Partition{Zones: parts, Revisions: []outcome.Subtotal{part(1, x)}}
		in.AddMerged(&RelayDeduplicator{}, MergedBatch{Sequence: 1, Reports: 2, Labels: []string{"a", "b"}, Instances: []MergedOutcomes{{Instance: 1, Outcomes: x, Partition: partition}}})
		if rows := in.EndTick().Instances; len(rows) > 0 || in.Counters().Discarded[outcome.OutOfRange] != 1 {
			t.Errorf("%s: %+v is sealed, discarded %v", name, rows, in.Counters().Discarded)
		}
	}
	in := newIngest(1) // an invalid label and an out-of-range label index
	in.AddMerged(&RelayDeduplicator{}, MergedBatch{Sequence: 1, Reports: 2, Labels: []string{"a\x00"}, Instances: []MergedOutcomes{{Instance: 1, Outcomes: x, Partition: outcome.Partition{Zones: []outcome.Subtotal{part(1, x)}, Revisions: []outcome.Subtotal{part(77, x)}}}}})
	if e, ok := in.EndTick().row(1); !ok || e.Outcomes[0].Failed != 1 || in.Counters().Discarded[outcome.Misnamed] != 1 {
		t.Errorf("sealed %+v, discarded %v, want one failure and one invalid label", e, in.Counters().Discarded)
	}
}

// FuzzCallers checks that, for any caller labels, partitions are bounded and sum to the total, and
// caller faults do not exceed the reported failures.
func FuzzCallers(f *testing.F) {
	f.Add([]byte("aaaabbbbccccddddaaaabbbbccccdddd"), "zone")
	f.Add([]byte("\x00\x01\x02\x03\x10\x11\x12\x13"), strings.Repeat("é", 70))
	f.Fuzz(func(t *testing.T, text []byte, stem string) {
		in := newIngest(4)
		for number := uint64(1); len(text) >= 4; text, number = text[4:], number+1 {
			c := outcome.Caller{Zone: fmt.Sprint(stem, text[0]%16), Revision: stem + string(text[:1])}
			in.AddOutcomes(NewClientStream(string(text[1:2])), Batch{Sequence: number, Caller: c, Instances: []outcome.InstanceCounts{
				{Instance: uint32(text[2]%4) + 1, OK: uint32(text[3] & 7), Failed: uint32(text[3] >> 3), Refused: 0}, {Instance: uint32(text[3]%4) + 1, OK: 0, Failed: uint32(text[1] & 7), Refused: 0},
			}})
			sums := map[uint32]outcome.Outcomes{}
			for h := uint32(1); in.instances.Get(h) != nil; h++ {
				o := in.instances.Get(h)
				sums[h] = outcome.Total(o.outcomes, &o.breakdown)
				byRevisions := outcome.Total(o.outcomes, &[outcome.NumDimensions]outcome.Breakdown{o.breakdown[outcome.ByRevision]})
				if !cmp.Equal(sums[h], byRevisions) || len(o.breakdown[outcome.ByZone]) > outcome.MaxLabels+1 || len(o.breakdown[outcome.ByRevision]) > outcome.MaxLabels+1 {
					t.Fatalf("%d zones sum to %+v, %d revisions to %+v", len(o.breakdown[outcome.ByZone]), sums[h], len(o.breakdown[outcome.ByRevision]), byRevisions)
				}
			}
			if text[0]%4 != 0 {
				continue
			}
			for _, row := range in.EndTick().Instances {
				if c := row.CallerFault; c != nil {
					if c.Failed == 0 || c.Results < c.Failed || c.Failed > sums[row.Instance].Failed || c.Caller == "" {
						t.Fatalf("outcomes %+v have an inconsistent caller fault %+v", sums[row.Instance], c)
					}
				}
			}
		}
	})
}
