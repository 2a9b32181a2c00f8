package evaluate

import (
	"slices"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
)

func TestOutliers_HistoryNamesReporters(t *testing.T) {
	s := newSimulation(t.Name(), 4,
		simClient{"service/cart", 40, failFirst(1, 1, 0)},
		simClient{"agent/m1", 4, failFirst(1, 1, 0)},
		simClient{"service/unaffected", 4, failFirst(0, 0, 0)})
	s.advance(30)
	last := s.history[len(s.history)-1]
	reason := last.Explain().Reason
	if last.Rule != eligibility.FailingRequests || !strings.HasSuffix(reason, "service/cart, agent/m1") {
		t.Errorf("last transition is %s: %s", last.Rule, reason)
	}
}

func TestOutliers_ExplainNamesBlocker(t *testing.T) {
	for want, c := range map[eligibility.EjectionBlocker]struct {
		size   int
		client simClient
	}{
		eligibility.BelowThreshold: {4, simClient{"gateway/g", 80, failFirst(1, 0.12, 0)}},
		eligibility.TooFewResults:  {4, simClient{"gateway/g", 1, failFirst(1, 1, 0)}},
		eligibility.NoPeers:        {1, simClient{"gateway/g", 80, failFirst(1, 1, 0)}},
		eligibility.PeersFailToo:   {4, simClient{"gateway/g", 80, failFirst(4, 1, 0)}},
		eligibility.SingleClient:   {4, simClient{"service/w", 80, failFirst(1, 1, 0)}},
	} {
		s := newSimulation(t.Name(), c.size, c.client)
		s.advance(20)
		got := slices.Collect(s.Health("s").Statuses(true))[0].Explanation
		if got.Blocker != want || !strings.Contains(got.Reason, string(want)) || s.Health("s").BlockedEjections()[want] == 0 {
			t.Errorf("blocker is %q (%s), want %q", got.Blocker, got.Reason, want)
		}
	}
}

func TestOutliers_ProbesConfirmOneWorkload(t *testing.T) {
	s := newSimulation(t.Name(), 4, simClient{"service/w", 80, failFirst(1, 1, 0)})
	s.advance(21)
	// One prober is not enough by itself while the other succeeds.
	s.probe(1, 1, eligibility.Failed)
	s.probe(1, 1, eligibility.Failed)
	s.advance(2)
	if got := slices.Collect(s.Health("s").Statuses(true))[0].Rule; got != eligibility.FailingRequests {
		t.Errorf("rule is %s", got)
	}
}
