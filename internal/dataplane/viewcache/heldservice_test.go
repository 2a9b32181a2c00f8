package viewcache

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/fairlead-platform/fairlead/internal/model/fence"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// plane publishes the views of one service for a test.
type plane struct {
	epoch   view.Epoch
	counter uint64
}

func newPlane(incarnation string, number uint64) *plane {
	return &plane{epoch: view.Epoch{Incarnation: incarnation, Number: number, Nonce: "n"}}
}

// view has so many endpoints in rotation, from the first, and then so many out.
func (p *plane) view(in, out int) *view.Service {
	p.counter++
	s := &view.Service{Name: "s", Version: view.Version{Incarnation: p.epoch.Incarnation, Epoch: p.epoch.Number, Counter: p.counter}, Epoch: p.epoch}
	for i := range in + out {
		e := view.Endpoint{ID: fmt.Sprintf("i%03d", i), Address: "a:1", Weight: 1000, Verdict: view.Eligible}
		if i >= in {
			e.Weight, e.Verdict = 0, view.Ineligible
		}
		s.Endpoints = append(s.Endpoints, e)
	}
	return s
}

// told takes one view after the other, each as the change from the one before.
func told(t *testing.T, h *Entry, now time.Duration, views ...*view.Service) *Entry {
	t.Helper()
	for _, s := range views {
		var err error
		if h, err = h.Apply(viewdiff.NewChange(h.Received(), s), now); err != nil {
			t.Fatal(err)
		}
	}
	return h
}

func TestAnEmptyViewEmptiesNothingWithoutThePlanesWord(t *testing.T) {
	p := newPlane("i", 1)
	h := told(t, nil, 0, p.view(4, 0), p.view(0, 0))
	if n := h.Serving().InRotation(); n != 4 || h.NackReason() == "" {
		t.Errorf("%d in rotation, objection %q", n, h.NackReason())
	}
	if h.Serving().Version != h.Received().Version {
		t.Errorf("it serves under %s what it was told under %s", h.Serving().Version, h.Received().Version)
	}
	for name, say := range map[string]func(*view.Service){"deleted": func(s *view.Service) { s.Deleted = true }, "scaled to zero": func(s *view.Service) { s.Empty = true }} {
		s := p.view(0, 0)
		say(s)
		if h := told(t, h, 0, s); h.Serving().InRotation() != 0 || h.NackReason() != "" {
			t.Errorf("%s: %d in rotation, objection %q", name, h.Serving().InRotation(), h.NackReason())
		}
	}
	if h := told(t, h, 0, p.view(3, 0)); h.Serving().InRotation() != 3 || h.NackReason() != "" {
		t.Errorf("a full view after it: %d in rotation, objection %q", h.Serving().InRotation(), h.NackReason())
	}
}

func TestHealthTakesAtMostHalfWithinTenMinutes(t *testing.T) {
	p := newPlane("i", 1)
	h := told(t, nil, 0, p.view(100, 0), p.view(10, 90))
	if n := h.Serving().InRotation(); n != 50 || !strings.Contains(h.NackReason(), "40 of these stay") {
		t.Errorf("90 of 100 at once: %d in rotation, objection %q", n, h.NackReason())
	}
	h = told(t, nil, 0, p.view(100, 0))
	for i := 1; i <= 10; i++ {
		h = told(t, h, time.Duration(i)*6*time.Second, p.view(100-10*i, 10*i))
	}
	if n := h.Serving().InRotation(); n != 50 {
		t.Errorf("ten times ten of 100 in a minute: %d in rotation", n)
	}
	h = told(t, h, 5*time.Minute, p.view(45, 55))
	if n := h.Serving().InRotation(); n != 50 {
		t.Errorf("within ten minutes: %d in rotation", n)
	}
	h = told(t, h, 11*time.Minute, p.view(30, 70))
	if n := h.Serving().InRotation(); n != 30 || h.NackReason() != "" {
		t.Errorf("50 were held for ten minutes, 30 are told: %d in rotation, objection %q", n, h.NackReason())
	}
	h = told(t, h, 12*time.Minute, p.view(100, 0))
	if n := h.Serving().InRotation(); n != 100 || h.NackReason() != "" {
		t.Errorf("all are back: %d in rotation, objection %q", n, h.NackReason())
	}
}

func TestWhatIsGoneWithAnExplanationLeavesAtOnceAndCountsNoMore(t *testing.T) {
	p := newPlane("i", 1)
	h := told(t, nil, 0, p.view(100, 0), p.view(10, 0))
	if n := h.Serving().InRotation(); n != 10 || h.NackReason() != "" {
		t.Fatalf("90 of 100 ended: %d in rotation, objection %q", n, h.NackReason())
	}
	h = told(t, h, time.Second, p.view(5, 5))
	if n := h.Serving().InRotation(); n != 5 || h.NackReason() != "" {
		t.Errorf("half of the rest is out: %d in rotation, objection %q", n, h.NackReason())
	}
	h = told(t, h, time.Second, p.view(2, 8))
	if n := h.Serving().InRotation(); n != 5 {
		t.Errorf("8 of the 10 are told to be out: %d in rotation", n)
	}
}

func TestAnotherIncarnationExplainsNothingByAbsence(t *testing.T) {
	p, other := newPlane("i", 7), newPlane("j", 1)
	h := told(t, nil, 0, p.view(10, 0), other.view(2, 0))
	if n := h.Serving().InRotation(); n != 5 || h.Received().Version.Incarnation != "j" {
		t.Fatalf("a restored store knows 2 of 10: %d in rotation under %s", n, h.Received().Version)
	}
	h = told(t, h, time.Second, other.view(3, 0))
	if n := h.Serving().InRotation(); n != 5 {
		t.Errorf("its next view knows 3: %d in rotation", n)
	}
	h = told(t, h, time.Second, other.view(10, 0))
	if n := h.Serving().InRotation(); n != 10 || h.NackReason() != "" {
		t.Errorf("it knows all again: %d in rotation, objection %q", n, h.NackReason())
	}
}

func TestAnIncarnationThatWasLeftIsFollowedAgainOnlyUnderALeaderThatTookOfficeSince(t *testing.T) {
	old := view.Epoch{Incarnation: "i", Number: 7, Nonce: "n"}
	var m fence.Marks
	for _, e := range []view.Epoch{{Incarnation: "i", Number: 6, Nonce: "n"}, old, {Incarnation: "j", Number: 1, Nonce: "n"}} {
		var err error
		if m, _, err = m.ObserveEpoch(e, true); err != nil {
			t.Fatal(err)
		}
	}
	for _, stale := range []view.Epoch{old, {Incarnation: "i", Number: 6, Nonce: "n"}, {Incarnation: "i", Number: 7, Nonce: "another"}} {
		if after, _, err := m.ObserveEpoch(stale, true); err == nil || after.Last() != m.Last() {
			t.Errorf("the epoch %s is followed again", stale)
		}
	}
	if _, _, err := m.ObserveEpoch(old, true); !errors.Is(err, fence.ErrFormerIncarnation) || !strings.Contains(err.Error(), "start its control anew") {
		t.Errorf("the refusal does not say the way out: %v", err)
	}
	after, foreign, err := m.ObserveEpoch(view.Epoch{Incarnation: "i", Number: 8, Nonce: "n"}, true)
	if err != nil || !foreign || after.Last().Number != 8 {
		t.Errorf("one that took office since: %v, reported: %v", err, foreign)
	}
	if _, _, err := after.ObserveEpoch(view.Epoch{Incarnation: "j", Number: 1, Nonce: "n"}, true); !errors.Is(err, fence.ErrFormerIncarnation) {
		t.Errorf("and the other one is left: %v", err)
	}
}

func TestAServicesVersionNeverFallsWithinAnIncarnation(t *testing.T) {
	p, other := newPlane("i", 7), newPlane("j", 1)
	old := p.view(1, 0)
	h := told(t, nil, 0, old, p.view(3, 0))
	if _, err := h.Apply(viewdiff.NewChange(nil, old), 0); !errors.Is(err, fence.ErrOlderVersion) {
		t.Errorf("a replay: %v", err)
	}
	h = told(t, h, 0, other.view(3, 0))
	if _, err := h.Apply(viewdiff.NewChange(nil, old), 0); !errors.Is(err, fence.ErrOlderVersion) {
		t.Errorf("a replay after another incarnation: %v", err)
	}
	c := viewdiff.NewChange(h.Received(), other.view(4, 0))
	c.Digest[0]++
	if next, err := h.Apply(c, 0); !errors.Is(err, viewdiff.ErrDigest) || next != h {
		t.Errorf("a wrong digest: %v", err)
	}
	c.Epoch.Number++
	if _, err := h.Apply(c, 0); !errors.Is(err, viewdiff.ErrMalformed) {
		t.Errorf("a version of another epoch than its own: %v", err)
	}
}

func TestAnotherRegionsViewIsNotTaken(t *testing.T) {
	p, other := newPlane("i", 1), newPlane("j", 9)
	in := func(region string, s *view.Service) *view.Service {
		s.Version.Region = region
		return s
	}
	h := told(t, nil, 0, p.view(3, 0), in("eu", p.view(3, 0))) // a region may get a name
	for name, s := range map[string]*view.Service{"of the same incarnation": in("us", p.view(9, 0)), "of its own": in("us", other.view(9, 0)), "without a name": other.view(9, 0)} {
		if next, err := h.Apply(viewdiff.NewChange(nil, s), 0); !errors.Is(err, fence.ErrOtherRegion) || next != h {
			t.Errorf("%s: %v", name, err)
		}
	}
	h = told(t, h, 0, in("eu", other.view(9, 0)))
	if n := h.Serving().InRotation(); n != 9 {
		t.Errorf("another incarnation of the same region: %d in rotation", n)
	}
}

// restarted is what a client holds that wrote h down and was started anew.
func restarted(t interface{ Fatal(...any) }, h *Entry, now time.Duration) *Entry {
	b, err := json.Marshal(h.Snapshot())
	if err != nil {
		t.Fatal(err)
	}
	var s ServiceSnapshot
	if err := json.Unmarshal(b, &s); err != nil {
		t.Fatal(err)
	}
	return RestoreService(s, now)
}

func TestNeitherARestartNorAnEmptyViewLetsHealthTakeMore(t *testing.T) {
	p := newPlane("i", 1)
	for name, between := range map[string]func(*Entry) *Entry{
		"a restart":     func(h *Entry) *Entry { return restarted(t, h, 0) },
		"an empty view": func(h *Entry) *Entry { return told(t, h, 0, p.view(0, 0)) },
	} {
		h := told(t, nil, 0, p.view(100, 0), p.view(10, 90))
		for i := range 5 {
			h = told(t, between(h), time.Duration(i)*time.Minute, p.view(10, 90))
			if n := h.Serving().InRotation(); n != 50 {
				t.Errorf("after %s and the same view again: %d in rotation, want 50", name, n)
				break
			}
		}
	}
}

func TestWhatWasHeldIsRestoredWithWhatWasKept(t *testing.T) {
	p := newPlane("i", 1)
	h := told(t, nil, 0, p.view(10, 0), p.view(1, 9))
	r := restarted(t, h, 0)
	if viewdiff.DigestOf(r.Serving()) != viewdiff.DigestOf(h.Serving()) || viewdiff.DigestOf(r.Received()) != viewdiff.DigestOf(h.Received()) || r.NackReason() != h.NackReason() {
		t.Errorf("restored %+v, held %+v", r.Serving(), h.Serving())
	}
	if r = told(t, r, time.Hour, p.view(0, 10)); r.Serving().InRotation() != 3 {
		t.Errorf("after it health would take all: %d in rotation, want 3 of the 5 held", r.Serving().InRotation())
	}
}

// Whatever a plane says, the client's guards hold.
func TestAClientsGuardsHoldForAnyPlane(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		p := newPlane("i", 1)
		var h *Entry
		now := time.Duration(0)
		for range rapid.IntRange(1, 12).Draw(t, "views") {
			now += time.Duration(rapid.IntRange(0, 400).Draw(t, "seconds")) * time.Second
			if rapid.IntRange(0, 5).Draw(t, "restored") == 0 {
				p = newPlane(rapid.SampledFrom([]string{"j", "k", "l"}).Draw(t, "incarnation"), p.epoch.Number+1)
			}
			s := p.view(rapid.IntRange(0, 8).Draw(t, "in"), rapid.IntRange(0, 8).Draw(t, "out"))
			if h != nil && rapid.IntRange(0, 3).Draw(t, "restart") == 0 {
				h = restarted(t, h, now)
			}
			old := h.Serving()
			next, err := h.Apply(viewdiff.NewChange(h.Received(), s), now)
			if err != nil {
				t.Fatal(err)
			}
			gone := 0
			for _, e := range endpointsOf(old) {
				if _, listed := next.Serving().Endpoint(e.ID); e.InRotation() && !listed {
					gone++
				}
			}
			if floor := (old.InRotation() - gone) / 2; len(s.Endpoints) > 0 && next.Serving().InRotation() < floor {
				t.Fatalf("%d were in rotation, %d ended, and %d are left", old.InRotation(), gone, next.Serving().InRotation())
			}
			if len(s.Endpoints) == 0 && next.Serving().InRotation() != old.InRotation() {
				t.Fatalf("an empty view left %d of %d", next.Serving().InRotation(), old.InRotation())
			}
			if (next.NackReason() == "") != (viewdiff.DigestOf(next.Serving()) == viewdiff.DigestOf(next.Received())) {
				t.Fatalf("the objection is %q", next.NackReason())
			}
			h = next
		}
	})
}

func endpointsOf(s *view.Service) []view.Endpoint {
	if s == nil {
		return nil
	}
	return s.Endpoints
}

func TestOfAServiceWhatIsAcknowledgedIsWhatWasToldAndTheNextChangeAppliesToIt(t *testing.T) {
	p := newPlane("i", 1)
	base, sent := p.view(100, 0), p.view(10, 90)
	h := told(t, nil, 0, base, sent)
	if h.Serving().InRotation() == sent.InRotation() {
		t.Fatal("nothing is kept")
	}
	if h.Received().Version != sent.Version || viewdiff.DigestOf(h.Received()) != viewdiff.DigestOf(sent) {
		t.Errorf("acknowledged is %s %s, the plane sent %s %s", h.Received().Version, viewdiff.DigestOf(h.Received()), sent.Version, viewdiff.DigestOf(sent))
	}
	next := p.view(11, 89)
	h, err := h.Apply(viewdiff.NewChange(sent, next), time.Second)
	if err != nil || viewdiff.DigestOf(h.Received()) != viewdiff.DigestOf(next) {
		t.Errorf("the next change: %v", err)
	}
}
