package gateway

import (
	"slices"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/dataplane/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/view"
)

func TestHostIndex_VisibilityWildcardsAndTags(t *testing.T) {
	tagged := []routetable.Split{{Percent: 100, Tag: "blue"}}
	table := routetable.NewTable(view.Version{}, view.Epoch{}, []routetable.Route{
		{Service: "any", Hosts: []string{"*.example.com"}, Splits: tagged},
		{Service: "shop", Hosts: []string{"shop.example.com"}},
		{Service: "admin", Hosts: []string{"admin.example.com", "*.corp.test"}, Splits: tagged, Visibility: routetable.Internal},
		{Service: "pay", Hosts: []string{"pay.test"}, Splits: tagged, Visibility: routetable.Hidden},
		{Service: "future", Visibility: routetable.Hidden + 1},
		{Service: "gone", Deleted: true, Visibility: routetable.Internal},
	})
	ix := buildIndex(table, func(r routetable.Route) *service {
		return &service{name: r.Service, deleted: r.Deleted, chooser: dispatch.NewSplitChooser(r.Splits)}
	})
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
		for i, hosts := range []*hostIndex{ix.public, ix.internal} {
			if to, ok := hosts.find(host); ok {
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
