package evidence

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome/outcometest"
)

// reportFromZones simulates n ticks in which one caller per zone calls every instance. All requests from zone
// bad fail.
func reportFromZones(in *testCollector, instances uint32, from, n int, bad string, names ...string) (ticks []Tick) {
	reporters := map[string]*outcome.Stream{}
	for i := range n {
		for _, zone := range names {
			if reporters[zone] == nil {
				reporters[zone] = outcometest.NewStream(zone)
			}
			b := outcometest.Batch{Sequence: uint64(from + i), Caller: outcome.Caller{Zone: zone}}
			for h := range instances {
				row := outcometest.Counts{Instance: h + 1, OK: 3}
				if zone == bad {
					row = outcometest.Counts{Instance: h + 1, Failed: 3}
				}
				b.Instances = append(b.Instances, row)
			}
			in.relay.Add(reporters[zone], b)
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
	r := outcometest.NewStream("another")
	for i := range 4 * outcome.MaxBatches {
		for k := range 1000 {
			in.relay.Add(outcometest.NewStream("liar"), outcometest.Batch{Sequence: 1, Caller: outcome.Caller{Zone: fmt.Sprint("zone", i, k), Revision: fmt.Sprint("revision", k)}, Instances: []outcometest.Counts{{Instance: 1, OK: 1, Failed: 1, Refused: 0}, {Instance: 2, OK: 1, Failed: 1, Refused: 0}}})
		}
		in.relay.Flush()
		for h := range uint32(2) {
			o := in.instances[h+1]
			for k := range outcome.NumDimensions {
				if n := len(o.current.failing[k]); n != outcome.MaxLabels+1 {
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
	for i, name := range []string{strings.Repeat("x", outcome.MaxLabelLength+1), "a\nb", "\xff"} {
		in.relay.Add(r, outcometest.Batch{Sequence: uint64(i + 1), Caller: outcome.Caller{Zone: name}, Instances: []outcometest.Counts{{Instance: 1, OK: 1, Failed: 0, Refused: 0}}})
	}
	if n := in.counters.Discarded.Counts()[outcome.Misnamed]; n != 3 {
		t.Errorf("%d invalid labels counted, want 3", n)
	}
	in.relay.Flush()
	if n := in.instances[1].current.total().OK; n != 3 {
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
	r := outcometest.NewStream("gateway/g1")
	var ticks []Tick
	for n := range uint64(12) {
		in.relay.Add(r, outcometest.Batch{Sequence: n + 1, Instances: []outcometest.Counts{{Instance: 1, OK: 2, Failed: 3, Unanswered: 2}, {Instance: 2, OK: 9}}})
		ticks = append(ticks, in.EndTick())
	}
	if o := ticks[0].Instances[0].Outcomes[0]; o.Failed != 3 || o.Unanswered != 2 {
		t.Fatalf("outcomes = %+v, want 3 failed and 2 unanswered", o)
	}
	checkRoundTrip(t, ticks)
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
			in.relay.Add(outcometest.NewStream(fmt.Sprint(text[1])), outcometest.Batch{Sequence: number, Caller: c, Instances: []outcometest.Counts{
				{Instance: uint32(text[2]%4) + 1, OK: uint32(text[3] & 7), Failed: uint32(text[3] >> 3), Refused: 0}, {Instance: uint32(text[3]%4) + 1, OK: 0, Failed: uint32(text[1] & 7), Refused: 0},
			}})
			sums := map[uint32]outcome.Outcomes{}
			in.relay.Flush()
			for _, o := range in.services["s"].called {
				x := o.current
				sums[o.numericID] = x.total()
				byRevisions := (&outcome.FailingCallers{x.failing[outcome.ByRevision]}).Plus(x.Outcomes)
				if !cmp.Equal(x.total(), byRevisions) || max(len(x.failing[outcome.ByZone]), len(x.failing[outcome.ByRevision])) > outcome.MaxLabels+1 {
					t.Fatalf("zones sum to %+v, revisions to %+v: %+v", x.total(), byRevisions, x.failing)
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
