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
	"github.com/fairlead-platform/fairlead/internal/schema/outcome/outcometest"
)

// testCollector is a Collector behind a relay.
type testCollector struct {
	*Collector
	relay   *outcometest.Relay
	suspect uint32 // a prober
}

func newCollector() *testCollector {
	c := &testCollector{}
	c.Collector = New(0, &Counters{}, func(prober uint32) bool { return prober == c.suspect })
	c.relay = outcometest.NewRelay(&c.counters.Discarded, c.add)
	return c
}

func (c *testCollector) add(service string, r *outcome.ServiceReport) {
	c.AddOutcomes(service, r, func(uint32) {})
}

func (c *testCollector) SetInstance(x Instance) {
	x.ID = fmt.Sprint("i", x.NumericID)
	c.relay.SetInstance(x.NumericID, x.ID, x.Service)
	c.Collector.SetInstance(x)
}

func (c *testCollector) EndTick() Tick {
	c.relay.EndSecond()
	return c.Collector.EndTick(func(string) {})
}

func (c *testCollector) EmitEarly(accept func(InstanceEvidence) bool) {
	c.relay.Flush()
	c.Collector.EmitEarly(accept)
}

// newIngest registers n instances of service s.
func newIngest(n int) *testCollector {
	in := newCollector()
	for h := range uint32(n) {
		in.SetInstance(Instance{NumericID: h + 1, Service: "s", Profile: eligibility.SignalSet{Probe: true, Self: true, Outcomes: true}})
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
	flooder := outcometest.NewStream("loud")
	in.relay.Add(flooder, outcometest.Batch{Sequence: 1, Instances: []outcometest.Counts{{Instance: 1, Failed: 10_000}, {Instance: 2, OK: 10}}})
	for i := range 5 {
		in.relay.Add(outcometest.NewStream(fmt.Sprint("quiet", i)), outcometest.Batch{Sequence: 1, Instances: []outcometest.Counts{{Instance: 1, OK: 4}, {Instance: 2, OK: 4}}})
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
	in.relay.Add(outcometest.NewStream("broken"), outcometest.Batch{Sequence: 1, Instances: []outcometest.Counts{{Instance: 1, Failed: 10}, {Instance: 2, Failed: 10}, {Instance: 3, Failed: 10}}})
	e, _ := in.EndTick().row(2)
	o := e.Outcomes[0]
	if o.ExpectedMilliFailures != uint64(o.Failed)*1000 || o.Failing.Count() != 0 {
		t.Errorf("Failed = %d, Expected = %d, %d failing reporters; want 10, 10000, 0", o.Failed, o.ExpectedMilliFailures, o.Failing.Count())
	}
}

func TestAddOutcomes_FallsBackToServiceBaseline(t *testing.T) {
	in := newIngest(3)
	in.relay.Add(outcometest.NewStream("one call at a time"), outcometest.Batch{Sequence: 1, Instances: []outcometest.Counts{{Instance: 1, Failed: 10}}})
	in.relay.Add(outcometest.NewStream("another"), outcometest.Batch{Sequence: 1, Instances: []outcometest.Counts{{Instance: 2, OK: 3, Failed: 1}}})
	e, _ := in.EndTick().row(1)
	if o := e.Outcomes[0]; o.Compared != 10 || o.ExpectedMilliFailures != 10*250 || o.Failing.Count() != 1 {
		t.Errorf("outcomes = %+v, want a 25%% baseline over 10 results", o)
	}
	in.relay.Add(outcometest.NewStream("the only one"), outcometest.Batch{Sequence: 1, Instances: []outcometest.Counts{{Instance: 1, Failed: 1}}})
	e, _ = in.EndTick().row(1)
	if o := e.Outcomes[0]; o.Compared != 0 {
		t.Errorf("Compared = %d without peer traffic, want 0", o.Compared)
	}
}

func TestIngest_DiscardsAndCountsInvalidEvidence(t *testing.T) {
	in := newIngest(2)
	in.SetInstance(Instance{NumericID: 3, ID: "static", Service: "x", Profile: eligibility.SignalSet{Outcomes: true}})
	r := outcometest.NewStream("r")
	in.relay.Add(r, outcometest.Batch{Sequence: 5, Instances: []outcometest.Counts{{Instance: 99, OK: 1}, {Instance: 1, OK: 1 << 31}, {Instance: 1, OK: 1, Refused: 4}}})
	in.relay.Add(r, outcometest.Batch{Sequence: 5, Instances: []outcometest.Counts{{Instance: 1, OK: 1}}})
	in.relay.Add(r, outcometest.Batch{Sequence: 6, Instances: make([]outcometest.Counts, outcome.MaxBatchInstances+1)})
	in.AddProbe(3, 1, eligibility.Good)
	in.AddProbe(9, 1, eligibility.Good)
	in.AddSelfReport(2, eligibility.SelfReport{Dependencies: []eligibility.Permille{2000}}, nil)
	in.AddSelfReport(3, eligibility.SelfReport{}, nil)
	if tick := in.EndTick(); len(tick.Instances) != 0 {
		t.Errorf("invalid evidence was sealed: %+v", tick)
	}
	want := map[outcome.DiscardReason]uint64{outcome.UnknownInstance: 2, outcome.OutOfRange: 3, outcome.Repeated: 1, outcome.TooLarge: outcome.MaxBatchInstances + 1, outcome.Undeclared: 2}
	if d := cmp.Diff(want, in.counters.Discarded.Counts()); d != "" {
		t.Errorf("discarded: %s", d)
	}
}

func TestUndeclared_ReportsRecentSignals(t *testing.T) {
	in := newCollector()
	for h, service := range []string{"s", "s", "x"} {
		in.SetInstance(Instance{NumericID: uint32(h + 1), Service: service, Profile: eligibility.SignalSet{Probe: true}})
	}
	in.relay.Add(outcometest.NewStream("r"), outcometest.Batch{Sequence: 1, Instances: []outcometest.Counts{{Instance: 1, OK: 1}}})
	in.AddSelfReport(2, eligibility.SelfReport{Ready: true}, nil)
	in.EndTick()
	if got := in.DisabledSignals("s", 5); got != (eligibility.SignalSet{Self: true, Outcomes: true}) {
		t.Errorf("Undeclared(s) = %v, want self-report and outcomes", got)
	}
	if got := in.DisabledSignals("x", 5); got != (eligibility.SignalSet{}) {
		t.Errorf("Undeclared(x) = %v, want none", got)
	}
	for range 6 {
		in.EndTick()
	}
	if got := in.DisabledSignals("s", 5); got != (eligibility.SignalSet{}) {
		t.Errorf("Undeclared(s) after expiry = %v, want none", got)
	}
}

func TestSeal_BatchesSuccessesButNotFailures(t *testing.T) {
	in := newIngest(1)
	r := outcometest.NewStream("r")
	rows, results := 0, uint32(0)
	for i := range 40 {
		in.relay.Add(r, outcometest.Batch{Sequence: uint64(i + 1), Instances: []outcometest.Counts{{Instance: 1, OK: 10}}})
		if e, ok := in.EndTick().row(1); ok {
			rows++
			results += e.Outcomes[0].OK
		}
	}
	if rows != 4 || results != 390 && results != 400 {
		t.Errorf("%d rows with %d results, want 4 with 390 or 400", rows, results)
	}
	for i := range 3 {
		in.relay.Add(r, outcometest.Batch{Sequence: uint64(i + 50), Instances: []outcometest.Counts{{Instance: 1, OK: 9, Failed: 1}}})
		e, ok := in.EndTick().row(1)
		last := len(e.Outcomes) - 1
		if !ok || e.Outcomes[last].Failed != 1 || e.Outcomes[last].Span != 1 {
			t.Errorf("failure was not sealed in its own tick: %+v", e)
		}
	}
}

func TestSeal_MarksSuspectProberInSameTick(t *testing.T) {
	in := newIngest(10)
	in.AddProbe(1, 1, eligibility.Refused)
	in.AddProbe(1, 2, eligibility.Refused)
	in.suspect = 1
	for _, r := range in.EndTick().Instances {
		for _, p := range r.Probes {
			if p.Suspect != (p.Prober == 1) {
				t.Errorf("instance %d: %+v", r.Instance, p)
			}
		}
	}
}

func TestSeal_SkipsRemovedInstance(t *testing.T) {
	in := newIngest(1)
	in.AddProbe(1, 1, eligibility.Failed)
	in.RemoveInstance(1)
	if tick := in.EndTick(); len(tick.Instances) != 0 {
		t.Errorf("got %+v", tick)
	}
}

func sampleTicks() (ticks []Tick) {
	in := newIngest(3)
	r := outcometest.NewStream("r")
	for i := range 30 {
		in.relay.Add(r, outcometest.Batch{Sequence: uint64(i + 1), Instances: []outcometest.Counts{{Instance: 1, OK: 9, Failed: uint32(i % 2), Refused: uint32(i % 2)}, {Instance: 2, OK: 3}}})
		in.AddProbe(uint32(i%3+1), 1, eligibility.ProbeResult(i%4))
		in.AddSelfReport(3, eligibility.SelfReport{Ready: i%5 > 0, Dependencies: []eligibility.Permille{eligibility.Permille(i)}}, nil)
		ticks = append(ticks, in.EndTick())
	}
	return ticks
}

func fileOf(tb testing.TB, ticks []Tick) []byte {
	var encoded []encodedTick
	for _, t := range ticks {
		encoded = append(encoded, encodedTick{number: t.Number, data: appendTick(nil, t)})
	}
	content, err := encodeSegment("i", encoded)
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
	if s.Incarnation != "i" {
		t.Errorf("incarnation %q", s.Incarnation)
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
	in := newCollector()
	for h := range uint32(instances) {
		in.SetInstance(Instance{NumericID: h + 1, Service: fmt.Sprint(h % 450), Profile: eligibility.SignalSet{Outcomes: true}, Latency: eligibility.DefaultContract().Latency})
	}
	reporters := make([]*outcome.Stream, instances)
	rows := make([]outcometest.Counts, instances*perBatch)
	for i := range rows {
		rows[i] = outcometest.Counts{Instance: uint32((i/perBatch*7919+i%perBatch*450)%instances) + 1, OK: 10, Failed: uint32(i%100) / 99, Timing: timing}
	}
	for i := range reporters {
		reporters[i] = outcometest.NewStream(fmt.Sprint("reporter", i))
	}
	from := []outcome.Caller{} // three zones, two revisions of each of three callers
	for i := range 18 {
		from = append(from, outcome.Caller{Zone: fmt.Sprint("zone-", i%3), Revision: fmt.Sprint("shop-0000", i/3)})
	}
	n := 0
	report := func() {
		i := n % len(reporters)
		n++
		in.relay.Add(reporters[i], outcometest.Batch{Sequence: uint64(n), Caller: from[i%len(from)], Instances: rows[i*perBatch : (i+1)*perBatch]})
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

func TestHeartbeat_RepeatsSelfReportOnlyWhileConfirmed(t *testing.T) {
	in := newIngest(1)
	var heartbeat Heartbeat
	emitted := func(ticks int, confirm bool) (n int) {
		for range ticks {
			if confirm {
				heartbeat.Confirm(in.tick)
			}
			if e, _ := in.EndTick().row(1); e.Self != nil {
				n++
			}
		}
		return n
	}
	in.AddSelfReport(1, eligibility.SelfReport{Ready: true}, &heartbeat)
	got := []int{emitted(3, false), emitted(1, true), emitted(3*successBatchTicks, true)}
	emitted(successBatchTicks, false)
	got = append(got, emitted(3*successBatchTicks, false))
	in.AddSelfReport(1, eligibility.SelfReport{}, &heartbeat)
	got = append(got, emitted(1, true))
	in.StopSelfReports(1)
	if got = append(got, emitted(3*successBatchTicks, true)); !slices.Equal(got, []int{0, 1, 3, 0, 1, 0}) {
		t.Errorf("unconfirmed, new, repeated, silent, changed and stopped: %v reports", got)
	}
}
