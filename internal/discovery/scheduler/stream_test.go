package scheduler

import (
	"context"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/store"
)

func TestTarget_ChecksResults(t *testing.T) {
	sc, target := New(Config{}, nil, 0), &Target{}
	sc.setProbers(target, proberPair{2}, false)
	sc.setProbers(target, proberPair{1}, false)
	for name, c := range map[string]struct {
		target *Target
		prober uint32
		result ProbeResult
		want   outcome.DiscardReason
	}{
		"assigned":        {target, 1, ProbeResult{Result: eligibility.Refused, Age: maxProbeAge}, ""},
		"previous prober": {target, 2, ProbeResult{}, ""},
		"other prober":    {target, 3, ProbeResult{}, evidence.NotAssigned},
		"unknown target":  {nil, 1, ProbeResult{}, outcome.UnknownInstance},
		"old":             {target, 1, ProbeResult{Age: maxProbeAge + 1}, evidence.TooOld},
		"from the future": {target, 1, ProbeResult{Age: -1}, outcome.OutOfRange},
		"unknown result":  {target, 1, ProbeResult{Result: eligibility.Refused + 1}, outcome.OutOfRange},
	} {
		if got := sc.check(c.target, c.prober, c.result); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestScheduler_ShardsDoNotWaitForItsLock(t *testing.T) {
	sc := New(Config{}, nil, 0)
	var contract eligibility.Contract
	contract.Profile.Probe, contract.ProbeInterval = true, 5
	sc.mu.Lock()
	for _, id := range []uint32{1, 2} {
		sc.Track(registry.Instance{NumericID: id, Source: registry.Static, Listening: true}, contract, evaluate.Condition{}, nil)
	}
	sc.SetCondition(1, evaluate.Condition{Starting: true})
	sc.Remove(2)
	if sc.IsSuspect(1) || sc.ProberName(1) != "" || sc.HasProbers() {
		t.Error("there is a prober")
	}
	sc.mu.Unlock()
	if kept, removed := sc.Target(1), sc.Target(2); kept.Interval != StartupInterval || removed.Check != nil {
		t.Errorf("the updates were not applied in order: %+v, %+v", kept, removed)
	}
}

func TestTrack_TargetFollowsItsZone(t *testing.T) {
	sc := New(Config{Commit: func(context.Context, []store.Write) error { return nil }}, nil, 0)
	for _, zone := range []string{"a", "b"} {
		sc.probers[zone] = newProber(ProberRecord{Name: zone, Zone: zone})
	}
	sc.scheduleFullPlan()
	sc.updateAssignments(t.Context())
	for _, zone := range []string{"a", "b"} {
		x := registry.Instance{NumericID: 1, Source: registry.Lease, Address: "10.0.0.1:80", Zone: zone, Listening: true}
		sc.Track(x, eligibility.DefaultContract(), evaluate.Condition{}, nil)
		if got := sc.Target(1).Probers(); len(got) != 1 || sc.ProberName(got[0]) != zone {
			t.Errorf("in zone %s, the probers are %v", zone, got)
		}
	}
}
