package routing

import (
	"fmt"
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

func TestRestoredRules_KeepNewerProtection(t *testing.T) {
	const name, password = "httproute.a", `{"users": {"u": "new"}}`
	written := func(sequence, at uint64, list string) []Route {
		return []Route{{Service: name, Sequence: sequence, Rules: fmt.Sprintf(`[{"created": %d, "written": %d, "rules": [%s]}]`, sequence, at, list)}}
	}
	route := func(sequence uint64, protection string) []Route {
		return written(sequence, sequence, `{"matches": [{}], "protection": `+protection+`}`)
	}
	for title, tc := range map[string]struct {
		epoch, counter uint64
		next           []Route
		kept           bool
	}{
		"removed by a user":              {1, 60, route(60, "null"), false},
		"deleted by a user":              {2, 60, nil, false},
		"restored without it":            {1001, 60, route(10, "null"), true},
		"restored with an old password":  {1001, 60, route(10, `{"users": {"u": "old"}}`), true},
		"restored with it":               {1001, 60, route(10, password), false},
		"restored without the route":     {1001, 60, nil, true},
		"replaced with an earlier copy":  {2, 20, nil, true},
		"restored from a longer past":    {1001, 60, written(55, 10, `{"matches": [{}]}`), true},
		"restored as deleted":            {1001, 60, written(10, 10, ""), true},
		"created by a scoped user since": {1001, 20, written(20, 0, `{"matches": [{}]}`), true},
		"deleted since the restore":      {1001, 20, written(20, 51, ""), false},
		"changed since the restore":      {1001, 20, written(20, 51, `{"matches": [{}]}`), false},
	} {
		check := func(t *testing.T, protected []Route) {
			var c *TableCache
			apply := func(epoch, counter uint64, routes []Route, want []Route, orphan bool) {
				t.Helper()
				table := NewTable(view.Version{Incarnation: "i", Epoch: epoch, Counter: counter}, view.Epoch{Incarnation: "i", Number: epoch}, routes)
				next, _, err := c.Apply(table.FullDelta(), ApplyOptions{Authenticated: true})
				c = RestoreTable(next.Snapshot(), nil)
				got := c.Serving().Routes()
				if err != nil || len(got) != len(want) || len(got) > 0 && got[0].Sequence != want[0].Sequence || (c.Denials()[name] != "") != orphan {
					t.Fatalf("the gateway serves %v, want %v; denials: %v; error: %v", got, want, c.Denials(), err)
				}
			}
			want := tc.next
			if apply(1, 50, protected, protected, false); tc.kept {
				want = protected
			}
			apply(tc.epoch, tc.counter, tc.next, want, tc.kept)
			apply(tc.epoch+1, tc.counter+1, tc.next, want, tc.kept)
			if tc.kept { // a scoped user's write changes nothing
				apply(tc.epoch+1, tc.counter+2, written(tc.counter+2, 0, `{"matches": [{}]}`), want, true)
			}
			apply(tc.epoch+1, tc.counter+3, route(tc.counter+3, "null"), route(tc.counter+3, "null"), false)
		}
		t.Run(title, func(t *testing.T) {
			check(t, route(50, password))
			check(t, written(50, 0, `{"matches": [{}], "protection": `+password+`}`)) // created by a scoped user
		})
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

func TestLostRules_ReplaceOnlyRulesFromTheRestoredStore(t *testing.T) {
	const name = "httproute.a"
	open := `[{"name": "httproute.a", "rules": [{"matches": [{}]}]}]`
	closed := `[{"name": "httproute.a", "rules": [{"matches": [{}], "protection": {"users": {"u": "p"}}}]}]`
	denials := rules.DenyProtected(closed)
	lost := `[{"` + rules.LostMarker + `":true,` + denials[2:]
	type table struct {
		epoch uint64
		rules string
	}
	for title, tc := range map[string]struct {
		tables []table
		want   string
	}{
		"joined after the restore": {[]table{{1001, open}, {1001, lost}, {1001, lost}}, denials},
		"reported the route":       {[]table{{1, closed}, {1001, open}, {1001, lost}, {1001, lost}}, closed},
		"returned late":            {[]table{{1, closed}, {1001, lost}, {1001, lost}}, closed},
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
