package controller_test

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// baselineOf returns the revision to which the gateway sends the requests that the named one fails, and its percentage.
func (r *rolloutFixture) baselineOf(revision string) (baseline string, percent int) {
	route, _ := r.gateways.Gateway("g1").Table().Route("hello")
	for _, s := range route.Splits {
		if s.Revision == revision {
			return s.Baseline, s.Percent
		}
	}
	return "", 0
}

func TestTrial_AppliesFromTheFirstRequestWhereARollbackWould(t *testing.T) {
	for name, c := range map[string]struct {
		edit func(*service.DeployEdit)
		want string
	}{
		"a deploy": {func(*service.DeployEdit) {}, rev1},
		"a canary": {func(e *service.DeployEdit) {
			e.StrategyOverride = service.Strategy{Canary: []int{60}, StepDuration: time.Hour}
		}, rev1},
		"no automatic rollback": {func(e *service.DeployEdit) { e.StrategyOverride = service.Strategy{AutoRollback: new(false)} }, ""},
		"a plaintext baseline":  {func(e *service.DeployEdit) { e.Template.MTLS = true }, ""},
		"an exclusive handover": {func(e *service.DeployEdit) { e.Template.Handover = workload.HandoverExclusive }, ""},
	} {
		t.Run(name, func(t *testing.T) {
			withRollout(t, 1, nil, func(r *rolloutFixture) {
				r.gateways.Gateway("g1").SetLag(time.Second) // the catalog follows the routes by this much
				if err := r.tryRelease("two", c.edit); err != nil {
					r.t.Fatal(err)
				}
				served := false
				for end := time.Now().Add(30 * time.Second); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
					baseline, percent := r.baselineOf(rev2)
					if served = served || percent > 0; percent > 0 && baseline != c.want {
						r.t.Fatalf("the baseline is %q, want %q", baseline, c.want)
					}
				}
				if !served {
					r.t.Error("the revision got no traffic")
				}
			})
		})
	}
}

func TestTrial_EndsWithTheWatch(t *testing.T) {
	withRollout(t, 1, nil, func(r *rolloutFixture) {
		r.releaseAndServe("two")
		time.Sleep(watchPeriod + time.Minute)
		if baseline, _ := r.baselineOf(rev2); baseline != "" || r.sessionRevision() != "" {
			t.Errorf("the route still leads to %q and %q", baseline, r.sessionRevision())
		}
	})
}
