package rebuild

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/bucket/dir"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/view"
)

type oneShard struct{ *evaluate.Evaluator }

func (s oneShard) LastTick() int64  { return s.Now() }
func (oneShard) PauseTicks() func() { return func() {} }

func (s oneShard) Visit(f func(*evaluate.Evaluator, func(evaluate.Transition))) {
	f(s.Evaluator, s.Replace)
}

// newLeader returns a leader whose instances have been serving since tick 1, and whose bucket holds
// the evidence that follows the given tick, up to last.
func newLeader(tb testing.TB, instances int, after, last int64, evidenceAt func(tick int64) []evidence.InstanceEvidence) *Leader {
	check := func(err error) {
		if err != nil {
			tb.Fatal(err)
		}
	}
	b, err := dir.Open(tb.TempDir())
	check(err)
	st := memory.Open(memory.Options{})
	tb.Cleanup(func() { st.Close() })
	commit := func(context.Context, []store.Write) error { return nil }
	l := &Leader{
		Term: tb.Context(), Store: st, Commit: commit, Records: history.NewWriter(st, &history.Index{}, commit, slog.Default()), Evidence: evidence.NewArchive(b, "i"),
		Recomputing: new(sync.Mutex), Shards: oneShard{evaluate.New(view.Version{}, view.Epoch{}, last)},
	}
	for i := range min(instances, 450) {
		l.Shards.(oneShard).SetService(fmt.Sprint("s", i), eligibility.DefaultContract(), policy.FractionGuard{})
	}
	var writes []store.Write
	put := func(key store.Key, value any) {
		body, err := json.Marshal(value)
		check(err)
		writes = append(writes, store.Write{Key: key, Unconditional: true, Body: body})
	}
	for i := 1; i <= instances; i++ {
		x := registry.Instance{ID: fmt.Sprintf("%026d", i), NumericID: uint32(i), Service: fmt.Sprint("s", (i-1)%450), EverReady: true}
		s := eligibility.State{RegisteredAt: 1, EvaluatedAt: 1, Since: 1, Verdict: eligibility.Eligible, Rule: eligibility.Serving, Weight: 1000, Ready: true}
		r := history.Record{Service: x.Service, Instance: x.ID, Tick: 1, To: s.Verdict, Rule: s.Rule, Registration: x, State: s}
		l.Shards.(oneShard).SetInstance(x, &s)
		put(store.Key{Kind: history.KindInstance.Name, Name: x.ID}, x)
		if put(r.Key(), r); len(writes) >= pageSize || i == instances {
			_, err := st.Apply(tb.Context(), store.Transaction{ID: x.ID, Writes: writes})
			check(err)
			writes = nil
		}
	}
	for n := after + 1; n <= last; n++ {
		due := l.Evidence.Add(evidence.Tick{Number: n, Instances: evidenceAt(n)})
		if due && (instances > 1 || n%600 == 0) || n == last {
			check(l.Evidence.Flush(tb.Context()))
		}
	}
	return l
}

var tenSecondsOfSuccesses = []outcome.Outcomes{{OK: 200, Compared: 200, Reporters: 0xffff, Span: 10}}

// The first ticks after an old checkpoint hold failed probes, but not yet the batch of successful
// requests that overrules them. An ejection would be permanent, because the probes keep failing.
func TestRecompute_OldCheckpointDoesNotEject(t *testing.T) {
	l := newLeader(t, 1, 1000, 1200, func(tick int64) []evidence.InstanceEvidence {
		e := eligibility.Evidence{Probes: []eligibility.Probe{{Prober: uint32(tick % 2), Result: eligibility.Failed, Count: 1}}}
		if tick%10 == 0 {
			e.Outcomes = tenSecondsOfSuccesses
		}
		return []evidence.InstanceEvidence{{Instance: 1, Evidence: e}}
	})
	got, err := l.Recompute(t.Context(), Request{Window: time.Minute})
	if err != nil || len(got.Changes) != 1 || got.Changes[0].Rebuilt.Rule != eligibility.ProbesOverruled {
		t.Errorf("Recompute = %+v, %v; want the rule %s", got, err, eligibility.ProbesOverruled)
	}
}

func TestRecompute_SkipsInstancesWithoutEvidence(t *testing.T) {
	l := newLeader(t, 1, 0, 200, func(int64) []evidence.InstanceEvidence { return nil })
	c := eligibility.DefaultContract()
	c.FailWhenStale = true
	l.Shards.(oneShard).SetService("s0", c, policy.FractionGuard{})
	got, err := l.Recompute(t.Context(), Request{Apply: true})
	if err != nil || len(got.Changes) != 0 || got.Skipped[NoRecentEvidence] != 1 {
		t.Errorf("Recompute = %+v, %v; want the instance to be skipped", got, err)
	}
}

func TestRecompute_NewClusterIsInconclusive(t *testing.T) {
	for ticks, want := range map[int64]bool{6: true, 100: false} {
		l := newLeader(t, 1, 0, ticks, func(tick int64) []evidence.InstanceEvidence { return healthyEvidence(1, tick) })
		if got, err := l.Recompute(t.Context(), Request{}); err != nil || got.Inconclusive != want {
			t.Errorf("after %d s: Recompute = %+v, %v; want inconclusive: %v", ticks, got, err, want)
		}
	}
}

// slowStore delays each read.
type slowStore struct{ store.Store }

func (s slowStore) List(ctx context.Context, q store.Query) ([]store.Document, uint64, error) {
	time.Sleep(Objective/4 + time.Second)
	return s.Store.List(ctx, q)
}

func TestDrill_FailsIfTooSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLeader(t, 1, 0, 100, func(tick int64) []evidence.InstanceEvidence { return healthyEvidence(1, tick) })
		l.Takeover = Objective / 2
		l.Store, l.FlushEvidence = slowStore{l.Store}, func() { l.Shards.(oneShard).Advance(evidence.Tick{Number: 101}) }
		if got, err := l.Drill(t.Context()); err != nil || got.Result != Failed || got.Reason != TooSlow || got.Compared != 1 {
			t.Errorf("Drill = %+v, %v; want %s", got, err, TooSlow)
		}
	})
}

// healthyEvidence returns one tick of a healthy fleet, in which each instance appears every 10 s.
func healthyEvidence(instances int, tick int64) (out []evidence.InstanceEvidence) {
	e := eligibility.Evidence{
		Probes: []eligibility.Probe{{Prober: 1, Count: 2}, {Prober: 2, Count: 2}}, Self: &eligibility.SelfReport{Ready: true}, Outcomes: tenSecondsOfSuccesses,
	}
	for id := 1 + int(tick%10); id <= instances; id += 10 {
		out = append(out, evidence.InstanceEvidence{Instance: uint32(id), Evidence: e})
	}
	return out
}

// BenchmarkRebuild measures a drill and a preview over 10 minutes of evidence, for 60,000
// instances. It reports CPU time, which depends less on the machine's load than elapsed time does.
func BenchmarkRebuild(b *testing.B) {
	const instances, last = 60_000, 10_000
	l := newLeader(b, instances, last-MaxTicks, last, func(tick int64) []evidence.InstanceEvidence { return healthyEvidence(instances, tick) })
	cpuSeconds := func() float64 {
		var u syscall.Rusage
		if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
			b.Fatal(err)
		}
		return time.Duration(u.Utime.Nano() + u.Stime.Nano()).Seconds()
	}
	run := func(name string, f func(b *testing.B)) {
		b.Run(name, func(b *testing.B) {
			before := cpuSeconds()
			for b.Loop() {
				f(b)
			}
			b.ReportMetric((cpuSeconds()-before)/float64(b.N), "cpu-s/op")
		})
	}
	run("snapshot", func(*testing.B) { l.snapshot("") }) // the time for which a drill holds the lock
	run("drill", func(b *testing.B) {
		d, r := drill{live: l.snapshot(""), after: last - MaxTicks}, Report{Skipped: map[SkipReason]int{}}
		err := d.rebuild(b.Context(), l)
		if d.compare(l, &r); err != nil || r.Compared != instances || r.DifferenceCount != 0 || d.gaps.MissingSeconds != 0 {
			b.Fatalf("report = %+v, coverage = %+v, error = %v", r, d.gaps, err)
		}
	})
	run("recompute", func(b *testing.B) {
		if got, err := l.Recompute(b.Context(), Request{}); err != nil || got.ReplayedSeconds != 600 || len(got.Changes)+len(got.Skipped) != 0 {
			b.Fatalf("%d s replayed, %d changes, skipped %v, error = %v", got.ReplayedSeconds, len(got.Changes), got.Skipped, err)
		}
	})
}
