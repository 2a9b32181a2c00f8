package dispatch

import (
	"slices"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

func TestSetLimit(t *testing.T) {
	q, a := NewQueue(), &Instance{ID: "a", FromView: true}
	q.SetRules(&Rules{FromView: true, Untagged: true, MaxWaiting: 10})
	submit := func() []Command { return q.Submit(&Request{Deadline: time.Minute}, 0) }
	all, none := func(string) bool { return true }, func(string) bool { return false }
	check := func(step string, commands []Command, want ...Verb) {
		t.Helper()
		var got []Verb
		for _, c := range commands {
			if c.Request != nil {
				got = append(got, c.Verb)
			}
		}
		if !slices.Equal(got, want) {
			t.Fatalf("%s: decisions = %v, want %v", step, got, want)
		}
	}
	q.AddCredits("hosted", "r", "", 5)
	check("only a host's instance", submit(), Reject)
	q.Register(a)
	q.SetLimit(1, all)
	check("below the limit", submit(), Grant)
	check("at the limit", submit())
	check("limit raised", q.SetLimit(2, all), Grant)
	check("at the new limit", submit())
	check("limit lowered", q.SetLimit(1, all))
	check("still at the limit", q.Release(a))
	check("below it again", q.Release(a), Grant)
	q.ReleaseRefused(a)
	check("suspended", submit(), Reject)
	q.SetLimit(1, all)
	check("resumed", submit(), Grant)
	check("queued", submit())
	check("no longer listed", q.SetLimit(1, none), Reject)
	if q.Release(a); a.InFlight() != 0 || a.Credits() != 0 {
		t.Errorf("the drained instance has %d requests and %d credits", a.InFlight(), a.Credits())
	}
}

func TestEvaluateOutliers_EjectsInstanceFromView(t *testing.T) {
	q := NewQueue()
	split := routing.Split{Percent: 100, Group: "g", Allowed: []string{routing.AnyRevision}}
	q.SetRules(RulesByGroup(view.Version{}, routing.Route{ViewConcurrency: 1, Splits: []routing.Split{split}})["g"])
	for _, id := range []string{"a", "b"} {
		q.Register(&Instance{ID: id, Revision: "vms", FromView: true})
	}
	q.SetLimit(1, func(string) bool { return true })
	ejections, _ := q.EvaluateOutliers(map[string]Results{"a": {Failed: 50}, "b": {OK: 50}}, true, time.Second)
	if len(ejections) != 1 || q.Selectable(q.Instance("a")) {
		t.Errorf("ejections = %v, want that of a", ejections)
	}
}

func TestUpgrades_HoldACreditOnlyDuringTheDrain(t *testing.T) {
	q := NewQueue()
	inst, _ := q.AddCredits("a", "r", "", 1)
	check := func(step string, commands []Command, returned int) {
		t.Helper()
		if len(commands) == 0 || commands[0].Verb != ReturnCredits || commands[0].N != returned {
			t.Fatalf("%s: commands = %+v, want a return of %d first", step, commands, returned)
		}
	}
	q.BeginUpgrade(inst, 1)
	check("recall", q.ReturnCredits("a", 1), 1)
	check("withdrawal", q.Terminate("a"), -1)
	if commands := q.Terminate("a"); len(commands) != 1 || inst.Credits() != 1 {
		t.Fatalf("a repeated withdrawal led to %+v and %d credits", commands, inst.Credits())
	}
	check("closed", q.EndUpgrade(inst), 1)
}
