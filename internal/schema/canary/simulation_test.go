package canary_test

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	sim "github.com/fairlead-platform/fairlead/internal/testutil/canarysim"
)

// The canary benchmark runs these scenarios and others with more seeds.
const firstSeed, runs = 500_000, 20

func TestSimulation_BadCanaryIsRolledBack(t *testing.T) {
	for name, c := range map[string]struct {
		scenario sim.Scenario
		want     canary.Regression
		within   int
	}{
		"5% errors":            {sim.Scenario{Rate: 100, BaselineErrors: 0.001, Fault: sim.Fault{Errors: 0.05}}, canary.ErrorRate, 1000},
		"1% against none":      {sim.Scenario{Rate: 1000, Fault: sim.Fault{Errors: 0.01}}, canary.ErrorRate, 5000},
		"total failure":        {sim.Scenario{Rate: 100, Fault: sim.Fault{Errors: 1}}, canary.ErrorRate, 50},
		"low traffic":          {sim.Scenario{Rate: 1, Fault: sim.Fault{Errors: 0.5}}, canary.ErrorRate, 50},
		"ejected locally":      {sim.Scenario{Rate: 100, Fault: sim.Fault{Errors: 0.5, Ejected: true}}, canary.ErrorRate, 50},
		"after a long pause":   {sim.Scenario{Rate: 20, Fault: sim.Fault{Errors: 0.5, After: 900}}, canary.ErrorRate, 50},
		"latency doubled":      {sim.Scenario{Rate: 100, Fault: sim.Fault{Slowdown: 2}}, canary.Latency, 1000},
		"slow tail":            {sim.Scenario{Rate: 1000, Fault: sim.Fault{Tail: 0.05}}, canary.Latency, 5000},
		"hung":                 {sim.Scenario{Rate: 20, Fault: sim.Fault{Hung: true}}, canary.Unresponsive, 50},
		"3% in a short step":   {sim.Scenario{Rate: 30, Fault: sim.Fault{Errors: 0.03}, ShortStep: true, NoOutages: true}, canary.ErrorRate, 2000},
		"hidden by a flood":    {sim.Scenario{Rate: 100, Fault: sim.Fault{Errors: 0.05}, Lie: sim.Successes}, canary.ErrorRate, 1000},
		"5% errors, many 404s": {sim.Scenario{Rate: 100, NotFound: 0.3, Fault: sim.Fault{Errors: 0.05}}, canary.ErrorRate, 1000},
		"called by one alone":  {sim.Scenario{Rate: 100, Fault: sim.Fault{Errors: 0.05}, Workloads: 1}, canary.ErrorRate, 1000},
	} {
		all := sim.Repeat(sim.Canary, c.scenario, firstSeed, runs)
		caught := all.Within(c.within).Where(func(r sim.Run) bool { return r.Regression == c.want })
		if len(caught) < runs-1 || len(all.Promoted()) > 0 {
			t.Errorf("%s: %d of %d runs had %s within %d requests, and %d were promoted", name, len(caught), runs, c.want, c.within, len(all.Promoted()))
		}
	}
}

func TestSimulation_IdenticalCanaryIsPromoted(t *testing.T) {
	for _, s := range []sim.Scenario{
		{Rate: 4, BaselineErrors: 0.001},
		{Rate: 200, BaselineErrors: 0.001},
		{Rate: 200, BaselineErrors: 0.05},
	} {
		if n := len(sim.Repeat(sim.Canary, s, firstSeed, runs).Promoted()); n < runs {
			t.Errorf("%+v: %d of %d runs were promoted", s, n, runs)
		}
	}
}

func TestSimulation_OrdinaryDeploy(t *testing.T) {
	const runs = 8
	for name, c := range map[string]struct {
		scenario              sim.Scenario
		suspected, rolledBack int
	}{
		"identical":                {sim.Scenario{Rate: 20, BaselineErrors: 0.001, NoOutages: true}, 0, 0},
		"always flaky":             {sim.Scenario{Rate: 20, BaselineErrors: 0.2, NoOutages: true}, 0, 0},
		"total failure":            {sim.Scenario{Rate: 10, Fault: sim.Fault{Errors: 1}}, runs, runs},
		"3% errors":                {sim.Scenario{Rate: 300, BaselineErrors: 0.001, Fault: sim.Fault{Errors: 0.03}, NoOutages: true}, runs, runs},
		"latency doubled":          {sim.Scenario{Rate: 100, Fault: sim.Fault{Slowdown: 2}, NoOutages: true}, 0, 0},
		"the same, on request":     {sim.Scenario{Rate: 100, Fault: sim.Fault{Slowdown: 2}, NoOutages: true, RollbackOnLatency: true}, runs, runs},
		"hung":                     {sim.Scenario{Rate: 10, Fault: sim.Fault{Hung: true}}, runs, runs},
		"total failure, many 404s": {sim.Scenario{Rate: 10, NotFound: 0.5, Fault: sim.Fault{Errors: 1}}, runs, runs},
	} {
		all := sim.Repeat(sim.Deploy, c.scenario, firstSeed, runs)
		if s, r := len(all.Suspected()), len(all.RolledBack()); s != c.suspected || r != c.rolledBack {
			t.Errorf("%s: %d runs suspected and %d rolled back, want %d and %d", name, s, r, c.suspected, c.rolledBack)
		}
	}
	outages := sim.Repeat(sim.Deploy, sim.Scenario{Rate: 20}, firstSeed, runs)
	if s, r := len(outages.Suspected()), len(outages.RolledBack()); s == 0 || r > 0 {
		t.Errorf("shared outages: %d runs suspected and %d rolled back, want some and none", s, r)
	}
}

func TestSimulation_HealthyReleaseIsNotRolledBack(t *testing.T) {
	for name, c := range map[string]struct {
		scenario sim.Scenario
		rejected int // the most 404 responses that the checks of an ordinary deploy may cause
	}{
		"new endpoint":                 {sim.Scenario{NewEndpoint: 0.6}, 0},
		"rare new endpoint":            {sim.Scenario{NewEndpoint: 0.05}, 0},
		"more expensive requests":      {sim.Scenario{Expensive: 0.3}, 0},
		"warm-up":                      {sim.Scenario{WarmUp: 20}, 0},
		"failing dependency":           {sim.Scenario{DependencyFails: true}, 0},
		"new endpoint's backend fails": {sim.Scenario{NewEndpoint: 0.6, DependencyFails: true}, 10},
		"new endpoint, strict latency": {sim.Scenario{NewEndpoint: 0.6, RollbackOnLatency: true}, 10},
	} {
		c.scenario.Rate, c.scenario.NoOutages = 10, true
		canaries, deploys := sim.Repeat(sim.Canary, c.scenario, firstSeed, runs), sim.Repeat(sim.Deploy, c.scenario, firstSeed, runs)
		held := c.scenario.NewEndpoint > 0 && c.scenario.DependencyFails // only the canary has errors, so an operator decides
		if promoted, back := len(canaries.Promoted()), len(canaries.RolledBack())+len(deploys.RolledBack()); promoted < runs-1 && !held || back > 0 {
			t.Errorf("%s: %d of %d canaries were promoted, and %d releases were rolled back", name, promoted, runs, back)
		}
		// Only errors justify a check, and in some runs the new revision briefly has them.
		if got := deploys.Quantile(0.5, func(r sim.Run) int { return r.Rejected }); got > c.rejected {
			t.Errorf("%s: checks caused %d 404 responses, want at most %d", name, got, c.rejected)
		}
	}
}

// A baseline with a tenth of the traffic may by chance get few requests for the endpoint that it lacks.
func TestSimulation_UnluckyBaselineDoesNotRollBackNewEndpoint(t *testing.T) {
	const runs = 500
	for _, share := range []float64{0.05, 0.2, 0.8} {
		s := sim.Scenario{Rate: 40, NewEndpoint: share, DependencyFails: true, NoOutages: true}
		if n := len(sim.Repeat(sim.Deploy, s, firstSeed, runs).RolledBack()); n > runs/100 {
			t.Errorf("%+v: %d of %d runs were rolled back, want at most 1%%", s, n, runs)
		}
	}
}

func TestSimulation_Routes(t *testing.T) {
	const runs = 10
	small := func(f sim.Fault) sim.Scenario {
		return sim.Scenario{Rate: 300, BaselineErrors: 0.02, Routes: 4, FirstRoute: 0.01, Fault: f, NoOutages: true}
	}
	for name, c := range map[string]struct {
		scenario sim.Scenario
		simulate func(sim.Scenario, uint64) sim.Run
		want     canary.Regression
		route    string
	}{
		"errors on a small route":   {small(sim.Fault{Errors: 0.5}), sim.Canary, canary.ErrorRate, "0"},
		"the same, after a deploy":  {small(sim.Fault{Errors: 0.9}), sim.Deploy, canary.ErrorRate, "0"},
		"a small route is slow":     {small(sim.Fault{Slowdown: 10}), sim.Canary, canary.Latency, "0"},
		"5% errors on 32 routes":    {sim.Scenario{Rate: 100, Routes: 32, Fault: sim.Fault{Errors: 0.05}}, sim.Canary, canary.ErrorRate, ""},
		"32 identical routes":       {sim.Scenario{Rate: 300, Routes: 32, BaselineErrors: 0.05, NotFound: 0.1}, sim.Canary, "", ""},
		"32 routes, after a deploy": {sim.Scenario{Rate: 100, Routes: 32, BaselineErrors: 0.01}, sim.Deploy, "", ""},
		"a new route":               {sim.Scenario{Rate: 100, Routes: 4, FirstRoute: 0.3, NewEndpoint: 1, BaselineErrors: 0.01}, sim.Canary, "", ""},
		"a route for the tag only":  {sim.Scenario{Rate: 100, Routes: 4, FirstRoute: 0.1, FirstRouteShare: 1, FirstRouteCostly: true}, sim.Canary, "", ""},
		"a different mix":           {sim.Scenario{Rate: 100, Routes: 4, FirstRoute: 0.2, FirstRouteShare: 0.7, FirstRouteCostly: true}, sim.Canary, "", ""},
	} {
		all := sim.Repeat(c.simulate, c.scenario, firstSeed, runs)
		right := all.Where(func(r sim.Run) bool {
			return r.Regression == c.want && r.Route == c.route && r.Promoted == (c.want == "")
		})
		if len(right) < runs-1 || c.want == "" && len(all.RolledBack()) > 0 {
			t.Errorf("%s: %d of %d runs ended as expected: %+v", name, len(right), runs, all)
		}
	}
}
