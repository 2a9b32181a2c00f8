package evaluate

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/resolver/resolvertest"
	"github.com/fairlead-platform/fairlead/view"
)

// publishAndWait publishes v and waits until applied returns true.
func publishAndWait(t *testing.T, p *resolvertest.Server, r *resolver.Resolver, applied func() bool, v *view.Service) {
	t.Helper()
	p.Publish(*v)
	deadline := time.After(30 * time.Second)
	for {
		changed := r.Changed()
		if applied() {
			return
		}
		select {
		case <-changed:
		case <-deadline:
			t.Fatalf("resolver did not apply the view: %+v", r.Status())
		}
	}
}

// pickedIDs returns the instances chosen by 2000 picks.
func pickedIDs(t *testing.T, r *resolver.Resolver) map[string]bool {
	t.Helper()
	picked := map[string]bool{}
	for range 2000 {
		p, err := r.Pick("s")
		if err != nil {
			t.Fatalf("Pick: %v", err)
		}
		picked[p.ID()] = true
		p.Done(resolver.Good)
	}
	return picked
}

// Simulates a bug that marks every instance unready, using the real evaluator, stream and resolver.
// The test then strips the server guard's effect from the view to exercise the client's guard.
func TestMassEjection_StoppedByServerAndClientGuards(t *testing.T) {
	const n = 8
	zones := []string{"a", "b", "c"}
	p := newPipeline(n, zones...)
	p.run(60, good)
	server := resolvertest.New(t)
	healthy := p.published(t)
	server.Publish(*healthy)
	r := server.Open(t, "s")
	version := func() uint64 {
		v, err := r.Resolve("s")
		if err != nil || v.View == nil {
			return 0
		}
		return v.View.Version.Counter
	}
	before := uint64(0)
	publishAndWait(t, server, r, func() bool { before = version(); return before > 0 }, healthy)
	if picked := pickedIDs(t, r); len(picked) != n*len(zones) {
		t.Fatalf("picked %d healthy instances, want all", len(picked))
	}

	for range 30 {
		for _, x := range p.records() {
			p.ingest.AddSelfReport(x.NumericID, eligibility.SelfReport{}, nil)
		}
		p.run(1, good)
	}
	guarded := p.published(t)
	ineligible := 0
	for _, e := range guarded.Endpoints {
		if e.Verdict == view.Ineligible {
			ineligible++
		}
	}
	if ineligible != n*len(zones) {
		t.Fatalf("%d instances are ineligible, want %d: %+v", ineligible, n*len(zones), guarded)
	}
	if guarded.InRotation() < n*len(zones)/2 || len(guarded.Zones) != len(zones) || !guarded.Zones[0].DegradedConfidence {
		t.Errorf("server guard did not trip: %d in rotation, zones %+v", guarded.InRotation(), guarded.Zones)
	}
	at := version()
	publishAndWait(t, server, r, func() bool { return version() > at }, guarded)
	if picked := pickedIDs(t, r); len(picked) < n*len(zones)/2 {
		t.Errorf("server guard: picked %d instances, want at least half", len(picked))
	}

	unguarded := *guarded
	unguarded.Zones, unguarded.Sum, unguarded.Endpoints = nil, viewdiff.Digest{}, nil
	for _, e := range guarded.Endpoints {
		e.Weight = 0
		unguarded.Endpoints = append(unguarded.Endpoints, e)
	}
	at = version()
	publishAndWait(t, server, r, func() bool { return version() > at }, &unguarded)
	resolution, err := r.Resolve("s")
	if err != nil || resolution.NackReason == "" {
		t.Errorf("Resolve = %+v, %v, want a NACK reason", resolution, err)
	}
	if picked := pickedIDs(t, r); len(picked) < n*len(zones)/2 {
		t.Errorf("client guard: picked %d instances, want at least half", len(picked))
	}
	empty := unguarded
	empty.Endpoints = nil
	at = version()
	publishAndWait(t, server, r, func() bool { return version() > at }, &empty)
	if picked := pickedIDs(t, r); len(picked) < n*len(zones)/2 {
		t.Errorf("empty view: picked %d instances, want at least half", len(picked))
	}
}
