package evaluate

import (
	"fmt"
	"testing"

	"pgregory.net/rapid"

	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// For any interleaving: versions increase, urgent views add no endpoints and drop exited ones, a
// planned removal never overtakes an earlier addition, and the view converges.
func TestPublish_OrdersUrgentAndDeferredChanges(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		p := newPipeline(4, "a")
		p.run(60, good)
		current := p.Publish("s", true).View
		rows := map[string]registry.Instance{}
		for _, x := range p.records() {
			rows[x.ID] = x
		}
		added := []string{}                 // eligible but not yet published
		mustFollow := map[string][]string{} // earlier additions, keyed by terminating instance
		publish := func(all bool) {
			before := current
			out := p.Publish("s", all)
			if !out.Changed {
				return
			}
			if out.View.Version.Compare(before.Version) != view.Newer {
				t.Fatalf("%s follows %s", out.View.Version, before.Version)
			}
			current = out.View
			if out.Deferred {
				for _, e := range current.Endpoints {
					if old, found := before.Endpoint(e.ID); e.InRotation() && (!found || !old.InRotation()) && !tripped(before, current) {
						t.Fatalf("urgent view added %s", e.ID)
					}
				}
			}
			for id, first := range mustFollow {
				if e, _ := current.Endpoint(id); e.InRotation() {
					continue
				}
				for _, a := range first {
					if e, _ := current.Endpoint(a); !e.InRotation() && !rows[a].Gone && !rows[a].Terminating {
						t.Fatalf("planned removal of %s overtook the addition of %s", id, a)
					}
				}
				delete(mustFollow, id)
			}
			if !all {
				for _, e := range current.Endpoints {
					if rows[e.ID].Gone && e.InRotation() {
						t.Fatalf("%s has exited but is in rotation", e.ID)
					}
				}
			}
		}
		put := func(x registry.Instance) {
			rows[x.ID] = x
			if x = p.addInstance(x); x.Gone {
				p.ApplyExit(x.NumericID)
			}
		}
		for step := range rapid.IntRange(1, 40).Draw(t, "steps") {
			ids := []string{}
			for _, x := range p.records() {
				if !rows[x.ID].Gone {
					ids = append(ids, x.ID)
				}
			}
			switch action := rapid.SampledFrom([]string{"add", "drain", "exit", "urgent", "all"}).Draw(t, "action"); {
			case action == "add":
				id := fmt.Sprintf("b-%03d", step)
				x := p.addInstance(registry.Instance{ID: id, Service: "s", Revision: "r", Zone: "a", Address: "127.0.0.1:1", Source: registry.Host, EverReady: true})
				rows[id] = x
				p.run(6, good)
				added = append(added, id)
			case action == "urgent" || len(ids) < 3:
				publish(false)
			case action == "all":
				publish(true)
				added = nil
			default:
				x := rows[rapid.SampledFrom(ids).Draw(t, "instance")]
				if action == "drain" {
					x.Terminating = true
					if e, _ := current.Endpoint(x.ID); e.InRotation() {
						mustFollow[x.ID] = append([]string{}, added...)
					}
				} else {
					x.Gone = true
				}
				put(x)
				p.run(1, nil)
				publish(false)
			}
		}
		publish(true)
		truth := p.Publish("s", true)
		if truth.Changed || viewdiff.DigestOf(truth.View) != viewdiff.DigestOf(current) || truth.View.Shed {
			t.Fatal("changes remain after a full publication")
		}
	})
}

// tripped reports whether the guard may have returned instances to rotation between two views.
func tripped(before, after *view.Service) bool {
	for _, m := range after.Zones {
		if m.DegradedConfidence {
			return true
		}
	}
	return len(before.Zones) != len(after.Zones)
}
