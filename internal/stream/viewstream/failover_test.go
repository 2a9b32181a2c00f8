package viewstream

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"pgregory.net/rapid"

	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/stream/acks"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/view"
)

// modelClient applies the same fencing and caching rules as the real client.
type modelClient struct {
	entry     *viewclient.CacheEntry
	marks     viewdiff.HighestEpochs
	disk      *viewclient.ServiceSnapshot
	diskMarks viewdiff.HighestEpochs
	highest   map[string]view.Version // highest applied version, keyed by incarnation
}

func (h *modelClient) version() view.Version {
	if t := h.entry.Received(); t != nil {
		return t.Version
	}
	return view.Version{}
}

// modelServer is a control-plane replica or a relay.
type modelServer struct {
	s        *Server
	epoch    view.Epoch
	upstream *modelClient // set only for a relay
}

// subscribe applies the server's changes through the wire encoding. It reports whether the client
// accepted the server's epoch.
func (h *modelClient) subscribe(t *rapid.T, d *modelServer, at time.Duration) bool {
	marks, _, err := h.marks.ObserveEpoch(d.s.index.epoch, true)
	if h.left(d.s.index.epoch) && err == nil {
		t.Fatalf("accepted epoch %s of a former incarnation after switching to %s", d.s.index.epoch, h.marks.Last())
	}
	if err != nil {
		return false
	}
	h.marks = marks
	before := view.Version{}
	if v := h.entry.Received(); v != nil {
		before = v.Version
	}
	cached := &view.Service{Name: "a"}
	if v := h.entry.Received(); v != nil {
		cached = v
	}
	sub := addTestSubscriber(d.s, "x", cached)
	for f := d.s.take(sub); f != nil; f = d.s.take(sub) {
		p := wire.ChangeProto(viewdiff.NewChange(f.base, f.target), f.epoch)
		c, err := wire.Change(p, "", d.s.index.epoch)
		if err != nil {
			t.Fatal(err)
		}
		next, err := h.entry.Apply(c, at)
		if errors.Is(err, viewdiff.ErrOlderVersion) && before.Incarnation != c.To.Incarnation {
			break // the client has already seen a later version of this incarnation
		}
		if err != nil {
			t.Fatalf("server in epoch %s sent %s to a client at %s: %v", d.s.index.epoch, c.To, before, err)
		}
		h.entry = next
	}
	d.s.disconnect(sub)
	if v := h.entry.Received(); v != nil {
		if top := h.highest[v.Version.Incarnation]; !top.IsZero() && v.Version.Compare(top) == view.Older {
			t.Fatalf("the version decreased from %s to %s", top, v.Version)
		}
		h.highest[v.Version.Incarnation] = v.Version
	}
	return true
}

// left reports whether the client saw e or a later epoch and then switched to another incarnation.
func (h *modelClient) left(e view.Epoch) bool {
	for _, m := range h.marks {
		if m.Epoch.Incarnation == e.Incarnation {
			return m.Epoch.Number >= e.Number && h.marks.Last().Incarnation != e.Incarnation
		}
	}
	return false
}

func (h *modelClient) persist() {
	if h.entry != nil {
		s := h.entry.Snapshot()
		h.disk, h.diskMarks = &s, h.marks
	}
}

// restart discards unpersisted state.
func (h *modelClient) restart(at time.Duration) {
	h.entry, h.marks = nil, h.diskMarks
	if h.disk != nil {
		h.entry = viewclient.RestoreService(*h.disk, at)
	}
	h.highest = map[string]view.Version{}
	if v := h.version(); !v.IsZero() {
		h.highest[v.Incarnation] = v
	}
}

// syncFrom updates a relay from replica c.
func (d *modelServer) syncFrom(t *rapid.T, c *modelServer, at time.Duration) {
	if !d.upstream.subscribe(t, c, at) {
		return
	}
	d.s.Views.BeginTerm(c.s.index.epoch)
	if v := d.upstream.entry.Received(); v != nil && v.Epoch.Incarnation == c.s.index.epoch.Incarnation {
		d.s.Views.Publish(v, viewdiff.Adds)
	}
}

func newModelClient() *modelClient { return &modelClient{highest: map[string]view.Version{}} }

func TestFailover_ClientVersionNeverDecreases(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		now := time.Duration(0)
		leader := &modelServer{s: New(Config{Unlimited: true}), epoch: view.Epoch{Incarnation: "i0", Number: 1, Nonce: "n1"}}
		leader.s.Views.BeginTerm(leader.epoch)
		servers, counter := []*modelServer{leader}, uint64(0)
		relays := []*modelServer{}
		for range 2 {
			relays = append(relays, &modelServer{s: New(Config{Unlimited: true, Relay: true}), upstream: newModelClient()})
		}
		client := newModelClient()
		publish := func(d *modelServer) {
			counter++
			v := &view.Service{Name: "a", Epoch: d.epoch, Version: view.Version{Incarnation: d.epoch.Incarnation, Epoch: d.epoch.Number, Counter: counter}}
			for i := range rapid.IntRange(1, 6).Draw(t, "endpoints") {
				v.Endpoints = append(v.Endpoints, view.Endpoint{ID: fmt.Sprintf("i%d", i), Weight: 1000, Verdict: view.Eligible})
			}
			d.s.Views.Publish(v, viewdiff.Adds)
		}
		publish(leader)
		for range rapid.IntRange(1, 60).Draw(t, "steps") {
			now += time.Second
			switch rapid.IntRange(0, 9).Draw(t, "step") {
			case 0, 1:
				publish(leader)
			case 2: // a new leader; the previous one keeps serving
				leader = &modelServer{s: New(Config{Unlimited: true}), epoch: view.Epoch{Incarnation: leader.epoch.Incarnation, Number: leader.epoch.Number + 1, Nonce: fmt.Sprint("n", now)}}
				leader.s.Views.BeginTerm(leader.epoch)
				servers, counter = append(servers, leader), 0
				publish(leader)
			case 3: // the store is lost
				leader = &modelServer{s: New(Config{Unlimited: true}), epoch: view.Epoch{Incarnation: fmt.Sprint("i", now), Number: 1, Nonce: "n"}}
				leader.s.Views.BeginTerm(leader.epoch)
				servers, counter = append(servers, leader), 0
				publish(leader)
			case 4, 5: // a relay connects to a replica that may no longer be the leader
				relays[rapid.IntRange(0, 1).Draw(t, "relay")].syncFrom(t, rapid.SampledFrom(servers).Draw(t, "control"), now)
			case 6, 7:
				if d := relays[rapid.IntRange(0, 1).Draw(t, "relay")]; d.s.serving {
					client.subscribe(t, d, now)
				}
			case 8:
				client.subscribe(t, rapid.SampledFrom(servers).Draw(t, "control"), now)
				client.persist()
			case 9:
				client.restart(now)
			}
		}
	})
}

func TestFailover_StaleRelaySendsNothing(t *testing.T) {
	fresh, stale := New(Config{Relay: true}), New(Config{Relay: true})
	for _, s := range []*Server{fresh, stale} {
		s.Views.BeginTerm(epoch)
		s.Views.Publish(published("a", 1, 3), viewdiff.Adds)
	}
	newest := published("a", 9, 5)
	fresh.Views.Publish(newest, viewdiff.Adds)
	for range 5 {
		for _, s := range []*Server{stale, fresh} {
			sub := addTestSubscriber(s, "x", newest)
			if f := s.take(sub); f != nil {
				t.Fatalf("sent version %s, want nothing", f.target.Version)
			}
			s.disconnect(sub)
		}
	}
	later := published("a", 10, 5)
	stale.Views.Publish(later, viewdiff.Adds)
	sub := addTestSubscriber(stale, "x", newest)
	if f := stale.take(sub); f == nil || f.target.Version != later.Version {
		t.Error("the relay did not send the newer view after catching up")
	}
}

func TestSubscribe_RejectsFalseEmptyCacheClaim(t *testing.T) {
	s := New(Config{})
	s.Views.BeginTerm(epoch)
	one := published("a", 1, 3)
	s.Views.Publish(one, viewdiff.Adds)
	sub := &subscriber{server: s, Subscriber: acks.Subscriber{Role: "caller", Name: "liar"}, subscriptions: map[string]*subscription{}, cancel: func() {}}
	s.addSubscriber(sub, &pb.SubscribeHello{Name: "liar", CacheEmpty: true})
	names := func() error {
		return s.handleRequest(sub, &pb.SubscribeRequest{Message: &pb.SubscribeRequest_Edit{Edit: &pb.SubscriptionEdit{
			Add: []*pb.Subscription{{Service: "a", Cached: wire.SnapshotRefProto(one.Version, viewdiff.DigestOf(one).String())}},
		}}})
	}
	if err := names(); err == nil {
		t.Error("a cached view was accepted after CacheEmpty")
	}
	if err := s.handleRequest(sub, &pb.SubscribeRequest{Message: &pb.SubscribeRequest_Edit{Edit: &pb.SubscriptionEdit{Add: []*pb.Subscription{{Service: "a"}}}}}); err != nil {
		t.Fatal(err)
	}
	s.take(sub)
	if err := names(); err != nil {
		t.Errorf("resubscribing with a view sent on this stream: %v", err)
	}
}

func TestSubscribe_RedirectsToRelaysUnlessTheyFailed(t *testing.T) {
	s := New(Config{})
	s.Views.BeginTerm(epoch)
	relay := &subscriber{server: s, Subscriber: acks.Subscriber{Role: acks.RoleRelay, Name: "r"}, subscriptions: map[string]*subscription{}, cancel: func() {}}
	s.addSubscriber(relay, &pb.SubscribeHello{Name: "r"})
	if err := s.handleRequest(relay, &pb.SubscribeRequest{Message: &pb.SubscribeRequest_Relay{Relay: &pb.RelayState{Address: "r:7710", Subscribers: 70_000}}}); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		role       string
		failed     bool
		redirected bool
	}{{"caller", false, true}, {"service", false, true}, {"agent", false, true}, {"caller", true, false}, {"gateway", false, false}, {acks.RoleRelay, false, false}} {
		sub := &subscriber{server: s, Subscriber: acks.Subscriber{Role: c.role}, cancel: func() {}}
		if redirected := s.redirect(sub, &pb.SubscribeHello{RelaysFailed: c.failed}); redirected != c.redirected || redirected && (len(sub.rejection.GetAlternatives()) != 1 || sub.rejection.GetAlternatives()[0] != "r:7710") {
			t.Errorf("role %s, relays failed %v: redirected = %v, alternatives %v", c.role, c.failed, redirected, sub.rejection.GetAlternatives())
		}
	}
	if d := s.Admission.Params(); d.Share != 70_000/20/2 || d.reconnectJitter() != 10*time.Second {
		t.Errorf("admission parameters for two servers and %d subscribers: %s", s.Admission.EstimateSubscribers(), d)
	}
	s.disconnect(relay)
	if sub := (&subscriber{server: s, Subscriber: acks.Subscriber{Role: "caller"}, cancel: func() {}}); s.redirect(sub, &pb.SubscribeHello{}) {
		t.Error("redirected to a disconnected relay")
	}
	if err := s.handleRequest(addTestSubscriber(s, "g"), &pb.SubscribeRequest{Message: &pb.SubscribeRequest_Relay{Relay: &pb.RelayState{}}}); err == nil {
		t.Error("relay state was accepted from a gateway")
	}
}

func TestSubscribe_MissedDeletionIsSentAsChange(t *testing.T) {
	s := New(Config{})
	s.Views.BeginTerm(epoch)
	cached := published("a", 1, 4)
	s.Views.Publish(cached, viewdiff.Adds)
	s.Views.Publish(published("a", 2, 3), viewdiff.Removes)
	last := published("a", 3, 0)
	last.Deleted = true
	s.Views.Publish(last, viewdiff.Removes)
	f := s.take(addTestSubscriber(s, "x", cached))
	if f == nil || f.base == nil {
		t.Fatal("sent nothing or a full view, want a change")
	}
	after, err := viewdiff.Apply(cached, viewdiff.NewChange(f.base, f.target))
	if err != nil || !after.Deleted || len(after.Endpoints) != 0 {
		t.Errorf("Apply = %+v, %v; want a deleted view", after, err)
	}
}

func TestAdmission_BusyRelayGetsMostOfTheLimit(t *testing.T) {
	now := time.Now()
	s := New(Config{Clock: func() time.Time { return now }})
	s.Views.BeginTerm(epoch)
	send := func(sub *subscriber, m *pb.SubscribeRequest) {
		if err := s.handleRequest(sub, m); err != nil {
			t.Fatal(err)
		}
	}
	var relays []*subscriber
	for _, name := range []string{"busy", "paused"} {
		sub := &subscriber{server: s, Subscriber: acks.Subscriber{Role: acks.RoleRelay, Name: name}, cancel: func() {}}
		s.addSubscriber(sub, &pb.SubscribeHello{Name: name})
		send(sub, &pb.SubscribeRequest{Message: &pb.SubscribeRequest_Relay{Relay: &pb.RelayState{Address: name + ":1", Subscribers: 3000}}})
		relays = append(relays, sub)
	}
	expect := func(when, want string) {
		t.Helper()
		s.Admission.EstimateSubscribers()
		params := s.Admission.Params()
		if got := fmt.Sprint(s.Admission.rateLimit.limiter.Limit(), params.proto(relays[0]).GetShare(), params.proto(relays[1]).GetShare()); got != want {
			t.Errorf("%s: the shares of the leader and the relays are %s, want %s", when, got, want)
		}
	}
	expect("at first", "166 166 166")
	send(relays[0], &pb.SubscribeRequest{Message: &pb.SubscribeRequest_Tally{Tally: &pb.RelayTally{DeferredFor: durationpb.New(time.Minute)}}})
	expect("a relay rejects subscribers", "41 418 41")
	for s.Admission.Admit("gateway", false) == nil {
	}
	expect("the leader also rejects subscribers", "229 229 41")
	now = now.Add(time.Minute)
	expect("all have retried", "166 166 166")
}
