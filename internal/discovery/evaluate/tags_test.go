package evaluate

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/resolver/resolvertest"
	"github.com/fairlead-platform/fairlead/view"
)

func TestPublish_TagChangeAloneUpdatesView(t *testing.T) {
	p := newPipeline(2, "a")
	p.addInstance(registry.Instance{ID: "z-new", Service: "s", Revision: "new", Zone: "a", Address: "127.0.0.1:2", Source: registry.Host})
	route := func(tag string) routing.Route {
		splits := []routing.Split{
			{Revision: "r", Percent: 100, Group: "r", Allowed: []string{"r"}},
			{Revision: "new", Group: "new", Allowed: []string{"new"}},
		}
		splits[1].Tag = tag
		return routing.Route{Service: "s", Splits: splits}
	}
	publish := func() *view.Service {
		t.Helper()
		p.run(60, good)
		out := p.Publish("s", true)
		if out.View == nil {
			t.Fatal("nothing is published")
		}
		return out.View
	}
	p.SetRoute(route(""))
	before := publish()
	p.SetRoute(route("canary"))
	after := publish()
	if got := after.TaggedRevisions("canary"); len(got) != 1 || got[0] != "new" {
		t.Errorf("TaggedRevisions = %v, want [new]", got)
	}
	if after.Version == before.Version || after.Sum == before.Sum {
		t.Errorf("version or digest unchanged: %s after %s", after.Version, before.Version)
	}
	server := resolvertest.New(t)
	server.Publish(*after)
	r := server.Open(t, "s")
	if err := r.Await(t.Context(), "s"); err != nil {
		t.Fatal(err)
	}
	for range 20 {
		if pick, err := r.Pick("s", resolver.Tag("canary")); err != nil || pick.ID() != "z-new" {
			t.Fatalf("Pick = %q, %v, want z-new", pick.ID(), err)
		}
	}
	if again := publish(); again.Version != after.Version {
		t.Error("unchanged view got a new version")
	}
	p.SetRoute(route(""))
	if got := publish().TaggedRevisions("canary"); got != nil {
		t.Errorf("TaggedRevisions after removal = %v, want none", got)
	}
}
