package gateway

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

func TestHostIndex_VisibilityWildcardsAndTags(t *testing.T) {
	t.Parallel()
	tagged := []routing.Split{{Percent: 100, Tag: "blue"}}
	table := routing.NewTable(view.Version{}, view.Epoch{}, []routing.Route{
		{Service: "any", Hosts: []string{"*.example.com"}, Splits: tagged},
		{Service: "shop", Hosts: []string{"shop.example.com"}},
		{Service: "admin", Hosts: []string{"admin.example.com", "*.corp.test"}, Splits: tagged, Visibility: routing.Internal},
		{Service: "pay", Hosts: []string{"pay.test"}, Splits: tagged, Visibility: routing.Hidden},
		{Service: "future", Visibility: routing.Hidden + 1},
		{Service: "gone", Deleted: true, Visibility: routing.Internal},
	})
	rt := newRequestRouter(noViews{}, "")
	rt.applyTable(table)
	ix := rt.index
	for host, want := range map[string][2]string{ // on public and internal listeners
		"A.example.com.:80":      {"any", "any"},
		"blue---a.example.com":   {"any blue", "any blue"},
		"shop.example.com":       {"shop", "shop"},
		"admin.example.com":      {"any", "admin"},
		"admin.localhost":        {"", "admin"},
		"blue---admin.localhost": {"", "admin blue"},
		"a.corp.test":            {"", "admin"},
		"gone.localhost":         {"", "gone"},

		"Shop.fairlead.internal.":        {"shop", "shop"},
		"blue---admin.fairlead.internal": {"", "admin blue"},
		"gone.fairlead.internal":         {"", "gone"},
		"pay.fairlead.internal":          {},

		"xn----7sb.example.com":        {"any", "any"},
		"blue---xn----7sb.example.com": {"any blue", "any blue"},

		"example.com": {}, ".example.com": {}, "*.example.com": {}, "a.b.example.com": {},
		"red---a.example.com": {}, "---a.example.com": {}, "blue---shop.example.com": {},
		"pay.test": {}, "pay.localhost": {}, "blue---pay.test": {}, "future.localhost": {},
	} {
		var got [2]string
		for i, kind := range []ListenerKind{HTTPListener, InternalListener} {
			ctx := context.WithValue(t.Context(), listenerKey{}, servedListener{kind: kind})
			if to := ix.selectTarget((&http.Request{Host: host, RemoteAddr: "127.0.0.1:1"}).WithContext(ctx)); to.svc != nil {
				got[i] = strings.TrimSpace(to.svc.name + " " + to.tag)
			}
		}
		if got != want {
			t.Errorf("%s selects %q, want %q", host, got, want)
		}
	}
	want := []string{"*.example.com", "any.localhost", "shop.example.com", "shop.localhost"}
	if !slices.Equal(ix.public.names, want) {
		t.Errorf("public names = %q, want %q", ix.public.names, want)
	}
}

// describeRouter lists what each host name selects, and the queues with their rules.
func describeRouter(rt *requestRouter, hosts []string) (out []string) {
	for _, ix := range []*hostIndex{&rt.index.public, &rt.index.internal} {
		out = append(out, fmt.Sprint(ix.names, len(ix.claims), len(ix.wildcards)))
		for _, host := range hosts {
			if to, _ := ix.find(strings.Replace(host, "*", "www", 1)); to.svc != nil {
				out = append(out, fmt.Sprint(host, " selects ", to.svc.name, to.svc.sequence))
			}
		}
	}
	var queues []string
	for _, gq := range rt.allQueues() {
		queues = append(queues, fmt.Sprint(gq.key, gq.q.Rules().Splits, gq.tableVersionLocked(gq.q.Rules())))
	}
	slices.Sort(queues)
	return append(out, queues...)
}

func TestApplyTable_MatchesFullBuild(t *testing.T) {
	t.Parallel()
	hosts := []string{"a.test", "b.test", "*.test", "s0", "s1.localhost", "s2.fairlead.internal"}
	random, rt := rand.New(rand.NewPCG(1, 1)), newRequestRouter(noViews{}, "")
	var table *routing.Table
	for sequence := uint64(1); sequence <= 1000; sequence++ {
		changes := routing.Changes{Sequence: sequence}
		for range 1 + random.IntN(2) {
			r := routing.Route{
				Service: fmt.Sprint("s", random.IntN(5)), Sequence: sequence, Deleted: random.IntN(4) == 0,
				Visibility: routing.Visibility(random.IntN(3)), Hosts: []string{hosts[random.IntN(len(hosts))]},
			}
			if !r.Deleted {
				r.Splits = []routing.Split{{Percent: 100, Group: fmt.Sprint("g", random.IntN(2))}}
			}
			changes.Add(r.Service, r, random.IntN(4) > 0)
		}
		table = table.With(view.Epoch{Incarnation: "7f", Number: 1}, changes)
		fresh := newRequestRouter(noViews{}, "")
		rt.applyTable(table)
		fresh.applyTable(table)
		if got, want := describeRouter(rt, hosts), describeRouter(fresh, hosts); !slices.Equal(got, want) {
			t.Fatalf("table %d:\n got %q\nwant %q", sequence, got, want)
		}
	}
}

func TestHostIndex_ContestedNames(t *testing.T) {
	t.Parallel()
	rt := newRequestRouter(noViews{}, "")
	rt.applyTable(routing.NewTable(view.Version{}, view.Epoch{}, []routing.Route{
		{Service: "gone", Sequence: 1, Deleted: true, Hosts: []string{"a.test"}},
		{Service: "old", Sequence: 2, Hosts: []string{"a.test", "new.localhost", "gone.localhost", "new"}},
		{Service: "new", Sequence: 3, Hosts: []string{"a.test"}},
	}))
	for host, want := range map[string]string{"a.test": "old", "new.localhost": "new", "gone.localhost": "old", "new": "new"} {
		if to, _ := rt.index.public.find(host); to.svc.name != want {
			t.Errorf("%s selects %s, want %s", host, to.svc.name, want)
		}
	}
}

func TestApplyTable_CostDoesNotGrowWithRoutes(t *testing.T) {
	allocations := func(routes int) float64 {
		route := func(i int, sequence uint64) routing.Route {
			return routing.Route{Service: fmt.Sprint("s", i), Sequence: sequence, Splits: []routing.Split{{Percent: 100, Group: "g"}}}
		}
		var all routing.Changes
		for i := range routes {
			all.Routes = append(all.Routes, route(i, 1))
		}
		rt, table, sequence := newRequestRouter(noViews{}, ""), new(routing.Table).With(view.Epoch{}, all), uint64(1)
		rt.applyTable(table)
		return testing.AllocsPerRun(10, func() {
			sequence++
			table = table.With(view.Epoch{}, routing.Changes{Sequence: sequence, Routes: []routing.Route{route(0, sequence)}})
			rt.applyTable(table)
		})
	}
	if few, many := allocations(50), allocations(5000); many > few+10 {
		t.Errorf("one change makes %.0f allocations among 5,000 routes, and %.0f among 50", many, few)
	}
}

func TestHostIndex_AliasWinsOverHostName(t *testing.T) {
	t.Parallel()
	const name = "pay.books.svc.cluster.local"
	ix, owner := newRouteIndex(), &service{name: "pay", sequence: 2, aliases: []string{name}}
	ix.update([]*service{{name: "other", sequence: 1, hosts: []string{name}}, owner}, nil, nil)
	if got, _ := ix.internal.find(name); got.svc != owner {
		t.Errorf("%s leads to %+v, want the service that has the alias", name, got.svc)
	}
}
