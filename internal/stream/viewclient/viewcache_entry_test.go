package viewclient

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// publisher creates successive views of one service.
type publisher struct {
	epoch   view.Epoch
	counter uint64
}

func newPublisher(incarnation string, number uint64) *publisher {
	return &publisher{epoch: view.Epoch{Incarnation: incarnation, Number: number, Nonce: "n"}}
}

// view returns the next view, with in eligible endpoints followed by out ineligible ones.
func (p *publisher) view(in, out int) *view.Service {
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

// applyViews applies each view as a change from the previous one.
func applyViews(t *testing.T, h *CacheEntry, now time.Duration, views ...*view.Service) *CacheEntry {
	t.Helper()
	for _, s := range views {
		var err error
		if h, err = h.Apply(viewdiff.NewChange(h.Received(), s), now); err != nil {
			t.Fatal(err)
		}
	}
	return h
}

func TestEntry_FollowsMoves(t *testing.T) {
	// Each source has the percentage 50. An endpoint is SOURCE, or -SOURCE if it is unhealthy.
	type state struct{ sources, endpoints string }
	for name, c := range map[string]struct {
		before, after state
		want          string
	}{
		"a large source leaves":      {state{"vms pods", "pods vms vms vms vms"}, state{"pods", "pods"}, "pods"},
		"the target has no endpoint": {state{"vms", "vms vms"}, state{"pods", ""}, ""},
		"both sources vanish":        {state{"vms pods", "pods vms"}, state{"pods", ""}, "pods"},
		"weights before endpoints":   {state{"", "v1"}, state{"pods", ""}, "v1"},
		"weights and ejections":      {state{"", "v1 v1 v1 v1"}, state{"vms", "vms -vms -vms -vms"}, "vms vms"},
	} {
		for _, full := range []bool{false, true} {
			p := newPublisher("i", 1)
			viewOf := func(s state) *view.Service {
				v := p.view(len(strings.Fields(s.endpoints)), 0)
				for i, text := range strings.Fields(s.endpoints) {
					var unhealthy bool
					if v.Endpoints[i].Revision, unhealthy = strings.CutPrefix(text, "-"); unhealthy {
						v.Endpoints[i].Weight = 0
					}
				}
				for source := range strings.FieldsSeq(s.sources) {
					v.Shares = append(v.Shares, view.Share{Percent: 50, Source: source, Revisions: []string{source}})
				}
				return v
			}
			h := applyViews(t, nil, 0, viewOf(c.before))
			base := h.Received()
			if full {
				base = nil
			}
			h, err := h.Apply(viewdiff.NewChange(base, viewOf(c.after)), 0)
			var got []string
			for _, e := range h.Serving().Endpoints {
				if e.InRotation() {
					got = append(got, e.Revision)
				}
			}
			if err != nil || strings.Join(got, " ") != c.want {
				t.Errorf("%s, full=%t: in rotation: %v, %v; want %q", name, full, got, err, c.want)
			}
		}
	}
}

func TestEntry_EmptyViewMustBeExplicit(t *testing.T) {
	p := newPublisher("i", 1)
	h := applyViews(t, nil, 0, p.view(4, 0), p.view(0, 0))
	if n := h.Serving().InRotation(); n != 4 || h.NackReason() == "" {
		t.Errorf("%d in rotation, NACK reason %q", n, h.NackReason())
	}
	if h.Serving().Version != h.Received().Version {
		t.Errorf("serving version %s, want the received version %s", h.Serving().Version, h.Received().Version)
	}
	for name, mark := range map[string]func(*view.Service){"deleted": func(s *view.Service) { s.Deleted = true }, "scaled to zero": func(s *view.Service) { s.Empty = true }} {
		s := p.view(0, 0)
		mark(s)
		if h := applyViews(t, h, 0, s); h.Serving().InRotation() != 0 || h.NackReason() != "" {
			t.Errorf("%s: %d in rotation, NACK reason %q", name, h.Serving().InRotation(), h.NackReason())
		}
	}
	if h := applyViews(t, h, 0, p.view(3, 0)); h.Serving().InRotation() != 3 || h.NackReason() != "" {
		t.Errorf("a full view after it: %d in rotation, NACK reason %q", h.Serving().InRotation(), h.NackReason())
	}
}

// Calls by name pause for an endpoint that is marked as stopped, instead of reaching a process that has been told to terminate.
func TestEntry_MarksALastEndpointThatIsBeingReplaced(t *testing.T) {
	for name, c := range map[string]struct {
		routed   string
		reason   view.RemovalReason
		deployed bool
		want     bool
		exited   bool
	}{
		"it moves to another host":          {"s-2", view.RemovedByPlan, true, true, false},
		"a backup is restored":              {"s-1", view.RemovedBySource, true, true, true},
		"it has crashed":                    {"s-2", view.RemovedBySource, true, false, true},
		"it is missing for no known reason": {"s-2", 0, true, false, false},
		"Fairlead did not deploy it":        {"s-1", view.RemovedByPlan, false, false, false},
		"another source has lost it":        {"s-2", view.RemovedBySource, false, false, false},
	} {
		p := newPublisher("i", 1)
		before, after := p.view(1, 0), p.view(0, 0)
		before.Endpoints[0].Revision = "s-2"
		after.Deployed, after.Shares = c.deployed, []view.Share{{Percent: 100, Revisions: []string{c.routed}}}
		h := applyViews(t, nil, 0, before)
		h, err := h.Apply(viewdiff.NewChange(h.Received(), after, view.Removal{ID: "i000", Reason: c.reason}), 0)
		if err != nil {
			t.Fatal(err)
		}
		if got := h.Serving().Endpoints; len(got) != 1 || !got[0].InRotation() || got[0].Stopped != c.want {
			t.Errorf("%s: endpoints = %+v, want one in rotation with Stopped = %t", name, got, c.want)
		} else if exited := got[0].RemovalReason == view.RemovedBySource; exited != c.exited {
			t.Errorf("%s: marked as exited = %t", name, exited)
		}
	}
}

func TestShrinkCap_KeepsHalfForTenMinutes(t *testing.T) {
	p := newPublisher("i", 1)
	h := applyViews(t, nil, 0, p.view(100, 0), p.view(10, 90))
	if n := h.Serving().InRotation(); n != 50 || !strings.Contains(h.NackReason(), "keeping 40 of the removed endpoints") {
		t.Errorf("90 of 100 at once: %d in rotation, NACK reason %q", n, h.NackReason())
	}
	h = applyViews(t, nil, 0, p.view(100, 0))
	for i := 1; i <= 10; i++ {
		h = applyViews(t, h, time.Duration(i)*6*time.Second, p.view(100-10*i, 10*i))
	}
	if n := h.Serving().InRotation(); n != 50 {
		t.Errorf("after ten removals of 10 in a minute: %d in rotation, want 50", n)
	}
	h = applyViews(t, h, 5*time.Minute, p.view(45, 55))
	if n := h.Serving().InRotation(); n != 50 {
		t.Errorf("within ten minutes: %d in rotation", n)
	}
	h = applyViews(t, h, 11*time.Minute, p.view(30, 70))
	if n := h.Serving().InRotation(); n != 30 || h.NackReason() != "" {
		t.Errorf("30 eligible after the window expired: %d in rotation, NACK reason %q", n, h.NackReason())
	}
	h = applyViews(t, h, 12*time.Minute, p.view(100, 0))
	if n := h.Serving().InRotation(); n != 100 || h.NackReason() != "" {
		t.Errorf("all are back: %d in rotation, NACK reason %q", n, h.NackReason())
	}
}

func TestShrinkCap_IgnoresRemovedEndpoints(t *testing.T) {
	p := newPublisher("i", 1)
	h := applyViews(t, nil, 0, p.view(100, 0), p.view(10, 0))
	if n := h.Serving().InRotation(); n != 10 || h.NackReason() != "" {
		t.Fatalf("90 of 100 stopped: %d in rotation, NACK reason %q", n, h.NackReason())
	}
	h = applyViews(t, h, time.Second, p.view(5, 5))
	if n := h.Serving().InRotation(); n != 5 || h.NackReason() != "" {
		t.Errorf("5 of 10 ineligible: %d in rotation, NACK reason %q", n, h.NackReason())
	}
	h = applyViews(t, h, time.Second, p.view(2, 8))
	if n := h.Serving().InRotation(); n != 5 {
		t.Errorf("8 of 10 ineligible: %d in rotation, want 5", n)
	}
}

func TestShrinkCap_AppliesToAbsenceInNewIncarnation(t *testing.T) {
	p, other := newPublisher("i", 7), newPublisher("j", 1)
	h := applyViews(t, nil, 0, p.view(10, 0), other.view(2, 0))
	if n := h.Serving().InRotation(); n != 5 || h.Received().Version.Incarnation != "j" {
		t.Fatalf("restored store lists 2 of 10: %d in rotation at version %s, want 5", n, h.Received().Version)
	}
	h = applyViews(t, h, time.Second, other.view(3, 0))
	if n := h.Serving().InRotation(); n != 5 {
		t.Errorf("restored store lists 3: %d in rotation, want 5", n)
	}
	h = applyViews(t, h, time.Second, other.view(10, 0))
	if n := h.Serving().InRotation(); n != 10 || h.NackReason() != "" {
		t.Errorf("restored store lists all: %d in rotation, NACK reason %q", n, h.NackReason())
	}
}

func TestFence_FormerIncarnationNeedsNewerEpoch(t *testing.T) {
	old := view.Epoch{Incarnation: "i", Number: 7, Nonce: "n"}
	var m viewdiff.HighestEpochs
	for _, e := range []view.Epoch{{Incarnation: "i", Number: 6, Nonce: "n"}, old, {Incarnation: "j", Number: 1, Nonce: "n"}} {
		var err error
		if m, _, err = m.ObserveEpoch(e, true); err != nil {
			t.Fatal(err)
		}
	}
	for _, stale := range []view.Epoch{old, {Incarnation: "i", Number: 6, Nonce: "n"}, {Incarnation: "i", Number: 7, Nonce: "another"}} {
		if after, _, err := m.ObserveEpoch(stale, true); err == nil || after.Last() != m.Last() {
			t.Errorf("stale epoch %s was accepted", stale)
		}
	}
	if _, _, err := m.ObserveEpoch(old, true); !errors.Is(err, viewdiff.ErrFormerIncarnation) || !strings.Contains(err.Error(), "restart the earlier control plane") {
		t.Errorf("error = %v, want ErrFormerIncarnation with a remedy", err)
	}
	after, foreign, err := m.ObserveEpoch(view.Epoch{Incarnation: "i", Number: 8, Nonce: "n"}, true)
	if err != nil || !foreign || after.Last().Number != 8 {
		t.Errorf("newer epoch: error %v, incarnation change %v; want nil, true", err, foreign)
	}
	if _, _, err := after.ObserveEpoch(view.Epoch{Incarnation: "j", Number: 1, Nonce: "n"}, true); !errors.Is(err, viewdiff.ErrFormerIncarnation) {
		t.Errorf("after switching back: error = %v, want ErrFormerIncarnation", err)
	}
}

func TestEntry_VersionNeverDecreasesInIncarnation(t *testing.T) {
	p, other := newPublisher("i", 7), newPublisher("j", 1)
	old := p.view(1, 0)
	h := applyViews(t, nil, 0, old, p.view(3, 0))
	if _, err := h.Apply(viewdiff.NewChange(nil, old), 0); !errors.Is(err, viewdiff.ErrOlderVersion) {
		t.Errorf("a replay: %v", err)
	}
	h = applyViews(t, h, 0, other.view(3, 0))
	if _, err := h.Apply(viewdiff.NewChange(nil, old), 0); !errors.Is(err, viewdiff.ErrOlderVersion) {
		t.Errorf("a replay after another incarnation: %v", err)
	}
	c := viewdiff.NewChange(h.Received(), other.view(4, 0))
	c.Digest[0]++
	if next, err := h.Apply(c, 0); !errors.Is(err, viewdiff.ErrDigest) || next != h {
		t.Errorf("a wrong digest: %v", err)
	}
	c.Epoch.Number++
	if _, err := h.Apply(c, 0); !errors.Is(err, viewdiff.ErrMalformed) {
		t.Errorf("mismatched epoch: error = %v, want ErrMalformed", err)
	}
}

func TestEntry_RejectsOtherRegion(t *testing.T) {
	p, other := newPublisher("i", 1), newPublisher("j", 9)
	in := func(region string, s *view.Service) *view.Service {
		s.Version.Region = region
		return s
	}
	h := applyViews(t, nil, 0, p.view(3, 0), in("eu", p.view(3, 0))) // an unnamed region may be named later
	for name, s := range map[string]*view.Service{"same incarnation": in("us", p.view(9, 0)), "other incarnation": in("us", other.view(9, 0)), "unnamed region": other.view(9, 0)} {
		if next, err := h.Apply(viewdiff.NewChange(nil, s), 0); !errors.Is(err, viewdiff.ErrOtherRegion) || next != h {
			t.Errorf("%s: %v", name, err)
		}
	}
	h = applyViews(t, h, 0, in("eu", other.view(9, 0)))
	if n := h.Serving().InRotation(); n != 9 {
		t.Errorf("another incarnation of the same region: %d in rotation", n)
	}
}

// restarted returns h as it would be restored from disk.
func restarted(t interface{ Fatal(...any) }, h *CacheEntry, now time.Duration) *CacheEntry {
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

func TestShrinkCap_SurvivesRestartAndEmptyView(t *testing.T) {
	p := newPublisher("i", 1)
	for name, between := range map[string]func(*CacheEntry) *CacheEntry{
		"a restart":     func(h *CacheEntry) *CacheEntry { return restarted(t, h, 0) },
		"an empty view": func(h *CacheEntry) *CacheEntry { return applyViews(t, h, 0, p.view(0, 0)) },
	} {
		h := applyViews(t, nil, 0, p.view(100, 0), p.view(10, 90))
		for i := range 5 {
			h = applyViews(t, between(h), time.Duration(i)*time.Minute, p.view(10, 90))
			if n := h.Serving().InRotation(); n != 50 {
				t.Errorf("after %s and the same view again: %d in rotation, want 50", name, n)
				break
			}
		}
	}
}

func TestEntry_RestoresRetainedEndpoints(t *testing.T) {
	p := newPublisher("i", 1)
	h := applyViews(t, nil, 0, p.view(10, 0), p.view(1, 9))
	r := restarted(t, h, 0)
	if viewdiff.DigestOf(r.Serving()) != viewdiff.DigestOf(h.Serving()) || viewdiff.DigestOf(r.Received()) != viewdiff.DigestOf(h.Received()) || r.NackReason() != h.NackReason() {
		t.Errorf("restored %+v, want %+v", r.Serving(), h.Serving())
	}
	if r = applyViews(t, r, time.Hour, p.view(0, 10)); r.Serving().InRotation() != 3 {
		t.Errorf("all ineligible after a restart: %d in rotation, want 3 of the previous 5", r.Serving().InRotation())
	}
}

func TestEntry_GuardsHoldForAnyViewSequence(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		p := newPublisher("i", 1)
		var h *CacheEntry
		now := time.Duration(0)
		for range rapid.IntRange(1, 12).Draw(t, "views") {
			now += time.Duration(rapid.IntRange(0, 400).Draw(t, "seconds")) * time.Second
			if rapid.IntRange(0, 5).Draw(t, "restored") == 0 {
				p = newPublisher(rapid.SampledFrom([]string{"j", "k", "l"}).Draw(t, "incarnation"), p.epoch.Number+1)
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
				t.Fatalf("%d were in rotation and %d were removed, but only %d remain", old.InRotation(), gone, next.Serving().InRotation())
			}
			if len(s.Endpoints) == 0 && next.Serving().InRotation() != old.InRotation() {
				t.Fatalf("an empty view left %d of %d", next.Serving().InRotation(), old.InRotation())
			}
			if (next.NackReason() == "") != (viewdiff.DigestOf(next.Serving()) == viewdiff.DigestOf(next.Received())) {
				t.Fatalf("NACK reason %q must be set exactly when the served and received views differ", next.NackReason())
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

func TestEntry_ChangesApplyToReceivedView(t *testing.T) {
	p := newPublisher("i", 1)
	base, sent := p.view(100, 0), p.view(10, 90)
	h := applyViews(t, nil, 0, base, sent)
	if h.Serving().InRotation() == sent.InRotation() {
		t.Fatal("no endpoints were retained")
	}
	if h.Received().Version != sent.Version || viewdiff.DigestOf(h.Received()) != viewdiff.DigestOf(sent) {
		t.Errorf("Received = %s %s, want %s %s", h.Received().Version, viewdiff.DigestOf(h.Received()), sent.Version, viewdiff.DigestOf(sent))
	}
	next := p.view(11, 89)
	h, err := h.Apply(viewdiff.NewChange(sent, next), time.Second)
	if err != nil || viewdiff.DigestOf(h.Received()) != viewdiff.DigestOf(next) {
		t.Errorf("the next change: %v", err)
	}
}

func TestShrinkCap_KeepsNoEndpointForItsSessions(t *testing.T) {
	p := newPublisher("a", 1)
	views := []*view.Service{p.view(6, 0), p.view(1, 5)}
	for _, v := range views {
		v.Shares = []view.Share{{Percent: 100, Revisions: []string{"new"}}, {Revisions: []string{""}, SessionsOnly: true}}
		v.Endpoints[0].Revision = "new"
	}
	if got := applyViews(t, nil, 0, views...).Serving().InRotation(); got != 1 {
		t.Errorf("%d endpoints are in rotation, want 1", got)
	}
}
