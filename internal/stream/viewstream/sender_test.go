package viewstream

import (
	"fmt"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/stream/acks"
	"github.com/fairlead-platform/fairlead/view"
)

var epoch = view.Epoch{Incarnation: "i", Number: 1, Nonce: "n"}

func published(service string, counter uint64, endpoints int) *view.Service {
	s := &view.Service{Name: service, Epoch: epoch, Version: view.Version{Incarnation: "i", Epoch: 1, Counter: counter}}
	for i := range endpoints {
		s.Endpoints = append(s.Endpoints, view.Endpoint{ID: fmt.Sprintf("i%04d", i), Weight: 1000})
	}
	return s
}

// addTestSubscriber registers a subscriber that has no stream.
func addTestSubscriber(s *Server, name string, holds ...*view.Service) *subscriber {
	sub := &subscriber{server: s, Subscriber: acks.Subscriber{Role: "gateway", Name: name}, subscriptions: map[string]*subscription{}, cancel: func() {}}
	s.addSubscriber(sub, &pb.SubscribeHello{Name: name})
	for _, v := range holds {
		cached := &pb.Subscription{Service: v.Name, Cached: wire.SnapshotRefProto(v.Version, viewdiff.DigestOf(v).String())}
		if v.Version.IsZero() {
			cached.Cached = nil
		}
		if err := s.handleRequest(sub, &pb.SubscribeRequest{Message: &pb.SubscribeRequest_Edit{Edit: &pb.SubscriptionEdit{Add: []*pb.Subscription{cached}}}}); err != nil {
			panic(err)
		}
	}
	return sub
}

func TestSender_SharesFramesBetweenSubscribers(t *testing.T) {
	s := New(Config{})
	s.Views.BeginTerm(epoch)
	one, two := published("a", 1, 3), published("a", 2, 4)
	s.Views.Publish(one, viewdiff.Adds)
	// x and y have version 1 cached, and z receives it. n and m have no view.
	x, y, z := addTestSubscriber(s, "x", one), addTestSubscriber(s, "y", one), addTestSubscriber(s, "z", &view.Service{Name: "a"})
	s.take(z)
	s.Views.Publish(two, viewdiff.Adds)
	f := s.take(x)
	if f == nil || f != s.take(y) || f != s.take(z) {
		t.Error("a change from one version to another is not shared")
	}
	n := addTestSubscriber(s, "n", &view.Service{Name: "a"})
	if whole := s.take(n); whole == f || whole != s.take(addTestSubscriber(s, "m", &view.Service{Name: "a"})) {
		t.Error("new subscribers do not share one full view")
	}
	if s.take(x) != nil {
		t.Error("a current subscriber got a frame")
	}
}

func TestSender_SendsUrgentChangesFirst(t *testing.T) {
	s := New(Config{})
	s.Views.BeginTerm(epoch)
	x := addTestSubscriber(s, "x", &view.Service{Name: "a"}, &view.Service{Name: "b"}, &view.Service{Name: "c"})
	for s.take(x) != nil {
	}
	s.Views.Publish(published("a", 1, 1), viewdiff.Adds)
	s.Views.Publish(published("b", 2, 1), viewdiff.Adds)
	s.Views.Publish(published("c", 3, 1), viewdiff.Withdraws)
	s.Views.Publish(published("b", 4, 1), viewdiff.Withdraws)
	var got []string
	for f := s.take(x); f != nil; f = s.take(x) {
		got = append(got, fmt.Sprint(f.target.Name, f.target.Version.Counter))
	}
	if fmt.Sprint(got) != "[c3 b4 a1]" {
		t.Errorf("sent %v", got)
	}
}

// takeAll returns the frames of the next message.
func (s *Server) takeAll(sub *subscriber) []*frame {
	var buf [maxBatchChanges]*frame
	frames, _, _ := s.sender.nextMessage(sub, buf[:0])
	return frames
}

func TestBatch_OrdersByUrgencyAndEncodesOnce(t *testing.T) {
	s := New(Config{})
	s.Views.BeginTerm(epoch)
	all := []*view.Service{{Name: "a"}, {Name: "b"}, {Name: "c"}}
	x, y := addTestSubscriber(s, "x", all...), addTestSubscriber(s, "y", all...)
	s.sender.nextMessage(x, nil) // the welcome
	s.sender.nextMessage(y, nil)
	s.Views.Publish(published("a", 1, 1), viewdiff.Adds)
	s.Views.Publish(published("b", 2, 2), viewdiff.Adds)
	s.Views.Publish(published("c", 3, 3), viewdiff.Withdraws)
	s.Views.Publish(published("b", 4, 4), viewdiff.Withdraws)
	mine, others := s.takeAll(x), s.takeAll(y)
	m, err := newBatch(mine, false)
	if err != nil {
		t.Fatal(err)
	}
	parts := map[*frame]*byte{}
	for _, f := range mine {
		parts[f] = &f.batchBytes.ReadOnlyData()[0]
	}
	if _, err := newBatch(others, true); err != nil {
		t.Fatal(err)
	}
	for _, f := range others {
		if parts[f] != &f.batchBytes.ReadOnlyData()[0] {
			t.Errorf("the change of %s was encoded more than once", f.target.Name)
		}
	}
	b, err := proto.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	read := &pb.SubscribeResponse{}
	if err := proto.Unmarshal(b, read); err != nil {
		t.Fatal(err)
	}
	var got []string
	for i, c := range read.GetChanges().GetChanges() {
		got = append(got, fmt.Sprint(c.GetService(), c.GetCounter()))
		if !proto.Equal(c, mine[i].proto()) {
			t.Errorf("sent %v, want %v", c, mine[i].proto())
		}
	}
	if fmt.Sprint(got) != "[c3 b4 a1]" || len(read.ProtoReflect().GetUnknown()) > 0 {
		t.Errorf("sent %v", got)
	}
}

func TestBatch_SizeIsBounded(t *testing.T) {
	s := New(Config{})
	s.Views.BeginTerm(epoch)
	for _, c := range []struct{ services, endpoints, together int }{{3, 10, 3}, {40, 10, maxBatchChanges}, {40, maxBatchEndpoints / 4, 4}, {40, 2 * maxBatchEndpoints, 1}} {
		x := addTestSubscriber(s, "x")
		s.sender.nextMessage(x, nil)
		for i := range c.services {
			v := published(fmt.Sprint(c, i), 1, c.endpoints)
			s.Views.Publish(v, viewdiff.Adds)
			if err := s.handleRequest(x, &pb.SubscribeRequest{Message: &pb.SubscribeRequest_Edit{Edit: &pb.SubscriptionEdit{Add: []*pb.Subscription{{Service: v.Name}}}}}); err != nil {
				t.Fatal(err)
			}
		}
		if got := len(s.takeAll(x)); got != c.together {
			t.Errorf("%d services of %d endpoints: unexpected batch size %d", c.services, c.endpoints, got)
		}
	}
}

func TestSubscribe_RejectionStatesRelayLimit(t *testing.T) {
	s := New(Config{})
	sub := &subscriber{server: s, Subscriber: acks.Subscriber{Role: acks.RoleRelay}, subscriptions: map[string]*subscription{}}
	for i := range maxRelayServices {
		name := fmt.Sprint("s", i)
		if rejection := s.checkSubscriptionLocked(sub, name); rejection != nil {
			t.Fatalf("%s was rejected: %v", name, rejection)
		}
		sub.subscriptions[name] = &subscription{}
	}
	const want = "the limit of 20,000 services per relay is reached"
	if got := s.checkSubscriptionLocked(sub, "extra").GetReason(); got != want {
		t.Errorf("reason = %q, want %q", got, want)
	}
}

func TestServer_DropsUnusedTopics(t *testing.T) {
	s := New(Config{})
	s.Views.BeginTerm(epoch)
	s.Views.Publish(published("a", 1, 1), viewdiff.Adds)
	x := addTestSubscriber(s, "x", &view.Service{Name: "unpublished"})
	s.disconnect(x)
	s.Views.Forget("a")
	if len(s.index.topics) != 0 {
		t.Errorf("%d topics remain, want 0", len(s.index.topics))
	}
}

func TestServer_DisconnectsOnQueueOverflow(t *testing.T) {
	s := New(Config{})
	s.Views.BeginTerm(epoch)
	x := addTestSubscriber(s, "x")
	var err error
	for n := 0; err == nil && n < 2*maxQueued; n++ {
		err = s.handleRequest(x, &pb.SubscribeRequest{Message: &pb.SubscribeRequest_Edit{Edit: &pb.SubscriptionEdit{Drop: []string{"a"}, Add: []*pb.Subscription{{Service: "a"}}}}})
	}
	if err == nil {
		t.Error("the response queue is unbounded")
	}
}

func TestServer_TracksOneSubscriberPerSession(t *testing.T) {
	s := New(Config{})
	s.Views.BeginTerm(epoch)
	enter := func(role, session string) (sub *subscriber, ended *bool) {
		ended = new(bool)
		sub = &subscriber{server: s, Subscriber: acks.Subscriber{Role: role, Name: "web"}, subscriptions: map[string]*subscription{}, cancel: func() { *ended = true }}
		s.addSubscriber(sub, &pb.SubscribeHello{Name: "web", Session: session})
		return sub, ended
	}
	one, oneEnded := enter("service", "1")
	_, twoEnded := enter("service", "2")
	if len(s.Inspector.Subscribers()) != 2 || *oneEnded || *twoEnded {
		t.Fatalf("%d subscribers, ended %v and %v", len(s.Inspector.Subscribers()), *oneEnded, *twoEnded)
	}
	if _, _ = enter("service", "1"); !*oneEnded || len(s.Inspector.Subscribers()) != 2 {
		t.Errorf("the same process again: ended %v, %d subscribers", *oneEnded, len(s.Inspector.Subscribers()))
	}
	s.disconnect(one) // the stream that was replaced
	for n := range 100 {
		sub, _ := enter("service", fmt.Sprintf("restarted-%d", n))
		s.disconnect(sub)
	}
	if n := len(s.Inspector.Subscribers()); n > 3 {
		t.Errorf("%d subscribers after repeated restarts, want at most 3", n)
	}
	_, gatewayEnded := enter("gateway", "1")
	if enter("gateway", "2"); !*gatewayEnded {
		t.Error("a gateway's second session did not replace the first")
	}
}

func TestHeartbeat_IntervalGrowsWithSubscribers(t *testing.T) {
	s := New(Config{})
	s.Views.BeginTerm(epoch)
	for _, c := range []struct {
		open int
		next time.Duration
	}{{2, time.Second}, {1000, time.Second}, {7000, 7 * time.Second}, {60_000, maxHeartbeatInterval}} {
		s.index.open = c.open
		if m, next := s.sender.nextHeartbeat(); next != c.next || m.GetNextMs() != uint32(c.next.Milliseconds()) {
			t.Errorf("%d subscribers: unexpected interval %s (advertised as %d ms)", c.open, next, m.GetNextMs())
		}
	}
}

func TestServer_PublishSendAndAckNeedOnlyReadLock(t *testing.T) {
	s := New(Config{})
	s.Views.BeginTerm(epoch)
	s.Views.Publish(published("a", 1, 3), viewdiff.Adds)
	x := addTestSubscriber(s, "x", &view.Service{Name: "a"})
	s.sender.nextMessage(x, nil) // the welcome
	s.index.mu.RLock()           // simulates a slow concurrent reader
	defer s.index.mu.RUnlock()
	done := make(chan error)
	go func() {
		s.Views.Publish(published("a", 2, 4), viewdiff.Adds)
		if got := len(s.takeAll(x)); got != 1 {
			done <- fmt.Errorf("got %d changes, want 1", got)
		}
		done <- s.handleRequest(x, &pb.SubscribeRequest{Message: &pb.SubscribeRequest_Applied{Applied: &pb.ViewsApplied{Views: []*pb.AppliedView{{Service: "a", Epoch: 1, Counter: 1}}}}})
	}()
	select {
	case err := <-done:
		if err != nil || x.subscriptions["a"].progress.Applied().Counter != 1 {
			t.Errorf("version %s is acknowledged: %v", x.subscriptions["a"].progress.Applied(), err)
		}
	case <-time.After(20 * time.Second):
		t.Error("blocked by a concurrent reader")
	}
}

func (s *Server) take(sub *subscriber) *frame {
	s.index.mu.Lock()
	defer s.index.mu.Unlock()
	_, f := s.sender.takeUpdateLocked(sub)
	return f
}
