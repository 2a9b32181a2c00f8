package dispatch_test

import (
	"testing"

	"pgregory.net/rapid"

	"github.com/fairlead-platform/fairlead/internal/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

func TestChooser_FollowsPercentages(t *testing.T) {
	c := dispatch.NewSplitChooser([]routing.Split{{Percent: 90}, {Percent: 0, Tag: "try"}, {Percent: 10}})
	var n [3]int
	for i := range 10_000 {
		n[c.Choose("", uint32(uint64(i)<<32/10_000))]++
	}
	if n[0] < 8999 || n[0] > 9001 || n[1] != 0 || n[0]+n[2] != 10_000 {
		t.Errorf("counts = %v, want about [9000 0 1000]", n)
	}
	if got := c.Choose("try", 0); got != 1 {
		t.Errorf("Choose(try) = %d, want 1", got)
	}
	if got := c.Choose("other", 0); got != -1 {
		t.Errorf("Choose(other) = %d, want -1", got)
	}
	if got := dispatch.NewSplitChooser(nil).Choose("", 0); got != -1 {
		t.Errorf("Choose without splits = %d, want -1", got)
	}
}

func TestChooser_SkipsZeroPercentSplits(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		a := rapid.IntRange(0, 100).Draw(t, "percent")
		splits := []routing.Split{{Percent: a}, {Percent: 0}, {Percent: 100 - a}}
		i := dispatch.NewSplitChooser(splits).Choose("", rapid.Uint32().Draw(t, "draw"))
		if i < 0 || splits[i].Percent == 0 {
			t.Fatalf("chose split %d, which has no traffic", i)
		}
	})
}

func TestRules_SharedGroupIntersectsRevisions(t *testing.T) {
	r := dispatch.RulesByGroup(view.Version{Incarnation: "7f"}, routing.Route{Splits: []routing.Split{
		{Group: "g", Percent: 100, Allowed: []string{"a", "b"}},
		{Group: "g", Tag: "t", Allowed: []string{"b", "c"}},
	}})["g"]
	if r.AllowsRevision("a", "") || !r.AllowsRevision("b", "") || r.AllowsRevision("c", "") || !r.Untagged || !r.AcceptsTag("t") {
		t.Errorf("the rules are %+v", r)
	}
	if n := len(dispatch.RulesByGroup(view.Version{}, routing.Route{Deleted: true, Splits: []routing.Split{{Group: "g"}}})); n != 0 {
		t.Errorf("a deleted route has rules for %d groups", n)
	}
}

func TestRules_SharedGroupIntersectsUIDs(t *testing.T) {
	r := dispatch.RulesByGroup(view.Version{Incarnation: "7f"}, routing.Route{Splits: []routing.Split{
		{Group: "g", Percent: 100, Allowed: []string{"a", "b"}, RevisionUIDs: []string{"1", "2"}},
		{Group: "g", Tag: "t", Allowed: []string{"b", "a"}, RevisionUIDs: []string{"2"}},
	}})["g"]
	if !r.AllowsRevision("b", "2") || r.AllowsRevision("b", "1") || r.AllowsRevision("b", "") || !r.AllowsRevision("a", "1") {
		t.Errorf("the rules are %+v", r)
	}
}

func TestQueue_HoldQueuesRequests(t *testing.T) {
	route := routing.Route{Splits: []routing.Split{
		{Group: "g", Percent: 100, Allowed: []string{"b"}, Hold: true},
		{Group: "g", Tag: "t", Allowed: []string{"b"}},
	}}
	q := dispatch.NewQueue()
	q.AddCredits("i", "b", "", 3)
	q.SetRules(dispatch.RulesByGroup(view.Version{Incarnation: "7f", Counter: 1}, route)["g"])
	if cs := q.Submit(&dispatch.Request{Deadline: 1}, 0); len(cs) != 1 || cs[0].Verb != dispatch.ReportDemand || q.Waiting() != 1 {
		t.Fatalf("with Hold: commands = %+v, %d queued", cs, q.Waiting())
	}
	route.Splits[0].Hold = false
	cs := q.SetRules(dispatch.RulesByGroup(view.Version{Incarnation: "7f", Counter: 2}, route)["g"])
	if len(cs) == 0 || cs[0].Verb != dispatch.Grant || cs[0].Rules.TableVersion.Counter != 2 {
		t.Errorf("after clearing Hold: commands = %+v, want a grant", cs)
	}
}
