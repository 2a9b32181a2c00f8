package evidence

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// newIngest registers n instances of one service, assigned to probers 1 and 2.
func newIngest(n int) *Collector {
	in := New(0, 5)
	for h := range uint32(n) {
		in.SetInstance(Instance{NumericID: h + 1, ID: fmt.Sprintf("i%d", h+1), Service: "s", Profile: eligibility.SignalSet{Probe: true, Self: true, Outcomes: true}, Probers: []uint32{1, 2}})
	}
	return in
}

// row returns the evidence for handle h.
func (t Tick) row(h uint32) (eligibility.Evidence, bool) {
	for _, r := range t.Instances {
		if r.Instance == h {
			return r.Evidence, true
		}
	}
	return eligibility.Evidence{}, false
}

func TestAddOutcomes_CapsReporterVolume(t *testing.T) {
	in := newIngest(2)
	flooder := NewClientStream("loud")
	in.AddOutcomes(flooder, Batch{Sequence: 1, Instances: []outcome.InstanceCounts{{Instance: 1, Failed: 10_000}, {Instance: 2, OK: 10}}})
	for i := range 5 {
		in.AddOutcomes(NewClientStream(fmt.Sprint("quiet", i)), Batch{Sequence: 1, Instances: []outcome.InstanceCounts{{Instance: 1, OK: 4}, {Instance: 2, OK: 4}}})
	}
	e, ok := in.EndTick().row(1)
	if !ok || len(e.Outcomes) != 1 {
		t.Fatalf("got %+v", e)
	}
	o := e.Outcomes[0]
	if o.Failed != outcome.MaxResultsPerClient || o.OK != 20 || o.Reporters.Count() != 6 || o.Failing.Count() != 1 {
		t.Errorf("%d failed, %d ok, %d reporters, %d failing; want %d, 20, 6, 1", o.Failed, o.OK, o.Reporters.Count(), o.Failing.Count(), outcome.MaxResultsPerClient)
	}
}

func TestAddOutcomes_UniformFailuresAreExpected(t *testing.T) {
	in := newIngest(3)
	in.AddOutcomes(NewClientStream("broken"), Batch{Sequence: 1, Instances: []outcome.InstanceCounts{{Instance: 1, Failed: 10}, {Instance: 2, Failed: 10}, {Instance: 3, Failed: 10}}})
	e, _ := in.EndTick().row(2)
	o := e.Outcomes[0]
	if o.ExpectedMilliFailures != uint64(o.Failed)*1000 || o.Failing.Count() != 0 {
		t.Errorf("Failed = %d, Expected = %d, %d failing reporters; want 10, 10000, 0", o.Failed, o.ExpectedMilliFailures, o.Failing.Count())
	}
}

func TestAddOutcomes_FallsBackToServiceBaseline(t *testing.T) {
	in := newIngest(3)
	in.AddOutcomes(NewClientStream("one call at a time"), Batch{Sequence: 1, Instances: []outcome.InstanceCounts{{Instance: 1, Failed: 10}}})
	in.AddOutcomes(NewClientStream("another"), Batch{Sequence: 1, Instances: []outcome.InstanceCounts{{Instance: 2, OK: 3, Failed: 1}}})
	e, _ := in.EndTick().row(1)
	if o := e.Outcomes[0]; o.Compared != 10 || o.ExpectedMilliFailures != 10*250 || o.Failing.Count() != 1 {
		t.Errorf("outcomes = %+v, want a 25%% baseline over 10 results", o)
	}
	in.AddOutcomes(NewClientStream("the only one"), Batch{Sequence: 1, Instances: []outcome.InstanceCounts{{Instance: 1, Failed: 1}}})
	e, _ = in.EndTick().row(1)
	if o := e.Outcomes[0]; o.Compared != 0 {
		t.Errorf("Compared = %d without peer traffic, want 0", o.Compared)
	}
}

func TestIngest_DiscardsAndCountsInvalidEvidence(t *testing.T) {
	in := newIngest(2)
	in.SetInstance(Instance{NumericID: 3, ID: "static", Service: "x", Profile: eligibility.SignalSet{Outcomes: true}, Probers: []uint32{1}})
	r := NewClientStream("r")
	in.AddOutcomes(r, Batch{Sequence: 5, Instances: []outcome.InstanceCounts{{Instance: 99, OK: 1}, {Instance: 1, OK: 1 << 31}, {Instance: 1, OK: 1, Refused: 4}}})
	in.AddOutcomes(r, Batch{Sequence: 5, Instances: []outcome.InstanceCounts{{Instance: 1, OK: 1}}})
	in.AddOutcomes(r, Batch{Sequence: 6, Instances: make([]outcome.InstanceCounts, outcome.MaxBatchInstances+1)})
	in.AddProbes(3, []ProbeResult{{Instance: 1}})
	in.AddProbes(1, []ProbeResult{{Instance: 3}, {Instance: 1, Result: 77}})
	in.AddSelfReport(1, 2, eligibility.SelfReport{})
	in.AddSelfReport(2, 2, eligibility.SelfReport{Dependencies: []eligibility.Permille{2000}})
	in.AddSelfReport(3, 3, eligibility.SelfReport{})
	want := map[outcome.DiscardReason]uint64{outcome.UnknownInstance: 1, outcome.OutOfRange: 4, outcome.Repeated: 1, outcome.TooLarge: outcome.MaxBatchInstances + 1, NotAssigned: 1, outcome.Undeclared: 2, IdentityMismatch: 1}
	if d := cmp.Diff(want, in.Counters().Discarded); d != "" {
		t.Errorf("discarded: %s", d)
	}
	if tick := in.EndTick(); len(tick.Instances) != 0 {
		t.Errorf("invalid evidence was sealed: %+v", tick)
	}
}

func TestUndeclared_ReportsRecentSignals(t *testing.T) {
	in := New(0, 5)
	for h, service := range []string{"s", "s", "x"} {
		in.SetInstance(Instance{NumericID: uint32(h + 1), Service: service, Profile: eligibility.SignalSet{Probe: true}})
	}
	in.AddOutcomes(NewClientStream("r"), Batch{Sequence: 1, Instances: []outcome.InstanceCounts{{Instance: 1, OK: 1}}})
	in.EndTick()
	in.AddSelfReport(2, 2, eligibility.SelfReport{Ready: true})
	if got := in.DisabledSignals("s", 5); got != (eligibility.SignalSet{Self: true, Outcomes: true}) {
		t.Errorf("Undeclared(s) = %v, want self-report and outcomes", got)
	}
	if got := in.DisabledSignals("x", 5); got != (eligibility.SignalSet{}) {
		t.Errorf("Undeclared(x) = %v, want none", got)
	}
	in.AddMerged(&RelayDeduplicator{}, MergedBatch{Sequence: 1, Reports: 1, Instances: []MergedOutcomes{{Instance: 3}}})
	if got := in.DisabledSignals("x", 5); got != (eligibility.SignalSet{Outcomes: true}) {
		t.Errorf("Undeclared(x) after a relayed report = %v, want outcomes", got)
	}
	for range 6 {
		in.EndTick()
	}
	if got := in.DisabledSignals("s", 5); got != (eligibility.SignalSet{}) {
		t.Errorf("Undeclared(s) after expiry = %v, want none", got)
	}
}

func TestAddProbes_AcceptsPreviousProber(t *testing.T) {
	in := newIngest(1)
	in.SetInstance(Instance{NumericID: 1, Service: "s", Profile: eligibility.SignalSet{Probe: true}, Probers: []uint32{2}, PreviousProbers: []uint32{1}})
	in.AddProbes(1, []ProbeResult{{Instance: 1, Result: eligibility.Failed}})
	if e, ok := in.EndTick().row(1); !ok || len(e.Probes) != 1 {
		t.Errorf("got %+v", e)
	}
}

func TestSeal_BatchesSuccessesButNotFailures(t *testing.T) {
	in := newIngest(1)
	r := NewClientStream("r")
	rows, results := 0, uint32(0)
	for i := range 40 {
		in.AddOutcomes(r, Batch{Sequence: uint64(i + 1), Instances: []outcome.InstanceCounts{{Instance: 1, OK: 10}}})
		if e, ok := in.EndTick().row(1); ok {
			rows++
			results += e.Outcomes[0].OK
		}
	}
	if rows != 4 || results != 390 && results != 400 {
		t.Errorf("%d rows with %d results, want 4 with 390 or 400", rows, results)
	}
	for i := range 3 {
		in.AddOutcomes(r, Batch{Sequence: uint64(i + 50), Instances: []outcome.InstanceCounts{{Instance: 1, OK: 9, Failed: 1}}})
		e, ok := in.EndTick().row(1)
		last := len(e.Outcomes) - 1
		if !ok || e.Outcomes[last].Failed != 1 || e.Outcomes[last].Span != 1 {
			t.Errorf("failure was not sealed in its own tick: %+v", e)
		}
	}
}

func TestSeal_MarksSuspectProberInSameTick(t *testing.T) {
	in := newIngest(10)
	probes := []ProbeResult{}
	for h := range uint32(10) {
		probes = append(probes, ProbeResult{Instance: h + 1, Result: eligibility.Refused})
	}
	in.AddProbes(1, probes)
	in.AddProbes(2, []ProbeResult{{Instance: 1}})
	for _, r := range in.EndTick().Instances {
		for _, p := range r.Probes {
			if p.Suspect != (p.Prober == 1) {
				t.Errorf("instance %d: %+v", r.Instance, p)
			}
		}
	}
	if s := in.SuspectProbers(); len(s) != 1 || s[0] != 1 {
		t.Errorf("suspects: %v", s)
	}
}

func TestSeal_SkipsRemovedInstance(t *testing.T) {
	in := newIngest(1)
	in.AddProbes(1, []ProbeResult{{Instance: 1, Result: eligibility.Failed}})
	in.RemoveInstance(1)
	if tick := in.EndTick(); len(tick.Instances) != 0 {
		t.Errorf("got %+v", tick)
	}
}

func sampleTicks() (ticks []Tick) {
	in := newIngest(3)
	r := NewClientStream("r")
	for i := range 30 {
		in.AddOutcomes(r, Batch{Sequence: uint64(i + 1), Instances: []outcome.InstanceCounts{{Instance: 1, OK: 9, Failed: uint32(i % 2), Refused: uint32(i % 2)}, {Instance: 2, OK: 3}}})
		in.AddProbes(1, []ProbeResult{{Instance: uint32(i%3 + 1), Result: eligibility.ProbeResult(i % 4)}})
		in.AddSelfReport(3, 3, eligibility.SelfReport{Ready: i%5 > 0, Dependencies: []eligibility.Permille{eligibility.Permille(i)}})
		ticks = append(ticks, in.EndTick())
	}
	return ticks
}

var sampleRefs = []InstanceRef{{1, "i1", "s"}, {2, "i2", "s"}, {3, "i3", "s"}}

func fileOf(tb testing.TB, ticks []Tick) []byte {
	var encoded []encodedTick
	for _, t := range ticks {
		encoded = append(encoded, encodedTick{t.Number, appendTick(nil, t)})
	}
	content, err := encodeSegment("i", sampleRefs, encoded)
	if err != nil {
		tb.Fatal(err)
	}
	return content
}

func ticksIn(content []byte) ([]Tick, error) {
	s, err := openSegment(bytes.NewReader(content))
	if err != nil {
		return nil, err
	}
	ticks := slices.Collect(s.ticks())
	return ticks, s.err
}

// checkRoundTrip checks that an archive file preserves the ticks.
func checkRoundTrip(t *testing.T, ticks []Tick) {
	t.Helper()
	back, err := ticksIn(fileOf(t, ticks))
	if d := cmp.Diff(ticks, back); d != "" || err != nil {
		t.Errorf("%v\n%s", err, d)
	}
}

func TestSegment_RoundTripsAndDetectsCorruption(t *testing.T) {
	ticks := sampleTicks()
	checkRoundTrip(t, ticks)
	content := fileOf(t, ticks)
	s, err := openSegment(bytes.NewReader(content))
	if err != nil {
		t.Fatal(err)
	}
	if refs := slices.Collect(s.instances()); s.Incarnation != "i" || !slices.Equal(refs, sampleRefs) {
		t.Errorf("incarnation %q, instances %v", s.Incarnation, refs)
	}
	for at := range content {
		if _, err := ticksIn(content[:at]); !errors.Is(err, ErrInvalidFile) {
			t.Fatalf("truncated at byte %d of %d: got %v, want ErrInvalidFile", at, len(content), err)
		}
	}
	for at := range content {
		bad := bytes.Clone(content)
		bad[at] ^= 0x40
		if back, err := ticksIn(bad); err == nil && !cmp.Equal(ticks, back) {
			t.Fatalf("bit flip in byte %d was not detected", at)
		}
	}
}

func FuzzDecode(f *testing.F) {
	f.Add(fileOf(f, sampleTicks()))
	f.Fuzz(func(t *testing.T, content []byte) {
		if s, err := openSegment(bytes.NewReader(content)); err == nil {
			_ = slices.Collect(s.instances())
		}
		if ticks, err := ticksIn(content); err == nil {
			fileOf(t, ticks)
		}
	})
}

// BenchmarkOutcomes uses one reporter per instance, each calling 20 instances per second.
func BenchmarkOutcomes(b *testing.B) {
	for _, n := range []int{10_000, 60_000, 240_000} {
		b.Run(fmt.Sprintf("instances=%d", n), func(b *testing.B) { benchOutcomes(b, n) })
	}
}

func benchOutcomes(b *testing.B, instances int) {
	const perBatch = 20
	timing := &outcome.Timing{BusyMicros: 9000, Latency: outcome.Histogram{5*32 + 6, 3*32 + 7, 32 + 12}}
	in := New(0, 5)
	for h := range uint32(instances) {
		in.SetInstance(Instance{NumericID: h + 1, Service: fmt.Sprint(h % 450), Profile: eligibility.SignalSet{Outcomes: true}, Latency: eligibility.DefaultContract().Latency})
	}
	reporters := make([]*ClientStream, instances)
	rows := make([]outcome.InstanceCounts, instances*perBatch)
	for i := range rows {
		rows[i] = outcome.InstanceCounts{Instance: uint32((i/perBatch*7919+i%perBatch*450)%instances) + 1, OK: 10, Failed: uint32(i%100) / 99, Timing: timing}
	}
	for i := range reporters {
		reporters[i] = NewClientStream(fmt.Sprint("reporter", i))
	}
	from := []outcome.Caller{} // three zones, two revisions of each of three callers
	for i := range 18 {
		from = append(from, outcome.Caller{Zone: fmt.Sprint("zone-", i%3), Revision: fmt.Sprint("shop-0000", i/3)})
	}
	n := 0
	report := func() {
		i := n % len(reporters)
		n++
		in.AddOutcomes(reporters[i], Batch{Sequence: uint64(n), Caller: from[i%len(from)], Instances: rows[i*perBatch : (i+1)*perBatch]})
		if i == len(reporters)-1 {
			in.EndTick()
		}
	}
	for range reporters { // warm up each stream
		report()
	}
	b.ReportAllocs()
	for b.Loop() {
		report()
	}
	b.ReportMetric(float64(b.N)*perBatch/b.Elapsed().Seconds(), "rows/s")
}
