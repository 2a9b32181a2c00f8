package eligibility

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// simulateRamp probes an instance every 5s and returns its ramp weight after each second.
func simulateRamp(c Contract, seconds int64, result func(now int64) ProbeResult, calls func(now int64) outcome.Outcomes) (weights []Permille, s State) {
	params := NewParams(c)
	s.RegisteredAt = 1
	for now := int64(1); now <= seconds; now++ {
		e := Evidence{}
		if now%5 == 1 {
			e.Probes = []Probe{{Prober: 1, Result: result(now), Count: 1}, {Prober: 2, Result: result(now), Count: 1}}
			e.Self = &SelfReport{Ready: true}
		}
		if o := calls(now); o.OK+o.Failed > 0 {
			e.Outcomes = []outcome.Outcomes{o}
		}
		s.Advance(params, e, ForcedEjection{}, now)
		weights = append(weights, s.SlowStartWeight(params))
	}
	return weights, s
}

func alwaysGood(int64) ProbeResult { return Good }

func noTraffic(int64) outcome.Outcomes { return outcome.Outcomes{} }

func TestRamp_StepsOverOneMinute(t *testing.T) {
	weights, s := simulateRamp(DefaultContract(), 62, alwaysGood, noTraffic)
	for at, want := range map[int64]Permille{2: 100, 17: 250, 32: 500, 47: 750, 62: 1000} {
		if got := weights[at-1]; got != want {
			t.Errorf("weight after %d s = %s, want %s", at, formatPercent(got), formatPercent(want))
		}
	}
	if !s.SlowStartDone(NewParams(DefaultContract())) {
		t.Error("ramp did not finish")
	}
}

func TestRamp_RestartsAfterRecovery(t *testing.T) {
	weights, _ := simulateRamp(DefaultContract(), 240, func(now int64) ProbeResult {
		if now > 100 && now <= 105 {
			return Refused
		}
		return Good
	}, noTraffic)
	back := int64(0)
	for now := int64(106); now <= 240; now++ {
		if weights[now-1] == 100 {
			back = now
		}
	}
	if weights[99] != 1000 || back == 0 || weights[239] != 1000 {
		t.Errorf("weight was %s, at the first step until tick %d, then %s; want a complete second ramp", formatPercent(weights[99]), back, formatPercent(weights[239]))
	}
}

func TestRamp_Disabled(t *testing.T) {
	c := DefaultContract()
	c.Ramp = 0
	if weights, _ := simulateRamp(c, 3, alwaysGood, noTraffic); weights[1] != 1000 {
		t.Errorf("weight = %s, want 100%%", formatPercent(weights[1]))
	}
}

func TestRamp_CompletesAtLowTraffic(t *testing.T) {
	for name, o := range map[string]outcome.Outcomes{"success": {Span: 1, OK: 1, Reporters: 1}, "failure": {Span: 1, Failed: 1, Reporters: 1, Failing: 1}} {
		weights, _ := simulateRamp(DefaultContract(), 70, alwaysGood, func(now int64) outcome.Outcomes {
			if now%60 == 30 {
				return o
			}
			return outcome.Outcomes{}
		})
		if weights[69] != 1000 {
			t.Errorf("one %s per minute: weight = %s, want 100%%", name, formatPercent(weights[69]))
		}
	}
}

func TestRamp_AddedStepsDoNotRestartIt(t *testing.T) {
	_, s := simulateRamp(DefaultContract(), 70, alwaysGood, noTraffic)
	c := DefaultContract()
	c.Steps = []Permille{10, 20, 30, 40, 50, 60, 70, 80, 90, 1000}
	if params := NewParams(c); !s.SlowStartDone(params) || s.SlowStartWeight(params) != 1000 {
		t.Errorf("weight = %s, want 100%%", formatPercent(s.SlowStartWeight(params)))
	}
}

func TestQuarantine_BacksOffAndResets(t *testing.T) {
	s, now := State{}, int64(10_000)
	for i, want := range []int64{60, 120, 240, 480, 960, 1800, 1800} {
		s.Quarantine.start(now)
		if got := s.Quarantine.Until - now; got != want {
			t.Errorf("quarantine %d lasts %d s, want %d", i+1, got, want)
		}
		now = s.Quarantine.Until + 100
	}
	now = s.Quarantine.Until + 3600
	if s.Quarantine.start(now); s.Quarantine.Until-now != 60 {
		t.Errorf("quarantine after a stable hour lasts %d s, want 60", s.Quarantine.Until-now)
	}
}

func TestAdvance_LeaseExpiryEjectsUnknownInstance(t *testing.T) {
	params := NewParams(DefaultContract())
	_, s := simulateRamp(DefaultContract(), 60, alwaysGood, noTraffic)
	for now := int64(61); now <= 120; now++ {
		s.Advance(params, Evidence{}, ForcedEjection{}, now)
	}
	if s.Verdict != Unknown || s.Rule != NoRecentEvidence {
		t.Fatalf("verdict = %s (%s), want unknown (no-recent-evidence)", s.Verdict, s.Rule)
	}
	if ch, _, _ := s.Advance(params, Evidence{}, ForcedEjection{LeaseExpired: true}, 121); ch.To != Ineligible || ch.Rule != LeaseExpired {
		t.Errorf("verdict = %s (%s), want ineligible (lease-expired)", ch.To, ch.Rule)
	}
}
