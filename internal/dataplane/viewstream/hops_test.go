package viewstream

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"pgregory.net/rapid"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/dataplane/acks"
	"github.com/fairlead-platform/fairlead/internal/dataplane/viewcache"
	"github.com/fairlead-platform/fairlead/internal/model/fence"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
	"github.com/fairlead-platform/fairlead/view"
)

// holder is a client by the rules of package view, as package resolver is one.
type holder struct {
	held  *viewcache.Entry
	marks fence.Marks
	disk  *viewcache.ServiceSnapshot
	kept  fence.Marks
	tops  map[string]view.Version // :: incarnation → the highest that it took
}

func (h *holder) version() view.Version {
	if t := h.held.Received(); t != nil {
		return t.Version
	}
	return view.Version{}
}

// door is a control or a relay.
type door struct {
	s     *Server
	epoch view.Epoch
	as    *holder // of a relay
}

// subscribe has the holder take what a door sends, over the wire, and reports
// whether the door was welcome.
func (h *holder) subscribe(t *rapid.T, d *door, at time.Duration) bool {
	marks, _, err := h.marks.ObserveEpoch(d.s.index.epoch, true)
	if h.left(d.s.index.epoch) && err == nil {
		t.Fatalf("a leader of the epoch %s is followed again, whose incarnation was left for %s", d.s.index.epoch, h.marks.Last())
	}
	if err != nil {
		return false
	}
	h.marks = marks
	before := view.Version{}
	if v := h.held.Received(); v != nil {
		before = v.Version
	}
	held := &view.Service{Name: "a"}
	if v := h.held.Received(); v != nil {
		held = v
	}
	sub := entered(d.s, "x", held)
	for f := d.s.take(sub); f != nil; f = d.s.take(sub) {
		p := wire.ChangeProto(viewdiff.NewChange(f.base, f.to), f.epoch)
		c, err := wire.Change(p, "", d.s.index.epoch)
		if err != nil {
			t.Fatal(err)
		}
		next, err := h.held.Apply(c, at)
		if errors.Is(err, fence.ErrOlderVersion) && before.Incarnation != c.To.Incarnation {
			break // a door of an incarnation that it held once, and knows more of
		}
		if err != nil {
			t.Fatalf("a door of epoch %s sends %s to who holds %s: %v", d.s.index.epoch, c.To, before, err)
		}
		h.held = next
	}
	d.s.disconnect(sub)
	if v := h.held.Received(); v != nil {
		if top := h.tops[v.Version.Incarnation]; !top.IsZero() && v.Version.Compare(top) == view.Older {
			t.Fatalf("the version fell from %s to %s", top, v.Version)
		}
		h.tops[v.Version.Incarnation] = v.Version
	}
	return true
}

// left says that the holder has gone from the epoch's incarnation to another, and
// had heard that epoch or a later one before.
func (h *holder) left(e view.Epoch) bool {
	for _, m := range h.marks {
		if m.Epoch.Incarnation == e.Incarnation {
			return m.Epoch.Number >= e.Number && h.marks.Last().Incarnation != e.Incarnation
		}
	}
	return false
}

func (h *holder) keep() {
	if h.held != nil {
		s := h.held.Snapshot()
		h.disk, h.kept = &s, h.marks
	}
}

// restart loses what is in memory.
func (h *holder) restart(at time.Duration) {
	h.held, h.marks = nil, h.kept
	if h.disk != nil {
		h.held = viewcache.RestoreService(*h.disk, at)
	}
	h.tops = map[string]view.Version{}
	if v := h.version(); !v.IsZero() {
		h.tops[v.Incarnation] = v
	}
}

// follow has a relay pass on what a control sends.
func (d *door) follow(t *rapid.T, c *door, at time.Duration) {
	if !d.as.subscribe(t, c, at) {
		return
	}
	d.s.Views.Begin(c.s.index.epoch)
	if v := d.as.held.Received(); v != nil && v.Epoch.Incarnation == c.s.index.epoch.Incarnation {
		d.s.Views.Publish(v, viewdiff.Adds)
	}
}

func newHolder() *holder { return &holder{tops: map[string]view.Version{}} }

func TestNoClientEverSeesAVersionFall(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		now := time.Duration(0)
		led := &door{s: New(Config{Unlimited: true}), epoch: view.Epoch{Incarnation: "i0", Number: 1, Nonce: "n1"}}
		led.s.Views.Begin(led.epoch)
		controls, counter := []*door{led}, uint64(0)
		relays := []*door{}
		for range 2 {
			relays = append(relays, &door{s: New(Config{Unlimited: true, Relay: true}), as: newHolder()})
		}
		client := newHolder()
		publish := func(d *door) {
			counter++
			v := &view.Service{Name: "a", Epoch: d.epoch, Version: view.Version{Incarnation: d.epoch.Incarnation, Epoch: d.epoch.Number, Counter: counter}}
			for i := range rapid.IntRange(1, 6).Draw(t, "endpoints") {
				v.Endpoints = append(v.Endpoints, view.Endpoint{ID: fmt.Sprintf("i%d", i), Weight: 1000, Verdict: view.Eligible})
			}
			d.s.Views.Publish(v, viewdiff.Adds)
		}
		publish(led)
		for range rapid.IntRange(1, 60).Draw(t, "steps") {
			now += time.Second
			switch rapid.IntRange(0, 9).Draw(t, "step") {
			case 0, 1:
				publish(led)
			case 2: // a new leader; the one before goes on, for those who still hear it
				led = &door{s: New(Config{Unlimited: true}), epoch: view.Epoch{Incarnation: led.epoch.Incarnation, Number: led.epoch.Number + 1, Nonce: fmt.Sprint("n", now)}}
				led.s.Views.Begin(led.epoch)
				controls, counter = append(controls, led), 0
				publish(led)
			case 3: // the store is lost
				led = &door{s: New(Config{Unlimited: true}), epoch: view.Epoch{Incarnation: fmt.Sprint("i", now), Number: 1, Nonce: "n"}}
				led.s.Views.Begin(led.epoch)
				controls, counter = append(controls, led), 0
				publish(led)
			case 4, 5: // a relay follows a control, which may not be the one that leads
				relays[rapid.IntRange(0, 1).Draw(t, "relay")].follow(t, rapid.SampledFrom(controls).Draw(t, "control"), now)
			case 6, 7:
				if d := relays[rapid.IntRange(0, 1).Draw(t, "relay")]; d.s.serving {
					client.subscribe(t, d, now)
				}
			case 8:
				client.subscribe(t, rapid.SampledFrom(controls).Draw(t, "control"), now)
				client.keep()
			case 9:
				client.restart(now)
			}
		}
	})
}

func TestAClientThatAlternatesBetweenAFreshAndAStaleRelayKeepsTheFreshViewAndIsSentNothingTwice(t *testing.T) {
	fresh, stale := New(Config{Relay: true}), New(Config{Relay: true})
	for _, s := range []*Server{fresh, stale} {
		s.Views.Begin(epoch)
		s.Views.Publish(published("a", 1, 3), viewdiff.Adds)
	}
	newest := published("a", 9, 5)
	fresh.Views.Publish(newest, viewdiff.Adds)
	for range 5 {
		for _, s := range []*Server{stale, fresh} {
			sub := entered(s, "x", newest)
			if f := s.take(sub); f != nil {
				t.Fatalf("it is sent version %s", f.to.Version)
			}
			s.disconnect(sub)
		}
	}
	later := published("a", 10, 5)
	stale.Views.Publish(later, viewdiff.Adds)
	sub := entered(stale, "x", newest)
	if f := stale.take(sub); f == nil || f.to != later {
		t.Error("once the stale relay is ahead it sends nothing")
	}
}

func TestWhoSaysThatItHoldsNothingAndNamesAViewIsLetGo(t *testing.T) {
	s := New(Config{})
	s.Views.Begin(epoch)
	one := published("a", 1, 3)
	s.Views.Publish(one, viewdiff.Adds)
	sub := &subscriber{s: s, Subscriber: acks.Subscriber{Role: "caller", Name: "liar"}, wake: make(chan struct{}, 1), subscriptions: map[string]*subscription{}, cancel: func() {}}
	s.addSubscriber(sub, &pb.SubscribeHello{Name: "liar", CacheEmpty: true})
	names := func() error {
		return s.handleRequest(sub, &pb.SubscribeRequest{Message: &pb.SubscribeRequest_Edit{Edit: &pb.SubscriptionEdit{
			Add: []*pb.Subscription{{Service: "a", Cached: wire.SnapshotRefProto(one.Version, viewdiff.DigestOf(one).String())}},
		}}})
	}
	if err := names(); err == nil {
		t.Error("it is served")
	}
	if err := s.handleRequest(sub, &pb.SubscribeRequest{Message: &pb.SubscribeRequest_Edit{Edit: &pb.SubscriptionEdit{Add: []*pb.Subscription{{Service: "a"}}}}}); err != nil {
		t.Fatal(err)
	}
	s.take(sub)
	if err := names(); err != nil {
		t.Errorf("what it was sent it may name: %v", err)
	}
}

func TestCallersAreSentToRelaysUnlessTheseFailed(t *testing.T) {
	s := New(Config{})
	s.Views.Begin(epoch)
	relay := &subscriber{s: s, Subscriber: acks.Subscriber{Role: acks.RoleRelay, Name: "r"}, wake: make(chan struct{}, 1), subscriptions: map[string]*subscription{}, cancel: func() {}}
	s.addSubscriber(relay, &pb.SubscribeHello{Name: "r"})
	if err := s.handleRequest(relay, &pb.SubscribeRequest{Message: &pb.SubscribeRequest_Relay{Relay: &pb.RelayState{Address: "r:7710", Subscribers: 70_000}}}); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		role   string
		failed bool
		away   bool
	}{{"caller", false, true}, {"service", false, true}, {"agent", false, true}, {"caller", true, false}, {"gateway", false, false}, {acks.RoleRelay, false, false}} {
		sub := &subscriber{s: s, Subscriber: acks.Subscriber{Role: c.role}, cancel: func() {}}
		if away := s.redirect(sub, &pb.SubscribeHello{RelaysFailed: c.failed}); away != c.away || away && (len(sub.rejection.GetAlternatives()) != 1 || sub.rejection.GetAlternatives()[0] != "r:7710") {
			t.Errorf("a %s whose relays failed (%v) is sent away: %v, to %v", c.role, c.failed, away, sub.rejection.GetAlternatives())
		}
	}
	if d := s.Admission.Params(); d.Share != 70_000/20/2 || d.spread() != 10*time.Second {
		t.Errorf("two doors of %d subscribers: %s", s.Admission.Population(), d)
	}
	s.disconnect(relay)
	if sub := (&subscriber{s: s, Subscriber: acks.Subscriber{Role: "caller"}, cancel: func() {}}); s.redirect(sub, &pb.SubscribeHello{}) {
		t.Error("callers are sent to a relay that has left")
	}
	if err := s.handleRequest(entered(s, "g"), &pb.SubscribeRequest{Message: &pb.SubscribeRequest_Relay{Relay: &pb.RelayState{}}}); err == nil {
		t.Error("who is no relay says that it serves others")
	}
}

func TestWhatWasDeletedWhileASubscriberWasAwayIsToldToItAsAChange(t *testing.T) {
	s := New(Config{})
	s.Views.Begin(epoch)
	held := published("a", 1, 4)
	s.Views.Publish(held, viewdiff.Adds)
	s.Views.Publish(published("a", 2, 3), viewdiff.Removes)
	last := published("a", 3, 0)
	last.Deleted = true
	s.Views.Publish(last, viewdiff.Removes)
	f := s.take(entered(s, "x", held))
	if f == nil || f.base == nil {
		t.Fatal("it is sent nothing, or all")
	}
	after, err := viewdiff.Apply(held, viewdiff.NewChange(f.base, f.to))
	if err != nil || !after.Deleted || len(after.Endpoints) != 0 {
		t.Errorf("it holds %+v: %v", after, err)
	}
}
