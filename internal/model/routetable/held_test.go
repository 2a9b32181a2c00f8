package routetable_test

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/fairlead-platform/fairlead/internal/model/fence"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

func TestALowerVersionIsRefused(t *testing.T) {
	w := newWorld("i")
	w.set(route("a", 1))
	old := w.table()
	w.set(route("a", 2))
	h, _ := take(t, nil, w.table().FullDelta(), authenticated)
	refuses(t, h, old.FullDelta(), authenticated, fence.ErrOlderVersion)
	served(t, h, "a", 2)
}

func TestAnOlderEpochIsRefused(t *testing.T) {
	w := newWorld("i")
	w.set(route("a", 1))
	old := *w
	w.epoch = view.Epoch{Incarnation: "i", Number: 2, Nonce: "n2"}
	h, _ := take(t, nil, w.table().FullDelta(), authenticated)
	old.counter = 99
	refuses(t, h, old.table().FullDelta(), authenticated, fence.ErrOlderEpoch)
	if _, _, err := h.ObserveEpoch(old.epoch, authenticated); !errors.Is(err, fence.ErrOlderEpoch) {
		t.Errorf("heeded a leader that was succeeded: %v", err)
	}
}

func TestALeaderThatSleptIsRefusedBeforeItsSuccessorSendsATable(t *testing.T) {
	w := newWorld("i")
	w.set(route("a", 1))
	h, _ := take(t, nil, w.table().FullDelta(), authenticated)
	h, _, err := h.ObserveEpoch(view.Epoch{Incarnation: "i", Number: 2, Nonce: "n2"}, authenticated)
	if err != nil {
		t.Fatal(err)
	}
	w.set(route("a", 2))
	refuses(t, h, w.table().FullDelta(), authenticated, fence.ErrOlderEpoch)
	served(t, h, "a", 1)
}

func TestTwoLeadersOfOneNumberAreTold(t *testing.T) {
	w := newWorld("i")
	w.set(route("a", 1))
	h, _ := take(t, nil, w.table().FullDelta(), authenticated)
	w.epoch.Nonce = "another"
	w.set(route("a", 2))
	refuses(t, h, w.table().FullDelta(), authenticated, fence.ErrEpochConflict)
	w.epoch.Number++ // the leader that was shown ours takes the next above
	h, _ = take(t, h, w.table().FullDelta(), authenticated)
	served(t, h, "a", 2)
}

func TestAnotherIncarnationIsTakenOnlyOverAnAuthenticatedStreamAndIsReported(t *testing.T) {
	w, other := newWorld("i"), newWorld("j")
	w.set(route("a", 1))
	h, first := take(t, nil, w.table().FullDelta(), routetable.ApplyOptions{})
	if first.NewIncarnation {
		t.Error("the first incarnation of all was reported as another")
	}
	other.set(route("a", 7))
	refuses(t, h, other.table().FullDelta(), routetable.ApplyOptions{}, fence.ErrUnauthenticated)
	h, taken := take(t, h, other.table().FullDelta(), authenticated)
	if !taken.NewIncarnation {
		t.Error("another incarnation was not reported")
	}
	served(t, h, "a", 7)
}

func TestALeaderOfAnEarlierIncarnationIsRefusedWhenItWasSucceededThere(t *testing.T) {
	w, other := newWorld("i"), newWorld("j")
	w.set(route("a", 1))
	stale := w.table()
	w.epoch = view.Epoch{Incarnation: "i", Number: 2, Nonce: "n2"}
	h, _ := take(t, nil, w.table().FullDelta(), authenticated)
	other.set(route("a", 2))
	h, _ = take(t, h, other.table().FullDelta(), authenticated)
	refuses(t, h, stale.FullDelta(), authenticated, fence.ErrOlderEpoch)
	refuses(t, h, w.table().FullDelta(), authenticated, fence.ErrFormerIncarnation)
	w.epoch = view.Epoch{Incarnation: "i", Number: 3, Nonce: "n3"} // it was started anew
	h, taken := take(t, h, w.table().FullDelta(), authenticated)
	if !taken.NewIncarnation {
		t.Error("the return of the earlier incarnation was not reported")
	}
	served(t, h, "a", 1)
}

func TestAnEmptyTableDoesNotEmptyAGateway(t *testing.T) {
	for _, incarnation := range []string{"i", "j"} {
		w, empty := newWorld("i"), newWorld(incarnation)
		w.set(route("a", 1))
		w.set(route("b", 1))
		h, _ := take(t, nil, w.table().FullDelta(), authenticated)
		empty.counter = 10
		h, taken := take(t, h, empty.table().FullDelta(), authenticated)
		if diff := cmp.Diff([]string{"a", "b"}, taken.Orphaned); diff != "" {
			t.Errorf("orphans of %s:\n%s", incarnation, diff)
		}
		served(t, h, "a", 1)
		served(t, h, "b", 1)
		if h.Received().Len() != 0 || h.Received().Digest != empty.table().Digest {
			t.Errorf("what was told is not acknowledged as told")
		}
		if why := h.NackReasons()["a"]; !strings.HasPrefix(why, routetable.ReasonOrphaned) {
			t.Errorf("the orphan is not reported: %q", why)
		}
	}
}

func TestAnOrphanIsServedUntilThePlaneNamesItsService(t *testing.T) {
	w, other := newWorld("i"), newWorld("j")
	w.set(route("a", 1))
	w.set(route("b", 1))
	w.set(route("c", 1))
	h, _ := take(t, nil, w.table().FullDelta(), authenticated)
	other.set(route("new", 1))
	h, _ = take(t, h, other.table().FullDelta(), authenticated)
	sent := other.table()
	other.set(route("a", 2))
	other.remove("b")
	h, _ = take(t, h, other.table().DeltaFrom(sent), authenticated)
	served(t, h, "a", 2)
	served(t, h, "c", 1)
	if r, _ := h.Serving().Route("b"); !r.Deleted {
		t.Errorf("the tombstone did not end b: %+v", r)
	}
	if diff := cmp.Diff([]string{"c"}, h.Orphaned()); diff != "" {
		t.Errorf("orphans:\n%s", diff)
	}
}

func TestADroppedTombstoneLeavesNoOrphanAndADroppedLiveEntryDoes(t *testing.T) {
	w := newWorld("i")
	w.set(route("a", 1))
	w.set(route("b", 1))
	w.remove("a")
	sent := w.table()
	h, _ := take(t, nil, sent.FullDelta(), authenticated)
	w.collect("a")
	w.collect("b")
	h, taken := take(t, h, w.table().DeltaFrom(sent), authenticated)
	if _, ok := h.Serving().Route("a"); ok {
		t.Error("a dropped tombstone is still held")
	}
	if diff := cmp.Diff([]string{"b"}, taken.Orphaned); diff != "" {
		t.Errorf("orphans:\n%s", diff)
	}
	served(t, h, "b", 1)
}

func TestAServiceScaledToZeroExplainsItself(t *testing.T) {
	w := newWorld("i")
	w.set(route("a", 1))
	h, _ := take(t, nil, w.table().FullDelta(), authenticated)
	w.set(routetable.Route{Service: "a", Hosts: []string{"a.localhost"}})
	h, taken := take(t, h, w.table().FullDelta(), authenticated)
	if r, _ := h.Serving().Route("a"); len(r.Splits) != 0 || len(taken.Orphaned) != 0 {
		t.Errorf("still served: %+v %v", r, taken)
	}
}

func TestARefusedEntryLeavesTheHeldOneAndTheRestIsApplied(t *testing.T) {
	rules := routetable.ApplyOptions{Validate: routetable.Route.Validate}
	w := newWorld("i")
	w.set(route("a", 1))
	w.set(route("b", 1))
	h, _ := take(t, nil, w.table().FullDelta(), rules)
	sent := w.table()
	bad := route("a", 2)
	bad.Splits[0].Percent = 70
	w.set(bad)
	w.set(route("b", 2))
	h, _ = take(t, h, w.table().DeltaFrom(sent), rules)
	served(t, h, "a", 1)
	served(t, h, "b", 2)
	if h.Received().Digest != w.table().Digest {
		t.Error("the acknowledged digest is not the plane's")
	}
	if why := h.NackReasons(); len(why) != 1 || !strings.Contains(why["a"], "70") {
		t.Errorf("objections: %v", why)
	}
	sent = w.table()
	w.set(route("a", 3))
	h, _ = take(t, h, w.table().DeltaFrom(sent), rules)
	served(t, h, "a", 3)
	if why := h.NackReasons(); why != nil {
		t.Errorf("objections after a good entry: %v", why)
	}
}

func TestAKeptEntryYieldsItsHostNamesToWhomThePlaneGivesThem(t *testing.T) {
	w, other := newWorld("i"), newWorld("j")
	a := route("a", 1)
	a.Hosts = append(a.Hosts, "shop.example")
	w.set(a)
	h, _ := take(t, nil, w.table().FullDelta(), authenticated)
	b := route("b", 1)
	b.Hosts = append(b.Hosts, "shop.example")
	other.set(b)
	h, _ = take(t, h, other.table().FullDelta(), authenticated)
	r, _ := h.Serving().Route("a")
	if diff := cmp.Diff([]string{"a.localhost"}, r.Hosts); diff != "" {
		t.Errorf("the orphan's host names:\n%s", diff)
	}
}

func TestATableThatContradictsItselfIsRefused(t *testing.T) {
	w := newWorld("i")
	d := w.table().FullDelta()
	d.To.Epoch = 7
	refuses(t, nil, d, authenticated, viewdiff.ErrMalformed)
	refuses(t, nil, routetable.Delta{}, authenticated, viewdiff.ErrMalformed)
}

func TestAFullTableOfTheHeldVersionRepairsWhatIsHeld(t *testing.T) {
	w := newWorld("i")
	w.set(route("a", 1))
	wrong := routetable.NewTable(w.table().Version, w.epoch, []routetable.Route{route("a", 9)})
	h, _ := take(t, nil, wrong.FullDelta(), authenticated)
	h, _ = take(t, h, w.table().FullDelta(), authenticated)
	served(t, h, "a", 1)
}

func TestVersionsNeverFall(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := newWorld("i")
		w.set(route("a", 1))
		var past []routetable.Delta
		var h *routetable.Cache
		last := w.table()
		for range rapid.IntRange(1, 40).Draw(t, "steps") {
			step(t, w)
			if rapid.IntRange(0, 9).Draw(t, "lead") == 0 {
				w.epoch.Number++
			}
			now := w.table()
			past = append(past, now.FullDelta(), now.DeltaFrom(last), now.Delta(last.Version, true))
			last = now
			d := rapid.SampledFrom(past).Draw(t, "delivered")
			next, _, err := h.Apply(d, routetable.ApplyOptions{Authenticated: rapid.Bool().Draw(t, "authenticated")})
			if err == nil && h != nil && next.Received().Version.Compare(h.Received().Version) == view.Older {
				t.Fatalf("fell from %s to %s", h.Received().Version, next.Received().Version)
			}
			if err != nil && next != h {
				t.Fatal("a refused table changed what is held")
			}
			h = next
		}
	})
}

// What is served is what is told, but for the services that are objected to;
// and no live entry ever ends without being named.
func TestWhatIsServedIsToldAndObjectionsTogether(t *testing.T) {
	validate := func(r routetable.Route) error {
		if strings.HasSuffix(r.Splits[0].Revision, "5") {
			return errors.New("a five")
		}
		return nil
	}
	rapid.Check(t, func(t *rapid.T) {
		w := newWorld("i")
		var h *routetable.Cache
		for range rapid.IntRange(1, 40).Draw(t, "steps") {
			sent := h.Received()
			switch rapid.IntRange(0, 12).Draw(t, "kind") {
			case 0:
				w = newWorld(rapid.SampledFrom([]string{"j", "k", "l"}).Draw(t, "incarnation") + w.epoch.Incarnation)
			case 1:
				w.collect(rapid.SampledFrom([]string{"a", "b", "c"}).Draw(t, "lost"))
			default:
				step(t, w)
			}
			before := h
			var err error
			if h, _, err = h.Apply(w.table().DeltaFrom(sent), routetable.ApplyOptions{Authenticated: true, Validate: validate}); err != nil {
				t.Fatal(err)
			}
			agrees(t, h, w.table())
			endsNamed(t, before, h)
			if rapid.IntRange(0, 4).Draw(t, "restart") == 0 {
				h = restarted(t, h, validate)
				agrees(t, h, w.table())
			}
		}
	})
}

func agrees(t *rapid.T, h *routetable.Cache, plane *routetable.Table) {
	if h.Received().Digest != plane.Digest || h.Serving().Version != plane.Version {
		t.Fatalf("told %s %s, want %s %s", h.Received().Version, h.Received().Digest, plane.Version, plane.Digest)
	}
	objections := h.NackReasons()
	for _, r := range plane.Routes() {
		got, ok := h.Serving().Route(r.Service)
		if _, objected := objections[r.Service]; !objected && (!ok || !cmp.Equal(got, r)) {
			t.Fatalf("service %s is served as %+v, told %+v", r.Service, got, r)
		}
	}
	for _, r := range h.Serving().Routes() {
		_, received := plane.Route(r.Service)
		if _, objected := objections[r.Service]; !received && !objected {
			t.Fatalf("service %s is served, not told, and not reported", r.Service)
		}
	}
}

func endsNamed(t *rapid.T, before, after *routetable.Cache) {
	for _, r := range before.Serving().Routes() {
		if _, ok := after.Serving().Route(r.Service); !ok && !r.Deleted {
			t.Fatalf("the live entry of %s went unnamed", r.Service)
		}
	}
}

func restarted(t *rapid.T, h *routetable.Cache, validate func(routetable.Route) error) *routetable.Cache {
	b, err := json.Marshal(h.Snapshot())
	if err != nil {
		t.Fatal(err)
	}
	var s routetable.Snapshot
	if err := json.Unmarshal(b, &s); err != nil {
		t.Fatal(err)
	}
	back := routetable.Restore(s, validate)
	if diff := cmp.Diff(h.Serving().Routes(), back.Serving().Routes()); diff != "" {
		t.Fatalf("served after a restart:\n%s", diff)
	}
	if diff := cmp.Diff(h.NackReasons(), back.NackReasons()); diff != "" {
		t.Fatalf("objections after a restart:\n%s", diff)
	}
	if back.Epoch() != h.Epoch() {
		t.Fatalf("epoch %s after a restart, want %s", back.Epoch(), h.Epoch())
	}
	return back
}

func TestWhatIsAcknowledgedIsWhatWasToldAlsoWhereAnEntryIsNotServed(t *testing.T) {
	w := newWorld("i")
	w.set(route("a", 1))
	w.set(route("b", 1))
	validate := routetable.ApplyOptions{Authenticated: true, Validate: func(r routetable.Route) error {
		if r.Splits[0].Revision == "a-00002" {
			return errors.New("it cannot be served")
		}
		return nil
	}}
	h, _ := take(t, nil, w.table().FullDelta(), validate)
	sent := w.table()
	w.set(route("a", 2))
	h, _ = take(t, h, w.table().DeltaFrom(sent), validate)
	served(t, h, "a", 1)
	if h.Received().Version != w.table().Version || h.Received().Digest != w.table().Digest {
		t.Errorf("acknowledged are %s %s, the plane sent %s %s", h.Received().Version, h.Received().Digest, w.table().Version, w.table().Digest)
	}
	if h.Serving().Digest == h.Received().Digest {
		t.Error("what is served has the digest of what was told")
	}
	sent = w.table()
	w.set(route("b", 2))
	h, _ = take(t, h, w.table().DeltaFrom(sent), validate) // it applies to what was told
	served(t, h, "a", 1)
	served(t, h, "b", 2)
}
