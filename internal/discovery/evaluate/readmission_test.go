package evaluate

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome/outcometest"
)

// startHalfOpen runs until the first of four instances, which always fails, begins its half-open test.
func startHalfOpen(t *testing.T) *simulation {
	t.Helper()
	s := newSimulation(t.Name(), 4, simClient{"gateway/g", 10, failFirst(1, 1, 0)})
	s.awaitRule(t, eligibility.HalfOpen, 120)
	return s
}

func (s *simulation) awaitRule(t *testing.T, want eligibility.Rule, seconds int) {
	t.Helper()
	for state := &s.instances[1].state; state.Rule != want; seconds-- {
		if seconds == 0 {
			t.Fatalf("rule is %s, want %s", state.Rule, want)
		}
		s.advance(1)
	}
}

func TestReadmission_FailingHalfOpenEndsQuickly(t *testing.T) {
	s := startHalfOpen(t)
	s.awaitRule(t, eligibility.FailingRequests, 20)
}

func TestReadmission_NeedsSuccessesUntilServiceIsIdle(t *testing.T) {
	s := startHalfOpen(t)
	s.clients[0].rate = 0
	for range 20 {
		peerOnly := []outcometest.Counts{{Instance: 2, OK: 1}}
		s.relay.Add(s.reporters[0], outcometest.Batch{Sequence: uint64(s.elapsed + 1), Instances: peerOnly})
		s.advance(30)
	}
	s.awaitRule(t, eligibility.HalfOpen, 0)
	s.awaitRule(t, eligibility.Serving, 60)
}

func TestReadmission_RecoveredInstanceReturns(t *testing.T) {
	for _, sharedFailures := range []float64{0, 0.05, 0.25} {
		s := startHalfOpen(t)
		s.clients[0].failure = failFirst(4, sharedFailures, 0)
		s.awaitRule(t, eligibility.Serving, 300)
	}
}

func TestReadmission_FailedProbesDoNotCancelHalfOpen(t *testing.T) {
	s := startHalfOpen(t)
	s.run(30, func(x registry.Instance) eligibility.ProbeResult {
		if x.NumericID == 1 {
			return eligibility.Failed
		}
		return eligibility.Good
	})
	s.awaitRule(t, eligibility.FailingProbes, 0)
	s.clients[0].rate = 0
	s.awaitRule(t, eligibility.HalfOpen, 120)
}
