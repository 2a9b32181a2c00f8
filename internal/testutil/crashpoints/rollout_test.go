package crashpoints_test

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
)

// analyzer reports steady traffic, and errors from the release "bad" once it has most of the requests.
type analyzer struct {
	w     *cluster
	epoch time.Time
}

func (a analyzer) fails(revision string) bool {
	if !a.w.hasBadRelease.Load() || revision != "hello-00002" {
		return false
	}
	return a.share(revision) >= 50
}

func (a analyzer) share(revision string) (percent int) {
	route, _ := a.w.gateways.Gateway("g1").Table().Route(name)
	for _, s := range route.Splits {
		if s.Revision == revision {
			percent += s.Percent
		}
	}
	return percent
}

func (a analyzer) Compare(k canary.Key, _ canary.Options) canary.Result {
	out := canary.Result{Compared: uint64(time.Since(a.epoch).Seconds()) * 100}
	if a.fails(k.Revision) && a.share(k.Baseline) > 0 {
		out.Regression = canary.ErrorRate
	}
	return out
}

func (a analyzer) Suspect(_, revision, _ string, _ canary.Options) canary.Suspicion {
	if a.fails(revision) {
		return canary.Suspicion{Kind: canary.ErrorRate}
	}
	return canary.Suspicion{}
}

func (analyzer) Rehearsals(_, _ string) canary.RehearsalState { return canary.RehearsalsOver }

func (analyzer) Accusation(_, _, _ string) canary.Accusation { return canary.Accusation{} }

func (analyzer) CallersOf(string) []string               { return nil }
func (analyzer) Recent(string) canary.Seconds            { return nil }
func (analyzer) SlowStart(string) ([]int, time.Duration) { return nil, 0 }

func rolloutOperations() []operation {
	deploy := func(release string, s service.Strategy) func(*cluster) {
		return func(w *cluster) {
			w.hasBadRelease.Store(release == "bad")
			w.applyCommand(func(d service.Desired, c service.Catalog, revs []service.Revision, _ []saga.Record) (service.Desired, error) {
				e := service.DeployEdit{Template: d.Template, StrategyOverride: s}
				e.Template.Command = []string{release}
				return service.Deploy(&d, d.Service, e, c, revs)
			})
		}
	}
	rolledBack := func(instances int) expected {
		e := allTrafficTo("one", instances, 2)
		e.failed = true
		return e
	}
	half := service.Strategy{Canary: []int{50}, StepDuration: 5 * time.Second}
	bounded := half
	bounded.MaxSurge = "1"
	return []operation{
		{name: "canary", prepare: deployOne, request: deploy("two", half), want: allTrafficTo("two", 1, 2)},
		{
			name: "canary with a surge limit that is rolled back", prepare: func(w *cluster) { w.deployFirst(func(d *service.Desired) { d.Instances = 2 }) },
			request: deploy("bad", bounded), want: rolledBack(2),
		},
		{
			name: "automatic rollback", prepare: deployOne, request: deploy("bad", service.Strategy{}), want: rolledBack(1),
			followUp: abort, wantFinal: allTrafficTo("one", 1, 2),
		},
	}
}
