package routing_test

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

func TestCache_RejectsOlderVersion(t *testing.T) {
	w := newPublisher("i")
	w.set(route("a", 1))
	old := w.table()
	w.set(route("a", 2))
	h, _ := mustApply(t, nil, w.table().FullDelta(), authenticated)
	wantRejected(t, h, old.FullDelta(), authenticated, viewdiff.ErrOlderVersion)
	wantServing(t, h, "a", 2)
}

func TestCache_RejectsOlderEpoch(t *testing.T) {
	w := newPublisher("i")
	w.set(route("a", 1))
	old := *w
	w.epoch = view.Epoch{Incarnation: "i", Number: 2, Nonce: "n2"}
	h, _ := mustApply(t, nil, w.table().FullDelta(), authenticated)
	old.counter = 99
	wantRejected(t, h, old.table().FullDelta(), authenticated, viewdiff.ErrOlderEpoch)
	if _, _, err := h.ObserveEpoch(old.epoch, authenticated); !errors.Is(err, viewdiff.ErrOlderEpoch) {
		t.Errorf("ObserveEpoch = %v, want ErrOlderEpoch", err)
	}
}

func TestCache_ObservedEpochFencesOldLeader(t *testing.T) {
	w := newPublisher("i")
	w.set(route("a", 1))
	h, _ := mustApply(t, nil, w.table().FullDelta(), authenticated)
	h, _, err := h.ObserveEpoch(view.Epoch{Incarnation: "i", Number: 2, Nonce: "n2"}, authenticated)
	if err != nil {
		t.Fatal(err)
	}
	w.set(route("a", 2))
	wantRejected(t, h, w.table().FullDelta(), authenticated, viewdiff.ErrOlderEpoch)
	wantServing(t, h, "a", 1)
}

func TestCache_RejectsConflictingEpoch(t *testing.T) {
	w := newPublisher("i")
	w.set(route("a", 1))
	h, _ := mustApply(t, nil, w.table().FullDelta(), authenticated)
	w.epoch.Nonce = "another"
	w.set(route("a", 2))
	wantRejected(t, h, w.table().FullDelta(), authenticated, viewdiff.ErrEpochConflict)
	w.epoch.Number++ // the leader resolves the conflict by raising its epoch
	h, _ = mustApply(t, h, w.table().FullDelta(), authenticated)
	wantServing(t, h, "a", 2)
}

func TestCache_NewIncarnationRequiresAuthentication(t *testing.T) {
	w, other := newPublisher("i"), newPublisher("j")
	w.set(route("a", 1))
	h, first := mustApply(t, nil, w.table().FullDelta(), routing.ApplyOptions{})
	if first.NewIncarnation {
		t.Error("NewIncarnation is set for the first table")
	}
	other.set(route("a", 7))
	wantRejected(t, h, other.table().FullDelta(), routing.ApplyOptions{}, viewdiff.ErrUnauthenticated)
	h, result := mustApply(t, h, other.table().FullDelta(), authenticated)
	if !result.NewIncarnation {
		t.Error("NewIncarnation is not set")
	}
	wantServing(t, h, "a", 7)
}

func TestCache_FormerIncarnationRequiresNewEpoch(t *testing.T) {
	w, other := newPublisher("i"), newPublisher("j")
	w.set(route("a", 1))
	stale := w.table()
	w.epoch = view.Epoch{Incarnation: "i", Number: 2, Nonce: "n2"}
	h, _ := mustApply(t, nil, w.table().FullDelta(), authenticated)
	other.set(route("a", 2))
	h, _ = mustApply(t, h, other.table().FullDelta(), authenticated)
	wantRejected(t, h, stale.FullDelta(), authenticated, viewdiff.ErrOlderEpoch)
	wantRejected(t, h, w.table().FullDelta(), authenticated, viewdiff.ErrFormerIncarnation)
	w.epoch = view.Epoch{Incarnation: "i", Number: 3, Nonce: "n3"} // after a restart
	h, result := mustApply(t, h, w.table().FullDelta(), authenticated)
	if !result.NewIncarnation {
		t.Error("the return of the earlier incarnation was not reported")
	}
	wantServing(t, h, "a", 1)
}

func TestCache_EmptyTableKeepsRoutes(t *testing.T) {
	for _, incarnation := range []string{"i", "j"} {
		w, empty := newPublisher("i"), newPublisher(incarnation)
		w.set(route("a", 1))
		w.set(route("b", 1))
		h, _ := mustApply(t, nil, w.table().FullDelta(), authenticated)
		empty.counter = 10
		h, result := mustApply(t, h, empty.table().FullDelta(), authenticated)
		if diff := cmp.Diff([]string{"a", "b"}, result.Orphaned); diff != "" {
			t.Errorf("orphans of %s:\n%s", incarnation, diff)
		}
		wantServing(t, h, "a", 1)
		wantServing(t, h, "b", 1)
		if h.Received().Len() != 0 || h.Received().Digest != empty.table().Digest {
			t.Errorf("Received does not match the empty table")
		}
		if nack := h.NackReasons()["a"]; !strings.HasPrefix(nack, routing.ReasonOrphaned) {
			t.Errorf("the orphan is not reported: %q", nack)
		}
	}
}

func TestCache_ServesOrphanUntilUpdatedOrDeleted(t *testing.T) {
	w, other := newPublisher("i"), newPublisher("j")
	w.set(route("a", 1))
	w.set(route("b", 1))
	w.set(route("c", 1))
	h, _ := mustApply(t, nil, w.table().FullDelta(), authenticated)
	other.set(route("new", 1))
	h, _ = mustApply(t, h, other.table().FullDelta(), authenticated)
	sent := other.table()
	other.set(route("a", 2))
	other.remove("b")
	h, _ = mustApply(t, h, other.table().DeltaFrom(sent), authenticated)
	wantServing(t, h, "a", 2)
	wantServing(t, h, "c", 1)
	if r, _ := h.Serving().Route("b"); !r.Deleted {
		t.Errorf("the tombstone did not delete b: %+v", r)
	}
	if diff := cmp.Diff([]string{"c"}, h.Orphaned()); diff != "" {
		t.Errorf("orphans:\n%s", diff)
	}
}

func TestCache_OnlyLiveRoutesBecomeOrphans(t *testing.T) {
	w := newPublisher("i")
	w.set(route("a", 1))
	w.set(route("b", 1))
	w.remove("a")
	sent := w.table()
	h, _ := mustApply(t, nil, sent.FullDelta(), authenticated)
	w.collect("a")
	w.collect("b")
	h, result := mustApply(t, h, w.table().DeltaFrom(sent), authenticated)
	if _, ok := h.Serving().Route("a"); ok {
		t.Error("a dropped tombstone is still cached")
	}
	if diff := cmp.Diff([]string{"b"}, result.Orphaned); diff != "" {
		t.Errorf("orphans:\n%s", diff)
	}
	wantServing(t, h, "b", 1)
}

func TestCache_AppliesScaleToZero(t *testing.T) {
	w := newPublisher("i")
	w.set(route("a", 1))
	h, _ := mustApply(t, nil, w.table().FullDelta(), authenticated)
	w.set(routing.Route{Service: "a", Hosts: []string{"a.localhost"}})
	h, result := mustApply(t, h, w.table().FullDelta(), authenticated)
	if r, _ := h.Serving().Route("a"); len(r.Splits) != 0 || len(result.Orphaned) != 0 {
		t.Errorf("still served: %+v %v", r, result)
	}
}

func TestCache_InvalidRouteKeepsPreviousVersion(t *testing.T) {
	rules := routing.ApplyOptions{Validate: routing.Route.Validate}
	w := newPublisher("i")
	w.set(route("a", 1))
	w.set(route("b", 1))
	h, _ := mustApply(t, nil, w.table().FullDelta(), rules)
	sent := w.table()
	bad := route("a", 2)
	bad.Splits[0].Percent = 70
	w.set(bad)
	w.set(route("b", 2))
	h, _ = mustApply(t, h, w.table().DeltaFrom(sent), rules)
	wantServing(t, h, "a", 1)
	wantServing(t, h, "b", 2)
	if h.Received().Digest != w.table().Digest {
		t.Error("the received digest differs from the published one")
	}
	if nack := h.NackReasons(); len(nack) != 1 || !strings.Contains(nack["a"], "70") {
		t.Errorf("NackReasons = %v, want one for service a", nack)
	}
	sent = w.table()
	w.set(route("a", 3))
	h, _ = mustApply(t, h, w.table().DeltaFrom(sent), rules)
	wantServing(t, h, "a", 3)
	if nack := h.NackReasons(); nack != nil {
		t.Errorf("NackReasons after a valid route = %v, want none", nack)
	}
}

func TestCache_OrphanLosesReassignedHostNames(t *testing.T) {
	w, other := newPublisher("i"), newPublisher("j")
	a := route("a", 1)
	a.Hosts = append(a.Hosts, "shop.example")
	w.set(a)
	h, _ := mustApply(t, nil, w.table().FullDelta(), authenticated)
	b := route("b", 1)
	b.Hosts = append(b.Hosts, "shop.example")
	other.set(b)
	h, _ = mustApply(t, h, other.table().FullDelta(), authenticated)
	r, _ := h.Serving().Route("a")
	if diff := cmp.Diff([]string{"a.localhost"}, r.Hosts); diff != "" {
		t.Errorf("the orphan's host names:\n%s", diff)
	}
}

func TestCache_RejectsMalformedTable(t *testing.T) {
	w := newPublisher("i")
	d := w.table().FullDelta()
	d.To.Epoch = 7
	wantRejected(t, nil, d, authenticated, viewdiff.ErrMalformed)
	wantRejected(t, nil, routing.Delta{}, authenticated, viewdiff.ErrMalformed)
}

func TestCache_FullTableRepairsSameVersion(t *testing.T) {
	w := newPublisher("i")
	w.set(route("a", 1))
	wrong := routing.NewTable(w.table().Version, w.epoch, []routing.Route{route("a", 9)})
	h, _ := mustApply(t, nil, wrong.FullDelta(), authenticated)
	h, _ = mustApply(t, h, w.table().FullDelta(), authenticated)
	wantServing(t, h, "a", 1)
}

func TestCache_VersionNeverDecreases(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := newPublisher("i")
		w.set(route("a", 1))
		var past []routing.Delta
		var h *routing.TableCache
		last := w.table()
		for range rapid.IntRange(1, 40).Draw(t, "steps") {
			randomChange(t, w)
			if rapid.IntRange(0, 9).Draw(t, "lead") == 0 {
				w.epoch.Number++
			}
			now := w.table()
			past = append(past, now.FullDelta(), now.DeltaFrom(last), now.DeltaSince(last.Version, true))
			last = now
			d := rapid.SampledFrom(past).Draw(t, "delivered")
			next, _, err := h.Apply(d, routing.ApplyOptions{Authenticated: rapid.Bool().Draw(t, "authenticated")})
			if err == nil && h != nil && next.Received().Version.Compare(h.Received().Version) == view.Older {
				t.Fatalf("version decreased from %s to %s", h.Received().Version, next.Received().Version)
			}
			if err != nil && next != h {
				t.Fatal("a rejected table changed the cache")
			}
			h = next
		}
	})
}

// The serving table matches the received one except for NACKed services, and only a tombstone removes
// a live route.
func TestCache_ServesReceivedRoutesUnlessNacked(t *testing.T) {
	validate := func(r routing.Route) error {
		if strings.HasSuffix(r.Splits[0].Revision, "5") {
			return errors.New("invalid revision")
		}
		return nil
	}
	rapid.Check(t, func(t *rapid.T) {
		w := newPublisher("i")
		var h *routing.TableCache
		for range rapid.IntRange(1, 40).Draw(t, "steps") {
			sent := h.Received()
			switch rapid.IntRange(0, 12).Draw(t, "kind") {
			case 0:
				w = newPublisher(rapid.SampledFrom([]string{"j", "k", "l"}).Draw(t, "incarnation") + w.epoch.Incarnation)
			case 1:
				w.collect(rapid.SampledFrom([]string{"a", "b", "c"}).Draw(t, "lost"))
			default:
				randomChange(t, w)
			}
			before := h
			var err error
			if h, _, err = h.Apply(w.table().DeltaFrom(sent), routing.ApplyOptions{Authenticated: true, Validate: validate}); err != nil {
				t.Fatal(err)
			}
			checkConsistent(t, h, w.table())
			checkNoLostRoutes(t, before, h)
			if rapid.IntRange(0, 4).Draw(t, "restart") == 0 {
				h = saveAndRestore(t, h, validate)
				checkConsistent(t, h, w.table())
			}
		}
	})
}

func checkConsistent(t *rapid.T, h *routing.TableCache, published *routing.Table) {
	if h.Received().Digest != published.Digest || h.Serving().Version != published.Version {
		t.Fatalf("received %s %s, want %s %s", h.Received().Version, h.Received().Digest, published.Version, published.Digest)
	}
	nacks := h.NackReasons()
	for _, r := range published.Routes() {
		got, ok := h.Serving().Route(r.Service)
		if _, nacked := nacks[r.Service]; !nacked && (!ok || !cmp.Equal(got, r)) {
			t.Fatalf("service %s is served as %+v, want %+v", r.Service, got, r)
		}
	}
	for _, r := range h.Serving().Routes() {
		_, received := published.Route(r.Service)
		if _, nacked := nacks[r.Service]; !received && !nacked {
			t.Fatalf("orphaned service %s has no NACK reason", r.Service)
		}
	}
}

func checkNoLostRoutes(t *rapid.T, before, after *routing.TableCache) {
	for _, r := range before.Serving().Routes() {
		if _, ok := after.Serving().Route(r.Service); !ok && !r.Deleted {
			t.Fatalf("the route of %s was removed without a tombstone", r.Service)
		}
	}
}

func saveAndRestore(t *rapid.T, h *routing.TableCache, validate func(routing.Route) error) *routing.TableCache {
	b, err := json.Marshal(h.Snapshot())
	if err != nil {
		t.Fatal(err)
	}
	var s routing.TableSnapshot
	if err := json.Unmarshal(b, &s); err != nil {
		t.Fatal(err)
	}
	restored := routing.RestoreTable(s, validate)
	if diff := cmp.Diff(h.Serving().Routes(), restored.Serving().Routes()); diff != "" {
		t.Fatalf("served after a restart:\n%s", diff)
	}
	if diff := cmp.Diff(h.NackReasons(), restored.NackReasons()); diff != "" {
		t.Fatalf("NACK reasons after a restart:\n%s", diff)
	}
	if restored.Epoch() != h.Epoch() {
		t.Fatalf("epoch %s after a restart, want %s", restored.Epoch(), h.Epoch())
	}
	return restored
}

func TestCache_AcknowledgesTableWithRejectedRoute(t *testing.T) {
	w := newPublisher("i")
	w.set(route("a", 1))
	w.set(route("b", 1))
	validate := routing.ApplyOptions{Authenticated: true, Validate: func(r routing.Route) error {
		if r.Splits[0].Revision == "a-00002" {
			return errors.New("invalid revision")
		}
		return nil
	}}
	h, _ := mustApply(t, nil, w.table().FullDelta(), validate)
	sent := w.table()
	w.set(route("a", 2))
	h, _ = mustApply(t, h, w.table().DeltaFrom(sent), validate)
	wantServing(t, h, "a", 1)
	if h.Received().Version != w.table().Version || h.Received().Digest != w.table().Digest {
		t.Errorf("received %s %s, want %s %s", h.Received().Version, h.Received().Digest, w.table().Version, w.table().Digest)
	}
	if h.Serving().Digest == h.Received().Digest {
		t.Error("the serving and received digests are equal")
	}
	sent = w.table()
	w.set(route("b", 2))
	h, _ = mustApply(t, h, w.table().DeltaFrom(sent), validate) // deltas apply to the received table
	wantServing(t, h, "a", 1)
	wantServing(t, h, "b", 2)
}

func TestCache_OnlyIssuingStoreDropsExposedRoute(t *testing.T) {
	w, other := newPublisher("i"), newPublisher("j")
	exposed := route("a", 1)
	exposed.ViewConcurrency = 1
	w.set(exposed)
	cached, _ := mustApply(t, nil, w.table().FullDelta(), authenticated)
	w.collect("a")
	if h, _ := mustApply(t, cached, w.table().FullDelta(), authenticated); h.Serving().Len() != 0 {
		t.Error("a route is served after its exposure was removed")
	}
	for i := range 2 {
		other.set(route("new", i))
		cached, _ = mustApply(t, cached, other.table().FullDelta(), authenticated)
		wantServing(t, cached, "a", 1)
	}
}

func TestCache_RejectedRouteStillRestrictsVisibility(t *testing.T) {
	w := newPublisher("i")
	w.set(route("a", 1))
	opts := routing.ApplyOptions{Authenticated: true, Validate: routing.Route.Validate}
	h, _ := mustApply(t, nil, w.table().FullDelta(), opts)
	w.set(routing.Route{Service: "a", Hosts: []string{"INVALID"}, Visibility: routing.Hidden})
	h, _ = mustApply(t, h, w.table().FullDelta(), opts)
	if r, _ := routing.RestoreTable(h.Snapshot(), opts.Validate).Serving().Route("a"); r.Visibility != routing.Hidden {
		t.Errorf("the previous route is %v, want hidden", r.Visibility)
	}
}
