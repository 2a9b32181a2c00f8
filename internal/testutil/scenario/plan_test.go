package scenario

import (
	"slices"
	"strings"
	"testing"
	"time"
)

func TestPlan_RoundTripsAndExtends(t *testing.T) {
	plan := NewPlan(7, 6)
	parsed, err := ParsePlan(plan.String())
	if err != nil || !slices.EqualFunc(plan, parsed, slices.Equal) {
		t.Errorf("the parsed plan differs: %v\n%s", err, parsed)
	}
	if !strings.HasPrefix(NewPlan(7, 9).String(), plan.String()) || NewPlan(8, 6).String() == plan.String() {
		t.Error("a plan must depend on its seed, and not on its length")
	}
}

func TestPlan_CoversEveryActionWithAtMostTwoFaults(t *testing.T) {
	for seed := range uint64(20) {
		plan := NewPlan(seed, 30)
		for _, a := range slices.Concat(operations, faults) {
			if !slices.ContainsFunc(slices.Concat(plan...), func(s Step) bool { return s.Action == a.name && kindOf(s.Target)&a.targets != 0 }) {
				t.Errorf("seed %d never draws %s", seed, a.name)
			}
		}
		for _, round := range plan {
			for _, s := range round {
				active := slices.DeleteFunc(slices.Clone(round), func(f Step) bool { return f.At > s.At || f.At+f.Length <= s.At })
				if len(active) > 2 {
					t.Errorf("seed %d has these faults at once: %v", seed, active)
				}
			}
		}
	}
}

// A run of ten minutes has at least four rounds.
func TestPlan_ShortRunHasAWholeRolloutDuringAWrongCheck(t *testing.T) {
	const rolloutTime = 10*time.Second + podGracePeriod
	missed := 0
	for seed := range uint64(1000) {
		if !slices.ContainsFunc(NewPlan(seed, 4), func(round Round) bool {
			i := slices.IndexFunc(round, func(s Step) bool { return s.Action == "wrong-check" })
			return i >= 0 && slices.ContainsFunc(round, func(s Step) bool {
				return s.Action == "rollout" && s.At > round[i].At && s.At+rolloutTime < round[i].At+round[i].Length
			})
		}) {
			missed++
		}
	}
	if missed > 10 {
		t.Errorf("%d of 1000 seeds have none", missed)
	}
}

func TestParsePlan_RejectsInvalidSteps(t *testing.T) {
	for _, text := range []string{
		"", "1s web-1 restart", "round\n1s web-1 explode", "round\nsoon web-1 restart", "round\n1s pods-1 restart",
		"round\n1s web-1 scale 99", "round\n1s region kill leader", "round\n1s region kill leader for ever",
	} {
		if _, err := ParsePlan(text); err == nil {
			t.Errorf("%q was accepted", text)
		}
	}
}

func TestShorten_KeepsOnlyWhatTheFailureNeeds(t *testing.T) {
	deploy := Step{At: time.Minute, Target: "web-1", Action: "deploy-good", Variant: "default"}
	kill := Step{At: time.Minute, Target: region, Action: "kill", Variant: "leader", Length: time.Second}
	for name, rounds := range map[string][2]int{"one round": {3, 3}, "two rounds": {1, 3}} {
		plan := NewPlan(1, 4)
		plan[rounds[0]] = append(plan[rounds[0]], deploy)
		plan[rounds[1]] = append(plan[rounds[1]], kill)
		got := plan.Shorten("web-1", func(p Plan) bool {
			steps := slices.Concat(p...)
			return slices.Contains(steps, deploy) && slices.Contains(steps, kill)
		})
		if !slices.Equal(slices.Concat(got...), []Step{deploy, kill}) {
			t.Errorf("%s: got\n%s", name, got)
		}
	}
	if plan := NewPlan(1, 2); plan.Shorten("web-1", func(Plan) bool { return false }).String() != plan.String() {
		t.Error("a plan was shortened although no shorter one fails")
	}
}
