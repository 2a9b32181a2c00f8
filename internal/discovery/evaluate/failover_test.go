package evaluate

import (
	"fmt"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

func TestHealthyPercent(t *testing.T) {
	// Each letter is an instance: Healthy, Unknown, Failing, Overridden, Starting, Terminating, Draining or
	// eXited. Lower case means the second revision.
	type step struct {
		instances     string
		desired, want int
	}
	rolling := []routing.Split{{Percent: 100, Group: "g", Allowed: []string{"a", "b"}}}
	for name, c := range map[string]struct {
		external, asleep bool
		reached          int
		splits           []routing.Split
		steps            []step
	}{
		"crashes":             {steps: []step{{"HHHH", 4, 100}, {"HHXX", 4, 50}, {"HHSS", 4, 50}, {"", 4, 0}, {"HHHS", 4, 75}}},
		"verdicts":            {steps: []step{{"UUU", 3, 100}, {"HFO", 3, 34}, {"FFF", 3, 0}}},
		"scale up":            {steps: []step{{"H", 1, 100}, {"HSSS", 4, 100}, {"HHSS", 4, 100}}},
		"scale down":          {reached: 4, steps: []step{{"HHHH", 4, 100}, {"HTTT", 1, 100}, {"HX", 1, 100}}},
		"rolling deploy":      {steps: []step{{"HHss", 2, 100}, {"HHhh", 2, 100}, {"TThh", 2, 100}}},
		"failed deploy":       {steps: []step{{"HHhh", 2, 100}, {"HHxx", 2, 100}}},
		"crashed before term": {reached: 4, steps: []step{{"HSSS", 4, 25}}},
		"asleep":              {asleep: true, steps: []step{{"", 1, 100}}},
		"handover":            {splits: []routing.Split{{Percent: 100, Group: "g", Allowed: []string{"b"}, Hold: true}}, steps: []step{{"Ts", 1, 100}}},
		"canary": {
			splits: []routing.Split{{Percent: 90, Group: "a", Allowed: []string{"a"}}, {Percent: 10, Group: "b", Allowed: []string{"b"}}},
			steps:  []step{{"Hf", 1, 90}, {"Fh", 1, 10}},
		},
		"external": {external: true, steps: []step{{"HHFF", 0, 50}, {"HDTS", 0, 100}, {"X", 0, 0}}},
	} {
		t.Run(name, func(t *testing.T) {
			e := New(view.Version{}, view.Epoch{}, 1)
			if c.splits == nil {
				c.splits = rolling
			}
			e.SetRoute(routing.Route{Service: "s", Splits: c.splits})
			e.SetAttributes("s", view.Attributes{Deployed: !c.external, ScaledToZero: c.asleep})
			for _, s := range c.steps {
				e.InstanceCounts = func(string, string) (int, int, bool) { return s.desired, c.reached, true }
				for id := range uint32(8) {
					e.RemoveInstance(id + 1)
				}
				for i, letter := range s.instances {
					addInstanceInState(e, uint32(i+1), letter)
				}
				if got := e.HealthyPercent("s"); got != s.want {
					t.Errorf("HealthyPercent with instances %q = %d, want %d", s.instances, got, s.want)
				}
			}
		})
	}
}

func addInstanceInState(e *Evaluator, id uint32, letter rune) {
	revision := "a"
	if letter >= 'a' {
		revision, letter = "b", letter-'a'+'A'
	}
	state := eligibility.State{Verdict: eligibility.Eligible}
	switch letter {
	case 'U':
		state.Verdict = eligibility.Unknown
	case 'F':
		state.Verdict = eligibility.Ineligible
	case 'D':
		state.Verdict, state.Rule = eligibility.Ineligible, eligibility.SelfReportedDraining
	}
	e.SetInstance(registry.Instance{
		ID: fmt.Sprint(id), NumericID: id, Service: "s", Revision: revision,
		EverReady: letter != 'S', Terminating: letter == 'T', Gone: letter == 'X',
	}, &state)
	e.SetOperatorEjected(id, letter == 'O')
}
