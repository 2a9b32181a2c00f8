package routing

import (
	"slices"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/view"
)

func TestRejectedRules_DenyWhatTheyProtect(t *testing.T) {
	text := `[{"name": "httproute.a", "rules": [{"matches": [{}]}, {"matches": [{"path": "/admin"}], "protection": {"future": 1}}]}]`
	table := NewTable(view.Version{Incarnation: "i", Epoch: 1, Counter: 1}, view.Epoch{Incarnation: "i", Number: 1}, []Route{{Service: "httproute.a", Rules: text}})
	c, _, err := (*TableCache)(nil).Apply(table.FullDelta(), ApplyOptions{Authenticated: true, Validate: Route.Validate})
	if err != nil || len(c.NackReasons()) != 1 {
		t.Fatal(err, c.NackReasons())
	}
	r, _ := RestoreTable(c.Snapshot(), Route.Validate).Serving().Route("httproute.a")
	if sets, _ := rules.Decode(r.Rules); len(sets) != 1 || len(sets[0].Rules) != 1 || !sets[0].Rules[0].Protection.Restricts() {
		t.Errorf("the gateway serves %s", r.Rules)
	}
}

func TestLostRules_StayIfTheyProtectAnOrphan(t *testing.T) {
	set := func(name, host, backend, protection string) Route {
		return Route{Service: "httproute." + name, Rules: `[{"hosts": ["` + host + `"], "rules": [{"matches": [{}], "backends": [{"service": "` +
			backend + `"}], "protection": ` + protection + `}]}]`}
	}
	old, newer := Route{Service: "old"}, Route{Service: "newer", Hosts: []string{"b.test/api"}}
	var c *TableCache
	for i, step := range []struct {
		routes  []Route
		orphans []string
	}{
		{[]Route{old, newer, set("a", "a.test", "newer", "{}"), set("b", "b.test", "old", "{}"), set("c", "c.test", "old", "{}"), set("d", "a.test", "newer", "null")}, nil},
		{[]Route{old}, []string{"httproute.a", "httproute.b", "newer"}},
		{[]Route{old}, []string{"httproute.a", "httproute.b", "newer"}},
		{[]Route{old, newer}, []string{"httproute.a", "httproute.b"}},
		{[]Route{old, newer, set("a", "a.test", "newer", "{}"), {Service: "httproute.b", Rules: `[{"written": 1}]`}}, nil},
		{[]Route{old, newer}, nil},
	} {
		table := NewTable(view.Version{Incarnation: "i", Epoch: 1, Counter: uint64(i + 1)}, view.Epoch{Incarnation: "i", Number: 1}, step.routes)
		var err error
		if c, _, err = c.Apply(table.FullDelta(), ApplyOptions{Authenticated: true}); err != nil || !slices.Equal(c.Orphaned(), step.orphans) ||
			len(c.Serving().Routes()) != len(step.routes)+len(step.orphans) {
			t.Fatalf("step %d: the orphans are %v (%v), want %v", i, c.Orphaned(), err, step.orphans)
		}
	}
}

func TestKeepsProtection_OfEachBackend(t *testing.T) {
	to := func(backends ...rules.Backend) []*rules.Set {
		return []*rules.Set{{Rules: []rules.Rule{{Backends: backends, Protection: &rules.Protection{}}}}}
	}
	a, b := rules.Backend{Service: "a", Weight: 1}, rules.Backend{Service: "b"}
	if rules.KeepsProtection(to(a), to(b)) || !rules.KeepsProtection(to(a), to(rules.Backend{Service: "a", Weight: 2}, b)) {
		t.Error("want protection to be kept exactly if it still covers each back end")
	}
}

func TestLostRules_StayOnlyOnTheGatewaysThatHadThem(t *testing.T) {
	const name = "httproute.a"
	open := `[{"name": "httproute.a", "rules": [{"matches": [{}]}]}]`
	closed := `[{"name": "httproute.a", "rules": [{"matches": [{}], "protection": {"users": {"u": "p"}}}]}]`
	denials := rules.DenyProtected(`[{"kept": 1,` + closed[2:])
	lost := `[{"` + rules.LostMarker + `":true,` + denials[2:]
	narrowed := `[{"` + rules.LostMarker + `":true, "name": "httproute.a", "kept": 1}]`
	type table struct {
		epoch uint64
		rules string
	}
	for title, tc := range map[string]struct {
		tables []table
		want   string
	}{
		"joined after the restore": {[]table{{1001, open}, {1001, lost}, {1001, lost}}, denials},
		"had another password":     {[]table{{1001, open}, {1001, closed}, {1001, lost}, {1001, lost}}, denials},
		"had narrower rules":       {[]table{{1, open}, {1001, narrowed}, {1001, narrowed}}, open},
		"had the wider rules":      {[]table{{1001, closed}, {1001, open}, {1001, narrowed}}, ""},
		"had the rules":            {[]table{{1, closed}, {1001, lost}, {1001, lost}}, closed},
	} {
		var c *TableCache
		for i, next := range tc.tables {
			version := view.Version{Incarnation: "i", Epoch: next.epoch, Counter: uint64(i + 1)}
			received := NewTable(version, view.Epoch{Incarnation: "i", Number: next.epoch}, []Route{{Service: name, Sequence: version.Counter, Rules: next.rules}})
			applied, _, err := c.Apply(received.FullDelta(), ApplyOptions{Authenticated: true, Validate: Route.Validate})
			if err != nil {
				t.Fatal(err)
			}
			c = RestoreTable(applied.Snapshot(), Route.Validate)
		}
		if got, _ := c.Serving().Route(name); got.Rules != tc.want {
			t.Errorf("%s: the gateway serves %s, want %s", title, got.Rules, tc.want)
		}
	}
}

func TestCache_OrphanLosesAReassignedTCPPort(t *testing.T) {
	var c *TableCache
	for i, name := range []string{"lost", "next"} {
		routes := []Route{{Service: name, TCP: TCPPort{Number: 6000}}}
		table := NewTable(view.Version{Incarnation: "i", Epoch: 1, Counter: uint64(i + 1)}, view.Epoch{Incarnation: "i", Number: 1}, routes)
		var err error
		if c, _, err = c.Apply(table.FullDelta(), ApplyOptions{Authenticated: true}); err != nil {
			t.Fatal(err)
		}
	}
	if r, served := c.Serving().Route("lost"); !served || r.TCP.Number != 0 {
		t.Errorf("the orphan is %+v", r)
	}
}
