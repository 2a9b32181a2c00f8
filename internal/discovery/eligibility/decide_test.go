package eligibility

import (
	"encoding/json"
	"fmt"
	"math"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// drawEvidence generates arbitrary evidence, including inconsistent values.
func drawEvidence(t *rapid.T) Evidence {
	e := Evidence{}
	for range rapid.IntRange(0, 3).Draw(t, "probes") {
		e.Probes = append(e.Probes, Probe{
			Prober: rapid.Uint32Range(0, 4).Draw(t, "prober"), Result: ProbeResult(rapid.Uint8Range(0, 5).Draw(t, "result")),
			Count: rapid.Uint16().Draw(t, "count"), Suspect: rapid.Bool().Draw(t, "suspect"),
		})
	}
	if rapid.Bool().Draw(t, "self") {
		e.Self = &SelfReport{Ready: rapid.Bool().Draw(t, "ready"), Draining: rapid.Uint8Range(0, 9).Draw(t, "draining") == 0}
		for range rapid.IntRange(0, 4).Draw(t, "dependencies") {
			e.Self.Dependencies = append(e.Self.Dependencies, Permille(rapid.Uint16().Draw(t, "degraded")))
		}
	}
	if rapid.Bool().Draw(t, "calls") {
		count := rapid.OneOf(rapid.Uint32Range(0, 100), rapid.Uint32())
		sketch := rapid.OneOf(rapid.Uint64Range(0, 7), rapid.Uint64())
		e.Outcomes = []outcome.Outcomes{{
			Span: rapid.Uint8().Draw(t, "span"), OK: count.Draw(t, "ok"), Failed: count.Draw(t, "failed"), Compared: count.Draw(t, "compared"),
			ExpectedMilliFailures: rapid.Uint64().Draw(t, "expected"), Reporters: outcome.ClientSet(sketch.Draw(t, "reporters")), Failing: outcome.ClientSet(sketch.Draw(t, "failing")), Refused: outcome.ClientSet(sketch.Draw(t, "refusing")),
			PeerResults: count.Draw(t, "peer results"), PeerFailed: count.Draw(t, "peer failures"),
		}}
		identity := rapid.SampledFrom([]string{"gateway/g", "service/a", "service/b"}).Draw(t, "source")
		e.Outcomes[0].TopFailingClients = outcome.FailuresByClient{{Identity: identity, Sample: e.Outcomes[0].Sample()}}
	}
	return e
}

func drawFacts(t *rapid.T) ForcedEjection {
	f := ForcedEjection{}
	switch rapid.IntRange(0, 30).Draw(t, "fact") {
	case 0:
		f.LeaseExpired = true
	case 1:
		f.OperatorEjected = true
	}
	return f
}

type tickInput struct {
	e         Evidence
	f         ForcedEjection
	empty     bool
	newLeader bool
}

func (m *tickInput) apply(s *State, c *Params, now int64) (changed bool, due int64) {
	if m.newLeader {
		c.LeaderSince = now
	}
	_, changed, due = s.Advance(c, m.e, m.f, now)
	return changed, due
}

func drawHistory(t *rapid.T) (*Params, []tickInput) {
	c := DefaultContract()
	c.Ramp = rapid.SampledFrom([]int{0, 60, 120}).Draw(t, "ramp")
	c.FailWhenStale = rapid.IntRange(0, 4).Draw(t, "failWhenStale") == 0
	c.Profile = rapid.SampledFrom([]SignalSet{{true, true, true}, {true, false, true}, {false, false, true}, {false, true, true}, {true, false, false}}).Draw(t, "profile")
	c.Dependencies = []Dependency{{Name: "db"}, {Name: "cache", Effect: EffectUnready, Shared: new(bool)}}
	inputs, f := []tickInput{}, ForcedEjection{}
	for range rapid.IntRange(1, 40).Draw(t, "ticks") {
		m := tickInput{f: f, e: drawEvidence(t)}
		inputs = append(inputs, m)
		for range rapid.IntRange(0, 30).Draw(t, "quiet") {
			inputs = append(inputs, tickInput{f: f, empty: true})
		}
		inputs[len(inputs)-1].newLeader = rapid.IntRange(0, 9).Draw(t, "new leader") == 0
		f = drawFacts(t)
	}
	return NewParams(c), inputs
}

func checkInvariants(t *rapid.T, s *State) {
	switch {
	case s.Weight > 1000:
		t.Fatalf("weight %d", s.Weight)
	case s.Verdict == Ineligible && s.Weight != 0:
		t.Fatalf("out of rotation with weight %d", s.Weight)
	case s.Verdict != Ineligible && s.Rule != Starting && s.Weight == 0:
		t.Fatalf("%s (%s) is in rotation with zero weight", s.Verdict, s.Rule)
	case s.Ready && s.Rule == Starting:
		t.Fatal("rule is starting although the instance was ready")
	case s.Outcomes.Failed > s.Outcomes.Results:
		t.Fatal("more failures than results")
	}
}

func TestAdvance_InvariantsHoldForAnyEvidence(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		c, inputs := drawHistory(t)
		s := State{RegisteredAt: 1}
		for i, m := range inputs {
			m.apply(&s, c, int64(i)+1)
			checkInvariants(t, &s)
			s.Explain(c, int64(i)+1)
		}
	})
}

func TestAdvance_OnlyWhenDueEqualsEveryTick(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		c, inputs := drawHistory(t)
		dense, sparse, due := State{RegisteredAt: 1}, State{RegisteredAt: 1}, int64(math.MaxInt64)
		for i, m := range inputs {
			now := int64(i) + 1
			m.apply(&dense, c, now)
			if fact := i > 0 && m.f != inputs[i-1].f; !m.empty || fact || now >= due || now == 1 {
				_, due = m.apply(&sparse, c, now)
			}
			if dense.Verdict != sparse.Verdict || dense.Rule != sparse.Rule || dense.Weight != sparse.Weight || dense.Step != sparse.Step {
				t.Fatalf("tick %d: every tick gives %s (%s) weight %d step %d; only when due gives %s (%s) weight %d step %d", now,
					dense.Verdict, dense.Rule, dense.Weight, dense.Step, sparse.Verdict, sparse.Rule, sparse.Weight, sparse.Step)
			}
		}
	})
}

func TestAdvance_MissingEvidenceNeverEjects(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		c, inputs := drawHistory(t)
		c.FailWhenStale = false
		s := State{RegisteredAt: 1}
		for i, m := range inputs {
			old := s
			m.apply(&s, c, int64(i)+1)
			if hasInput := !m.empty || m.f != (ForcedEjection{}); !hasInput && old.InRotation() && s.Verdict == Ineligible {
				t.Fatalf("tick %d: %s (%s) became %s (%s) without evidence", i+1, old.Verdict, old.Rule, s.Verdict, s.Rule)
			}
		}
	})
}

func TestAdvance_RestoredStateEqualsLiveState(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		c, inputs := drawHistory(t)
		live, recorded, at, leaderSince := State{RegisteredAt: 1}, []byte(nil), 0, int64(0)
		for i, m := range inputs {
			if changed, _ := m.apply(&live, c, int64(i)+1); changed {
				leaderSince = c.LeaderSince
				var err error
				if recorded, err = json.Marshal(live); err != nil {
					t.Fatal(err)
				}
				at = i + 1
			}
		}
		if recorded == nil {
			return
		}
		rebuilt := State{}
		if err := json.Unmarshal(recorded, &rebuilt); err != nil {
			t.Fatal(err)
		}
		c.LeaderSince = leaderSince
		for i := at; i < len(inputs); i++ {
			inputs[i].apply(&rebuilt, c, int64(i)+1)
		}
		if d := cmp.Diff(live, rebuilt); d != "" {
			t.Fatalf("live and rebuilt differ:\n%s", d)
		}
	})
}

func TestDamping_RecoveryIsSlowerThanEjection(t *testing.T) {
	c := DefaultContract()
	d := c.EjectionDelay(1000)
	if d.Probes > maxEjectionDelay || d.Outcomes > maxEjectionDelay {
		t.Errorf("EjectionDelay = %+v, want at most %d s", d, maxEjectionDelay)
	}
	if half := c.EjectionDelay(500).Outcomes; half > maxEjectionDelay {
		t.Errorf("damping at 50%% errors = %d s, want at most %d", half, maxEjectionDelay)
	}
	if c.RecoveryPeriod <= max(d.Probes, d.Outcomes) {
		t.Errorf("RecoveryPeriod = %d s, want longer than the damping", c.RecoveryPeriod)
	}
}

func TestDamping_DefaultTable(t *testing.T) {
	const want = `failing  by probes  by outcomes
100%     5 s        2 s
75%      15 s       3 s
50%      never      4 s
40%      never      4 s
30%      never      4 s
25%      never      24 s
20%      never      never
10%      never      never
5%       never      never
`
	if got := DefaultContract().DampingTable(); got != want {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
}

func TestDecay_HalvesAfterHalfLife(t *testing.T) {
	for seconds := 1; seconds <= 60; seconds++ {
		d := decayForHalfLife(seconds)
		if left := d.apply(1000*oneSample, int64(seconds)); left > 500*oneSample || left < 499*oneSample {
			t.Errorf("after a half-life of %d s, %d of 1000 are left", seconds, left/oneSample)
		}
	}
}

func TestOutcomes_BatchedSuccessesWeighTheSame(t *testing.T) {
	c := NewParams(DefaultContract())
	one, ten := OutcomeState{}, OutcomeState{}
	for now := int64(1); now <= 100; now++ {
		one.observe(c, outcome.Outcomes{OK: 20, Span: 1}, now)
		if now%10 == 0 {
			ten.observe(c, outcome.Outcomes{OK: 200, Span: 10}, now)
		}
	}
	if a, b := one.Results>>16, ten.Results>>16; a-b > a/100 {
		t.Errorf("results = %d unbatched and %d batched, want nearly equal", a, b)
	}
}

func BenchmarkFold(b *testing.B) {
	c, s, now := NewParams(DefaultContract()), State{RegisteredAt: 1}, int64(0)
	e := Evidence{Outcomes: []outcome.Outcomes{{OK: 100, Failed: 1, Compared: 101, ExpectedMilliFailures: 1010, Reporters: 7, Failing: 1}}}
	b.ReportAllocs()
	for b.Loop() {
		now++
		s.Advance(c, e, ForcedEjection{}, now)
	}
}

// DampingTable formats the ejection delay for a range of failure rates.
func (c Contract) DampingTable() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%-8s %-10s %s\n", "failing", "by probes", "by outcomes")
	show := func(n int, decides bool) string {
		switch {
		case !decides:
			return "disabled"
		case n == NeverEjected:
			return "never"
		}
		return fmt.Sprintf("%d s", n)
	}
	for _, share := range []Permille{1000, 750, 500, 400, 300, 250, 200, 100, 50} {
		d := c.EjectionDelay(share)
		fmt.Fprintf(&b, "%-8s %-10s %s\n", fmt.Sprintf("%d%%", share/10), show(d.Probes, c.probesCanEject()), show(d.Outcomes, c.outcomesCanEject()))
	}
	return b.String()
}
