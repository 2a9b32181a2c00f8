package assemble

import (
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

func route(revisions ...string) routing.Route {
	r := routing.Route{Service: "s"}
	for _, x := range revisions {
		r.Splits = append(r.Splits, routing.Split{Revision: x, Group: x, Allowed: []string{x}})
	}
	return r
}

// healthyInstances returns n eligible members of a revision in one zone.
func healthyInstances(revision, zone string, n int) (all []Instance) {
	for i := range n {
		all = append(all, Instance{
			Endpoint:        view.Endpoint{ID: fmt.Sprintf("%s-%s-%04d", revision, zone, i), Revision: revision, Zone: zone, Address: "127.0.0.1:1", Weight: 1000, Verdict: view.Eligible},
			SlowStartFactor: 1000, SlowStartDone: true, EverReady: true,
		})
	}
	return all
}

func eject(instances []Instance, n int) []Instance {
	for i := range n {
		instances[i].Verdict, instances[i].Weight = view.Ineligible, 0
	}
	return instances
}

func degradedZones(s view.Service) (zones []string) {
	for _, m := range s.Zones {
		if m.DegradedConfidence {
			zones = append(zones, m.Group+"/"+m.Zone)
		}
	}
	return zones
}

func TestGuard_TripsBelowFraction(t *testing.T) {
	for _, x := range []struct {
		name      string
		instances []Instance
		left      int
		trips     int
	}{
		{"1 of 3 single-instance zones ejected", eject(append(append(healthyInstances("r", "a", 1), healthyInstances("r", "b", 1)...), healthyInstances("r", "c", 1)...), 1), 2, 0},
		{"1 of 1 ejected", eject(healthyInstances("r", "a", 1), 1), 1, 1},
		{"1 of 2 ejected", eject(healthyInstances("r", "a", 2), 1), 1, 0},
		{"2 of 3 ejected", eject(healthyInstances("r", "a", 3), 2), 3, 1},
		{"1500 of 3000 ejected", eject(healthyInstances("r", "a", 3000), 1500), 1500, 0},
		{"1501 of 3000 ejected", eject(healthyInstances("r", "a", 3000), 1501), 3000, 1},
		{"whole zone ejected", append(eject(healthyInstances("r", "a", 3), 3), healthyInstances("r", "b", 3)...), 6, 1},
		{"small zones are pooled", append(eject(healthyInstances("r", "a", 2), 2), healthyInstances("r", "b", 2)...), 2, 0},
	} {
		t.Run(x.name, func(t *testing.T) {
			a := Assembler{}
			out := a.Assemble(route("r"), x.instances)
			if out.View.InRotation() != x.left || len(degradedZones(out.View)) != x.trips {
				t.Errorf("%d in rotation, tripped zones %v; want %d, %d zones", out.View.InRotation(), degradedZones(out.View), x.left, x.trips)
			}
		})
	}
}

func TestGuard_PreservesVerdicts(t *testing.T) {
	a := Assembler{}
	out := a.Assemble(route("r"), eject(healthyInstances("r", "a", 4), 3))
	ineligible := 0
	for _, e := range out.View.Endpoints {
		if e.Verdict == view.Ineligible {
			ineligible++
		}
		if e.Weight != view.FullWeight {
			t.Errorf("weight = %d, want FullWeight", e.Weight)
		}
	}
	if ineligible != 3 || len(out.ActivatedGuards) != 1 {
		t.Errorf("%d ineligible, %d trips, want 3, 1", ineligible, len(out.ActivatedGuards))
	}
}

func TestGuard_IgnoresNeverReadyAndTerminating(t *testing.T) {
	instances := healthyInstances("r", "a", 6)
	for i := range 3 { // half of the instances are still starting
		instances[i].EverReady, instances[i].Verdict = false, view.Unknown
	}
	a := Assembler{}
	if out := a.Assemble(route("r"), instances); len(out.ActivatedGuards) != 0 || out.View.InRotation() != 3 {
		t.Errorf("never ready: %d trips, %d endpoints; want none, 3", len(out.ActivatedGuards), out.View.InRotation())
	}
	instances = eject(healthyInstances("r", "a", 6), 6)
	instances[0].Terminating, instances[1].EverReady = true, false
	if out := a.Assemble(route("r"), instances); out.View.InRotation() != 4 {
		t.Errorf("tripped: %d in rotation, want 4", out.View.InRotation())
	}
}

func TestGuard_ResetsWithMarginOrScaleDown(t *testing.T) {
	a := Assembler{}
	instances := eject(healthyInstances("r", "a", 20), 11)
	if out := a.Assemble(route("r"), instances); len(out.ActivatedGuards) != 1 {
		t.Fatal("guard did not trip with 11 of 20 ejected")
	}
	instances = eject(healthyInstances("r", "a", 20), 9)
	if out := a.Assemble(route("r"), instances); len(a.ActiveGuards()) != 1 || out.View.InRotation() != 20 {
		t.Error("guard reset within its margin, at 11 of 20 healthy")
	}
	instances = eject(healthyInstances("r", "a", 20), 8)
	if out := a.Assemble(route("r"), instances); len(a.ActiveGuards()) != 0 || out.View.InRotation() != 12 {
		t.Error("guard did not reset at 12 of 20 healthy")
	}
	a.Assemble(route("r"), eject(healthyInstances("r", "a", 20), 15))
	instances = eject(healthyInstances("r", "a", 20), 15)
	for i := range 15 {
		instances[i].Removed = true
	}
	if out := a.Assemble(route("r"), instances); len(a.ActiveGuards()) != 0 || out.View.InRotation() != 5 {
		t.Error("guard did not reset after the ejected instances were removed")
	}
}

func TestGuard_HoldAndHonorModes(t *testing.T) {
	hold := Assembler{Policy: policy.FractionGuard{Mode: policy.HoldForOperator}}
	hold.Assemble(route("r"), eject(healthyInstances("r", "a", 10), 2))
	if out := hold.Assemble(route("r"), eject(healthyInstances("r", "a", 10), 7)); out.View.InRotation() != 8 {
		t.Errorf("hold: %d endpoints; want the 8 that were in rotation before", out.View.InRotation())
	}
	honor := Assembler{Policy: policy.FractionGuard{Mode: policy.HonorVerdicts}}
	if out := honor.Assemble(route("r"), eject(healthyInstances("r", "a", 10), 10)); out.View.InRotation() != 0 || len(out.ActivatedGuards) != 1 || !out.NoneHealthy {
		t.Errorf("honor: %d in rotation, %d trips, NoneHealthy = %v; want 0, 1, true", out.View.InRotation(), len(out.ActivatedGuards), out.NoneHealthy)
	}
}

func TestAssemble_UnknownAndDegradedStayInRotation(t *testing.T) {
	instances := healthyInstances("r", "a", 4)
	for i := range instances {
		instances[i].Verdict = view.Unknown
	}
	instances[0].Verdict, instances[0].Weight = view.Degraded, 300
	a := Assembler{}
	out := a.Assemble(route("r"), instances)
	if out.View.InRotation() != 4 || out.View.Endpoints[0].Weight != 300 || len(out.ActivatedGuards) != 0 {
		t.Errorf("got %+v", out.View)
	}
}

func TestAssemble_SkipsSlowStartWhenAllAreNew(t *testing.T) {
	a := Assembler{}
	fresh := healthyInstances("r", "a", 3)
	for i := range fresh {
		fresh[i].SlowStartFactor, fresh[i].SlowStartDone = 100, false
	}
	for _, e := range a.Assemble(route("r"), fresh).View.Endpoints {
		if e.Weight != view.FullWeight {
			t.Errorf("weight of %s = %d, want FullWeight", e.ID, e.Weight)
		}
	}
	fresh[0].SlowStartFactor, fresh[0].SlowStartDone = 1000, true
	out := a.Assemble(route("r"), fresh)
	if w := []int{out.View.Endpoints[0].Weight, out.View.Endpoints[1].Weight}; w[0] != 1000 || w[1] != 100 {
		t.Errorf("weights with one settled instance = %v, want [1000 100]", w)
	}
}

func TestAssemble_NoneHealthyIgnoresPlannedStop(t *testing.T) {
	a := Assembler{}
	if out := a.Assemble(route("r"), eject(healthyInstances("r", "a", 1), 1)); !out.NoneHealthy {
		t.Error("NoneHealthy is false with the only instance ejected")
	}
	gone := healthyInstances("r", "a", 1)
	gone[0].Terminating = true
	if out := a.Assemble(route("r"), gone); out.NoneHealthy {
		t.Error("NoneHealthy is true for a planned stop")
	}
}

func TestChange_RoundTrips(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		views := []*view.Service{}
		for i := range 3 {
			s := &view.Service{Name: "s", Version: view.Version{Incarnation: "i", Counter: uint64(i + 1)}}
			for id := range 6 {
				if rapid.Bool().Draw(t, "in") {
					s.Endpoints = append(s.Endpoints, view.Endpoint{ID: fmt.Sprint(id), Weight: rapid.IntRange(1, 3).Draw(t, "weight"), Verdict: view.Eligible})
				}
			}
			if rapid.Bool().Draw(t, "marked") {
				s.Zones = []view.ZoneStatus{{Group: "r", Counted: rapid.IntRange(1, 2).Draw(t, "counted")}}
			}
			views = append(views, s)
		}
		one, two := viewdiff.NewChange(views[0], views[1]), viewdiff.NewChange(views[1], views[2])
		at, err := viewdiff.Apply(views[0], one)
		if err != nil || viewdiff.DigestOf(at) != viewdiff.DigestOf(views[1]) {
			t.Fatalf("one change: %v", err)
		}
		if at, err = viewdiff.Apply(at, two); err != nil || viewdiff.DigestOf(at) != viewdiff.DigestOf(views[2]) {
			t.Fatalf("a second change: %v", err)
		}
		if _, err = viewdiff.Apply(views[1], one); err == nil {
			t.Fatal("Apply accepted the wrong base version")
		}
	})
}

func TestDigest_CoversAllContent(t *testing.T) {
	full := view.Service{
		Name: "s", Endpoints: []view.Endpoint{{ID: "i", Revision: "r", Address: "a", Zone: "z", Weight: 1, Verdict: view.Eligible}},
		Zones: []view.ZoneStatus{{Group: "g", Zone: "z", Counted: 1, InRotation: 1}},
	}
	seen := map[viewdiff.Digest]string{viewdiff.DigestOf(&full): "unchanged"}
	for name, change := range map[string]func(*view.Service, *view.Endpoint, *view.ZoneStatus){
		"name": func(s *view.Service, _ *view.Endpoint, _ *view.ZoneStatus) { s.Name = "t" }, "deleted": func(s *view.Service, _ *view.Endpoint, _ *view.ZoneStatus) { s.Deleted = true },
		"empty": func(s *view.Service, _ *view.Endpoint, _ *view.ZoneStatus) { s.Empty = true }, "id": func(_ *view.Service, e *view.Endpoint, _ *view.ZoneStatus) { e.ID = "x" },
		"revision": func(_ *view.Service, e *view.Endpoint, _ *view.ZoneStatus) { e.Revision = "x" }, "address": func(_ *view.Service, e *view.Endpoint, _ *view.ZoneStatus) { e.Address = "x" },
		"zone": func(_ *view.Service, e *view.Endpoint, _ *view.ZoneStatus) { e.Zone = "x" }, "weight": func(_ *view.Service, e *view.Endpoint, _ *view.ZoneStatus) { e.Weight = 2 },
		"verdict": func(_ *view.Service, e *view.Endpoint, _ *view.ZoneStatus) { e.Verdict = view.Unknown }, "health": func(_ *view.Service, e *view.Endpoint, _ *view.ZoneStatus) { e.HealthUnknown = true },
		"field boundary": func(_ *view.Service, e *view.Endpoint, _ *view.ZoneStatus) { e.ID, e.Revision = "ir", "" },
		"group":          func(_ *view.Service, _ *view.Endpoint, m *view.ZoneStatus) { m.Group = "x" }, "zone status name": func(_ *view.Service, _ *view.Endpoint, m *view.ZoneStatus) { m.Zone = "x" },
		"counted": func(_ *view.Service, _ *view.Endpoint, m *view.ZoneStatus) { m.Counted = 2 }, "in": func(_ *view.Service, _ *view.Endpoint, m *view.ZoneStatus) { m.InRotation = 2 },
		"mark": func(_ *view.Service, _ *view.Endpoint, m *view.ZoneStatus) { m.DegradedConfidence = true },
	} {
		s := full
		s.Endpoints, s.Zones = slices.Clone(full.Endpoints), slices.Clone(full.Zones)
		change(&s, &s.Endpoints[0], &s.Zones[0])
		if other, same := seen[viewdiff.DigestOf(&s)]; same {
			t.Errorf("%q and %q have the same digest", name, other)
		}
		seen[viewdiff.DigestOf(&s)] = name
	}
	full.Version, full.Epoch = view.Version{Incarnation: "i"}, view.Epoch{Incarnation: "i"}
	if seen[viewdiff.DigestOf(&full)] != "unchanged" {
		t.Error("the version is part of the digest")
	}
}

func TestChange_OmitsUnchangedZones(t *testing.T) {
	zones := []view.ZoneStatus{{Group: "r", Counted: 2, InRotation: 2}}
	before := &view.Service{Name: "s", Version: view.Version{Incarnation: "i", Counter: 1}, Zones: zones}
	after := &view.Service{Name: "s", Version: view.Version{Incarnation: "i", Counter: 2}, Zones: slices.Clone(zones)}
	if c := viewdiff.NewChange(before, after); len(c.Zones) != 0 || !c.SameZones {
		t.Errorf("delta = %+v, want no zones", c)
	}
	if c := viewdiff.NewChange(nil, after); len(c.Zones) != 1 || c.SameZones {
		t.Errorf("snapshot = %+v, want one zone", c)
	}
}

func TestAssemble_ListsEjectedButNotRemoved(t *testing.T) {
	a := Assembler{}
	instances := healthyInstances("r", "a", 6)
	instances[0].Verdict, instances[0].Weight = view.Ineligible, 0
	instances[1].Verdict, instances[1].Weight, instances[1].Removed = view.Ineligible, 0, true
	instances[2].Verdict, instances[2].Weight, instances[2].Terminating = view.Ineligible, 0, true
	instances[3].Verdict, instances[3].EverReady = view.Unknown, false
	s := a.Assemble(route("r"), instances).View
	if e, listed := s.Endpoint(instances[0].ID); !listed || e.InRotation() || e.Verdict != view.Ineligible {
		t.Errorf("ejected endpoint = %+v, listed = %v, want listed and out of rotation", e, listed)
	}
	for _, m := range instances[1:4] {
		if e, listed := s.Endpoint(m.ID); listed {
			t.Errorf("endpoint should not be listed: %+v", e)
		}
	}
	if s.InRotation() != 2 {
		t.Errorf("%d in rotation, want 2", s.InRotation())
	}
}

func TestDiff_SeparatesUrgentChanges(t *testing.T) {
	a := Assembler{}
	before := a.Assemble(route("r"), healthyInstances("r", "a", 4)).View
	instances := append(eject(healthyInstances("r", "a", 4), 1), healthyInstances("r", "b", 1)...)
	instances[1].Terminating = true
	instances[2].Verdict, instances[2].Weight = view.Degraded, 500
	target := a.Assemble(route("r"), instances).View
	planned := func(id string) bool { return id == instances[1].ID }
	at, urgent := urgentView(&before, &target, planned)
	if !urgent {
		t.Fatal("ejection is not urgent")
	}
	if e, listed := at.Endpoint(instances[0].ID); e.InRotation() || !listed {
		t.Error("ejected instance must be listed and out of rotation")
	}
	if _, in := at.Endpoint(instances[1].ID); !in {
		t.Error("planned removal was sent before the addition")
	}
	if e, _ := at.Endpoint(instances[2].ID); e.Weight != 500 {
		t.Errorf("degraded weight = %d, want 500", e.Weight)
	}
	if _, in := at.Endpoint(instances[4].ID); in {
		t.Error("an addition was urgent")
	}
	ended := a.Assemble(route("r"), append(eject(healthyInstances("r", "a", 4), 1)[1:], healthyInstances("r", "b", 1)...)).View
	if left, urgent := urgentView(at, &ended, planned); urgent {
		t.Errorf("removal of an ejected instance is urgent: %+v", left)
	}
	if _, urgent := urgentView(&before, &before, planned); urgent {
		t.Error("empty diff is urgent")
	}
	tripped := a.Assemble(route("r"), eject(healthyInstances("r", "a", 4), 3)).View
	if at, urgent := urgentView(&before, &tripped, planned); !urgent || len(degradedZones(*at)) != 1 {
		t.Error("urgent view does not include the guard trip")
	}
}

func urgentView(published, target *view.Service, planned viewdiff.PlannedRemovalFunc) (*view.Service, bool) {
	w := viewdiff.Between(published, target)
	t := w.Urgent(planned)
	return t.View(), t.Any()
}

func TestGuard_DecisionLastsForOneTrip(t *testing.T) {
	a := Assembler{Policy: policy.FractionGuard{Mode: policy.HoldForOperator}}
	a.Assemble(route("r"), eject(healthyInstances("r", "a", 10), 2))
	if a.Decide("r", "a", Accepted) {
		t.Error("Decide succeeded without a trip")
	}

	served := func(n int) int {
		out := a.Assemble(route("r"), eject(healthyInstances("r", "a", 10), n))
		return out.View.InRotation()
	}
	if got := served(7); got != 8 {
		t.Errorf("%d in rotation, want 8", got)
	}
	g := a.ActiveGuards()
	if len(g) != 1 || g[0].InRotation != 3 || g[0].Counted != 10 || g[0].NumServing != 8 || g[0].Decision != Undecided || len(g[0].KeptIDs) != 8 || !g[0].DegradedConfidence {
		t.Errorf("guards = %+v, want one undecided that retains 8", g)
	}
	if !a.Decide("r", "a", Declined) || served(8) != 8 || a.ActiveGuards()[0].Decision != Declined {
		t.Errorf("declined: %+v", a.ActiveGuards())
	}
	if !a.Decide("r", "a", Accepted) || served(8) != 2 {
		t.Errorf("accepted: %+v", a.ActiveGuards())
	}
	out := a.Assemble(route("r"), eject(healthyInstances("r", "a", 10), 8))
	if len(degradedZones(out.View)) != 0 {
		t.Error("DegradedConfidence is still set after accepting")
	}
	if served(0) != 10 || len(a.ActiveGuards()) != 0 {
		t.Errorf("guard did not reset: %+v", a.ActiveGuards())
	}
	if served(9) != 10 || a.ActiveGuards()[0].Decision != Undecided {
		t.Errorf("new trip reused the previous decision: %+v", a.ActiveGuards())
	}
}

func TestGuard_HoldWithAndWithoutRestoredState(t *testing.T) {
	a := Assembler{Policy: policy.FractionGuard{Mode: policy.HoldForOperator}}
	if out := a.Assemble(route("r"), eject(healthyInstances("r", "a", 10), 7)); out.View.InRotation() != 10 {
		t.Errorf("%d in rotation, want 10", out.View.InRotation())
	}
	b, stored := Assembler{Policy: policy.FractionGuard{Mode: policy.HoldForOperator}}, ActiveGuard{ZoneStatus: view.ZoneStatus{Group: "r", Zone: "a"}, KeptIDs: []string{"r-a-0000", "r-a-0009"}}
	b.Restore(stored)
	if out := b.Assemble(route("r"), eject(healthyInstances("r", "a", 10), 9)); out.View.InRotation() != 2 || len(out.ActivatedGuards) != 0 {
		t.Errorf("restored: %d in rotation, %d trips, want 2, 0", out.View.InRotation(), len(out.ActivatedGuards))
	}
	stored.Decision = Accepted
	b.Restore(stored)
	if out := b.Assemble(route("r"), eject(healthyInstances("r", "a", 10), 9)); out.View.InRotation() != 1 {
		t.Errorf("restored as accepted: %d are served", out.View.InRotation())
	}
}

// Zones with fewer than three instances share one guard. Zone b crosses that limit in both
// directions.
func TestGuard_DecisionFollowsZoneThroughPool(t *testing.T) {
	a := Assembler{Policy: policy.FractionGuard{Mode: policy.HoldForOperator}}
	assemble := func(inB, outB, inC int) (served int, g []ActiveGuard) {
		instances := append(eject(healthyInstances("r", "b", inB+outB), outB), healthyInstances("r", "c", inC)...)
		out := a.Assemble(route("r"), append(healthyInstances("r", "a", 5), instances...))
		return out.View.InRotation() - 5, a.ActiveGuards()
	}
	assemble(3, 0, 2)
	if served, g := assemble(1, 2, 2); served != 5 || len(g) != 1 || g[0].Zone != "b" || !a.Decide("r", "b", Accepted) {
		t.Fatalf("before accepting: %d in rotation, want 5; guards = %+v", served, g)
	}
	if served, _ := assemble(1, 2, 2); served != 3 {
		t.Fatalf("after accepting: %d in rotation, want 3", served)
	}
	// Zone b joins the pool, which trips and inherits the decision.
	if served, g := assemble(0, 2, 1); served != 1 || len(g) != 1 || g[0].Zone != "" || g[0].Decision != Accepted || len(g[0].EjectableIDs) != 2 || g[0].DegradedConfidence {
		t.Errorf("pooled: %d in rotation, want 1; guards = %+v", served, g)
	}
	// Zone b leaves the pool.
	if served, g := assemble(1, 2, 1); served != 2 || len(g) != 1 || g[0].Zone != "b" || g[0].Decision != Accepted {
		t.Errorf("unpooled: %d in rotation, want 2; guards = %+v", served, g)
	}
	// A failure that the decision does not cover needs a new decision.
	if served, g := assemble(0, 3, 1); served != 2 || len(g) != 1 || g[0].Decision != Undecided {
		t.Errorf("new failure: %d in rotation, want 2; guards = %+v", served, g)
	}
}

func TestGuard_InheritedDecisionIsScopedAndRestored(t *testing.T) {
	a := Assembler{Policy: policy.FractionGuard{Mode: policy.HoldForOperator}}
	instances := func(sickB, sickC int) []Instance {
		return append(eject(healthyInstances("r", "b", 2), sickB), eject(healthyInstances("r", "c", 2), sickC)...)
	}
	a.Assemble(route("r"), append(healthyInstances("r", "b", 3), healthyInstances("r", "c", 2)...))
	a.Assemble(route("r"), append(eject(healthyInstances("r", "b", 3), 2), healthyInstances("r", "c", 2)...))
	a.Decide("r", "b", Accepted)
	a.Assemble(route("r"), append(eject(healthyInstances("r", "b", 3), 2), healthyInstances("r", "c", 2)...))
	a.Assemble(route("r"), instances(2, 1)) // the new failure in c stays in rotation
	if g := a.ActiveGuards(); len(g) != 1 || g[0].Decision != Undecided || g[0].NumServing != 2 {
		t.Errorf("guards = %+v, want one undecided that serves 2", g)
	}
	b := Assembler{Policy: policy.FractionGuard{Mode: policy.HoldForOperator}}
	for _, g := range a.ActiveGuards() {
		b.Restore(g)
	}
	if out := b.Assemble(route("r"), instances(2, 1)); out.View.InRotation() != 2 {
		t.Errorf("restored: %d in rotation, want 2", out.View.InRotation())
	}
	c := Assembler{Policy: policy.FractionGuard{Mode: policy.HoldForOperator}} // fail over after the pool's trip was accepted
	c.Restore(ActiveGuard{ZoneStatus: view.ZoneStatus{Group: "r"}, Decision: Accepted, KeptIDs: []string{"r-c-0000", "r-c-0001"}, EjectableIDs: []string{"r-b-0000", "r-b-0001"}})
	if out := c.Assemble(route("r"), instances(2, 0)); out.View.InRotation() != 2 {
		t.Errorf("restored as accepted: %d are served", out.View.InRotation())
	}
	if out := c.Assemble(route("r"), append(instances(2, 0), eject(healthyInstances("r", "d", 4), 3)...)); out.View.InRotation() != 2+4 {
		t.Errorf("with a new failing zone: %d in rotation, want 6", out.View.InRotation())
	}
}

func TestAssemble_InRotationInAnyGroupWins(t *testing.T) {
	instances := append(healthyInstances("q", "a", 6), eject(healthyInstances("r", "a", 3), 2)...)
	alone := routing.Split{Revision: "r", Group: "alone", Allowed: []string{"r"}}
	mixed := routing.Split{Revision: "q", Group: "mixed", Allowed: []string{"q", "r"}}
	for name, splits := range map[string][]routing.Split{"tripped group first": {alone, mixed}, "tripped group last": {mixed, alone}} {
		a := Assembler{}
		out := a.Assemble(routing.Route{Service: "s", Splits: splits}, instances)
		if got := degradedZones(out.View); len(got) != 1 || got[0] != "alone/a" {
			t.Fatalf("%s: tripped zones = %v, want [alone/a]", name, got)
		}
		for _, m := range instances {
			if e, listed := out.View.Endpoint(m.ID); !listed || !e.InRotation() {
				t.Errorf("%s: %s is not in rotation: %+v", name, m.ID, e)
			}
		}
	}
}

func TestGuard_FailedCanaryTripsOnlyItsGroup(t *testing.T) {
	instances := append(eject(healthyInstances("canary", "a", 1), 1), healthyInstances("main", "a", 10)...)
	r := routing.Route{Service: "s", Splits: []routing.Split{{Revision: "canary", Percent: 5, Group: "canary", Allowed: []string{"canary"}}, {Revision: "main", Percent: 95, Group: "main", Allowed: []string{"main"}}}}
	a := Assembler{}
	out := a.Assemble(r, instances)
	if got := degradedZones(out.View); len(got) != 1 || got[0] != "canary/" || out.NoneHealthy {
		t.Errorf("tripped zones = %v, NoneHealthy = %v, want [canary/], false", got, out.NoneHealthy)
	}
	if e, _ := out.View.Endpoint(instances[0].ID); !e.InRotation() || e.Verdict != view.Ineligible {
		t.Errorf("canary = %+v, want ineligible but in rotation", e)
	}
	out = a.Assemble(r, append(eject(healthyInstances("canary", "a", 4), 1), healthyInstances("main", "a", 10)...))
	if len(degradedZones(out.View)) != 0 || out.View.InRotation() != 13 {
		t.Errorf("tripped zones = %v, %d in rotation, want none, 13", degradedZones(out.View), out.View.InRotation())
	}
}

func TestAssemble_SessionsOnlyGroupHasNoGuardAndHidesNoOutage(t *testing.T) {
	r := route("new", "old")
	r.Splits[1].SessionsOnly = true
	got := new(Assembler).Assemble(r, append(eject(healthyInstances("new", "a", 1), 1), eject(healthyInstances("old", "a", 4), 3)...))
	var weights []int
	for _, e := range got.View.Endpoints[1:] {
		weights = append(weights, e.Weight)
	}
	if !slices.Equal(weights, []int{0, 0, 0, view.FullWeight}) || !got.NoneHealthy || len(got.View.Zones) != 1 {
		t.Errorf("weights %v, NoneHealthy %t, zones %+v", weights, got.NoneHealthy, got.View.Zones)
	}
}
