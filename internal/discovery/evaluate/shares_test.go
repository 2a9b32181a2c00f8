package evaluate

import (
	"reflect"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

func TestPublish_SharesWaitForTheirEndpoints(t *testing.T) {
	p := newPipeline(3, "a")
	split := func(revision string, percent int) routing.Split {
		return routing.Split{Revision: revision, Percent: percent, Group: revision, Allowed: []string{revision}}
	}
	p.SetRoute(routing.Route{Service: "s", Splits: []routing.Split{split("r", 100)}})
	p.run(60, good)
	first := p.Publish("s", true).View
	if !reflect.DeepEqual(first.Shares, []view.Share{{Percent: 100, Revisions: []string{"r"}}}) {
		t.Fatalf("shares = %v, want 100%% to r", first.Shares)
	}

	// Add a canary while an instance exits.
	p.addInstance(registry.Instance{ID: "z-new", Service: "s", Revision: "new", Zone: "a", Address: "127.0.0.1:2", Source: registry.Host, EverReady: true})
	p.SetRoute(routing.Route{Service: "s", Splits: []routing.Split{split("r", 50), split("new", 50)}})
	p.run(6, good)
	exited := p.records()[0]
	exited.Gone = true
	p.SetInstance(exited, nil)
	if _, evaluated := p.ApplyExit(exited.NumericID); !evaluated {
		t.Fatal("ApplyExit made no transition")
	}
	urgent := p.Publish("s", false)
	if e, _ := urgent.View.Endpoint(exited.ID); e.InRotation() || !urgent.Deferred {
		t.Fatalf("urgent view = %+v, want the exit applied and the rest deferred", urgent.View)
	}
	if _, found := urgent.View.Endpoint("z-new"); found || !reflect.DeepEqual(urgent.View.Shares, first.Shares) {
		t.Errorf("urgent view: has canary = %t, shares = %v, want false and unchanged", found, urgent.View.Shares)
	}
	all := p.Publish("s", true).View
	if _, found := all.Endpoint("z-new"); !found || !reflect.DeepEqual(all.Shares, []view.Share{{Percent: 50, Revisions: []string{"r"}}, {Percent: 50, Revisions: []string{"new"}}}) {
		t.Errorf("full view: has canary = %t, shares = %v, want true and 50/50", found, all.Shares)
	}
	p.SetRoute(routing.Route{Service: "s", Splits: []routing.Split{split("r", 100), split("new", 0)}})
	if v := p.Publish("s", true).View; len(v.Shares) != 2 || v.Shares[1].Percent != 0 {
		t.Errorf("shares = %v, want 100/0", v.Shares)
	}
}

func TestPublish_OneEndpointForEachAddress(t *testing.T) {
	for _, tc := range []struct {
		static           string
		weighted, podEnd bool
		want             []string
	}{
		{static: "10.0.0.1:80", want: []string{"pods"}},
		{static: "http://10.0.0.1/", want: []string{"pods"}},
		{static: "10.0.0.1:80", podEnd: true, want: []string{"fixed"}},
		{static: "10.0.0.1:81", want: []string{"fixed", "pods"}},
		{static: "http://10.0.0.1/other", want: []string{"fixed", "pods"}},
		{static: "10.0.0.1:80", weighted: true, want: []string{"fixed", "pods"}},
	} {
		p := newPipeline(0)
		splits := []routing.Split{{Percent: 100, Group: "s", Allowed: []string{"fixed", "pods"}}}
		if tc.weighted {
			splits = []routing.Split{{Percent: 50, Group: "a", Allowed: []string{"fixed"}}, {Percent: 50, Group: "b", Allowed: []string{"pods"}}}
		}
		p.SetRoute(routing.Route{Service: "s", Splits: splits})
		p.addInstance(registry.Instance{ID: "fixed", Service: "s", Address: tc.static, Source: registry.Static, EverReady: true}.WithGroup("fixed"))
		pod := registry.Instance{ID: "pods", Service: "s", Address: "10.0.0.1:80", Source: registry.Orchestrator, EverReady: true}
		pod = p.addInstance(pod.WithGroup("pods"))
		p.run(6, good)
		p.Publish("s", true)
		pod.Terminating = tc.podEnd
		p.SetInstance(pod, nil)
		var got []string
		for _, e := range p.Publish("s", false).View.Endpoints {
			got = append(got, e.ID)
		}
		if !reflect.DeepEqual(got, tc.want) {
			t.Errorf("%+v: endpoints = %v", tc, got)
		}
	}
}
