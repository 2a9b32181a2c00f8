package api

import (
	"testing"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

// A client that has just seen a deploy finish must get that deploy's rollout, whatever the leader has cached.
func TestGetRollout_IsNeverOlderThanTheStore(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	stored := service.Rollout{Revision: "hello-00003", Generation: 3, Phase: service.PhaseProgressing, Step: 1, Reason: service.ReasonShifting}
	w.put(service.KindDesired.Name, "hello", service.Desired{Service: "hello", Generation: 3})
	w.put(service.KindCatalog.Name, "hello", service.Catalog{
		Service: "hello", Rollout: stored, Traffic: []service.TrafficShare{{Revision: "hello-00002", Percent: 75}, {Revision: "hello-00003", Percent: 25}},
	})
	for name, tc := range map[string]struct {
		edit func(*service.Rollout)
		live bool
	}{
		"current":          {func(*service.Rollout) {}, true},
		"new leader":       {func(r *service.Rollout) { *r = service.Rollout{} }, false},
		"earlier step":     {func(r *service.Rollout) { r.Step = 0 }, false},
		"earlier revision": {func(r *service.Rollout) { r.Revision, r.Generation = "hello-00002", 2 }, false},
	} {
		w.rollout = service.RolloutStatus{Rollout: stored, Serving: 25, Waiting: true}
		tc.edit(&w.rollout.Rollout)
		resp, err := w.services.GetRollout(w.ctx, &fairleadv1.GetRolloutRequest{Service: "hello"})
		if err != nil {
			t.Fatal(err)
		}
		if r := resp.GetRollout(); r.GetRevision() != stored.Revision || r.GetStep() != 1 || r.GetPercent() != 25 || r.GetWaiting() != tc.live {
			t.Errorf("%s: rollout = %v, want step 1 of %s at 25%%, with live status: %t", name, r, stored.Revision, tc.live)
		}
	}
}

func TestCheck_IsUnfinishedUntilTheSplitIsRequestedAgain(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
	c := service.Catalog{
		Service: "hello", ObservedGeneration: 1,
		Rollout: service.Rollout{Revision: "hello-00002", Phase: service.PhaseConfirming, CheckedAt: 100, CheckGeneration: 1},
	}
	w.put(service.KindCatalog.Name, "hello", c)
	if got := state.ProgressState(service.Desired{Generation: 1}, c, nil); got != "deploying" {
		t.Errorf("the rollout is %s, want deploying", got)
	}
	latest := []*fairleadv1.TrafficTarget{{Revision: service.LatestRevision, Percent: 100}}
	if r, err := w.services.SetTraffic(w.ctx, &fairleadv1.SetTrafficRequest{Service: "hello", Traffic: latest}); err != nil || r.GetGeneration() != 2 {
		t.Errorf("got %v, %v; want generation 2", r, err)
	}
}
