package evaluate

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/view"
)

func TestLatency_ReplaysExactly(t *testing.T) {
	slow := sometimes(0.05, always(2*time.Second), firstTake(1, 500*ms))
	s := newLatencySim(1, newPipeline(4, "a"), append(viaWorkloads(3, 6, slow), viaGateway(40, slow))...)
	for _, seconds := range []int{onset + 2, 5, 20, 60} { // suspected, at reduced weight, ejected, and tested again
		s.advance(seconds)
		ticks := roundTrip(t, s.ticks)
		saved := map[uint32]*eligibility.State{}
		for _, tr := range s.history {
			saved[tr.NumericID] = &tr.State
		}
		for _, states := range []map[uint32]*eligibility.State{nil, saved} {
			e := New(view.Version{}, view.Epoch{}, 0)
			e.SetService("s", contract, s.services["s"].assembler.Policy)
			rows := s.records()
			for i := range rows {
				rows[i].EverReady = false
			}
			Rebuild(e, rows, states, slices.Values(ticks))
			for id := range uint32(4) {
				if d := cmp.Diff(s.State(id+1), e.State(id+1)); d != "" {
					t.Fatalf("after %d s (-live +rebuilt):\n%s", s.elapsed, d)
				}
			}
		}
	}
	last := s.history[len(s.history)-1]
	if e := last.Explain(); last.Rule != eligibility.PersistentlySlow || !strings.HasPrefix(e.Reason, "slow: median about ") ||
		e.Summary.Latency < 400*ms || e.Summary.PeerLatency > 12*ms || !slices.Equal(s.Health("s").SlowInstances(), []uint32{1}) {
		t.Errorf("last transition is %s: %+v", last.Rule, e)
	}
}

func TestLatency_DryRunAppliesOtherThresholds(t *testing.T) {
	// Instance 0 is 50 times slower, and instance 1 too fast for the default floor.
	s := newLatencySim(1, newPipeline(6, "a"), viaGateway(60, func(_ *rand.Rand, instance, _ int) time.Duration {
		return []time.Duration{100 * ms, 12 * ms, 2 * ms}[min(instance, 2)]
	}))
	s.advance(60)
	past := History{Service: "s", Ticks: roundTrip(t, s.ticks), Contract: contract, FirstTick: 1, LastTick: 60}
	for x := range s.Health("s").Instances() {
		past.Instances = append(past.Instances, InstanceHistory{Instance: *x.Record, RegisteredAt: x.State.RegisteredAt})
	}
	for check, want := range map[eligibility.LatencyCheck][]uint32{
		contract.Latency:                        {1},
		{Ratio: 3, Floor: 0.005}:                {1, 2},
		{Ratio: 100, Floor: 0.02}:               nil,
		{Ratio: 3, Floor: 0.02, Disabled: true}: nil,
	} {
		proposed := contract
		proposed.Latency = check
		var got []uint32
		for _, tr := range Replay(past, &proposed).Transitions {
			if tr.To == eligibility.Ineligible && !slices.Contains(got, tr.NumericID) {
				got = append(got, tr.NumericID)
			}
		}
		if slices.Sort(got); !slices.Equal(got, want) {
			t.Errorf("%+v: ejected %v, want %v", check, got, want)
		}
	}
}
