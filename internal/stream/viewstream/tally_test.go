package viewstream_test

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/viewstream"
	"github.com/fairlead-platform/fairlead/view"
)

// fakeClock is a manually advanced clock.
type fakeClock struct {
	mu sync.Mutex
	at time.Time
}

func newFakeClock() *fakeClock { return &fakeClock{at: time.Unix(1_800_000_000, 0)} }

func (h *fakeClock) now() time.Time {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.at
}

func (h *fakeClock) advance(d time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.at = h.at.Add(d)
}

func acknowledged(s *viewstream.Server, k slo.Kind) uint64 {
	r, _ := s.Acks.Propagation("a")
	return r.Latency[k].Count()
}

func TestPropagation_MeasuresAcksAndNamesSlowClients(t *testing.T) {
	clock := newFakeClock()
	s, dial := serve(t, viewstream.Config{Clock: clock.now})
	s.Views.BeginTerm(first)
	one, two := published(first, "a", 1, 3), published(first, "a", 2, 2)
	s.Views.Publish(one, viewdiff.Adds)
	c := dial()
	quick, slow := subscribe(t, c, "quick", nil).welcome().addCached(one), subscribe(t, c, "slow", nil).welcome().addCached(one)
	eventually(t, "both are subscribed", func() bool { r, _ := s.Acks.Propagation("a"); return r.Callers == 2 })
	s.Views.Publish(two, viewdiff.Withdraws)
	if n := quick.change().Kind; n != viewdiff.Withdraws {
		t.Errorf("change kind = %d, want Withdraws", n)
	}
	clock.advance(300 * time.Millisecond)
	quick.ack(two, "")
	eventually(t, "the first acknowledgement", func() bool { return acknowledged(s, slo.Withdrawal) == 1 })
	if m := s.Acks.SlowPropagationByService(); len(m) != 0 {
		t.Errorf("missed too early: %v", m)
	}
	clock.advance(6 * time.Second)
	if m := s.Acks.SlowPropagationByService()["a"]; !strings.Contains(m, "1 of 2 client acknowledgements arrived within 5s (objective: 99%); 1 behind: gateway/slow (6s)") {
		t.Errorf("unexpected alert %q", m)
	}
	h := s.Inspector.Subscriptions(t.Context(), "a", 0)
	if len(h.Subscribers) != 2 || h.Subscribers[0].Name != "slow" || h.Subscribers[0].Behind < 6*time.Second || h.Subscribers[0].Library != "test 1" || !h.Subscribers[1].Current || h.Subscribers[1].Behind != 0 {
		t.Errorf("subscribers: %+v", h.Subscribers)
	}
	if len(h.Versions) != 2 || h.Versions[0].Version != two.Version || h.Versions[0].Behind != 0 || h.Versions[1].Subscribers != 1 || h.Versions[1].Behind < 6*time.Second {
		t.Errorf("versions: %+v", h.Versions)
	}
	slow.ack(two, "")
	eventually(t, "the late acknowledgement", func() bool { return acknowledged(s, slo.Withdrawal) == 2 })
	if m := s.Acks.SlowPropagationByService()["a"]; !strings.Contains(m, "all clients are now up to date") {
		t.Errorf("afterwards: %q", m)
	}
}

func TestTally_AcceptedOnlyFromRelays(t *testing.T) {
	s, dial := serve(t, viewstream.Config{})
	s.Views.BeginTerm(first)
	one, two := published(first, "a", 1, 3), published(first, "a", 2, 2)
	s.Views.Publish(one, viewdiff.Adds)
	c := dial()
	r := subscribe(t, c, "relay-1", nil).welcome().addCached(one)
	sendTally := func(to *rawStream, subscribers uint32, at ...uint32) { // at[i] subscribers have version i+1
		x := &pb.SubscriberCounts{Service: "a", Subscribers: subscribers}
		for i, n := range at {
			x.Versions = append(x.Versions, &pb.VersionTally{Epoch: 1, Counter: uint64(i + 1), Subscribers: n})
		}
		to.send(&pb.SubscribeRequest{Message: &pb.SubscribeRequest_Tally{Tally: &pb.RelayTally{Services: []*pb.SubscriberCounts{x}}}})
	}
	sendTally(r, 400, 400)
	eventually(t, "the relay's subscribers are counted", func() bool { p, _ := s.Acks.Propagation("a"); return p.Callers == 400 })
	s.Views.Publish(two, viewdiff.Withdraws)
	r.ack(two, "") // the relay's own acknowledgement is not counted
	sendTally(r, 400, 100, 300)
	eventually(t, "300 acknowledgements", func() bool { return acknowledged(s, slo.Withdrawal) == 300 })
	sendTally(r, 400, 1, 399)
	eventually(t, "399 acknowledgements", func() bool { return acknowledged(s, slo.Withdrawal) == 399 })

	answer := make(chan struct{})
	go func() {
		defer close(answer)
		for {
			m, err := r.Recv()
			if err != nil {
				return
			}
			if w := m.GetRosterRequest(); w != nil {
				_ = r.Send(&pb.SubscribeRequest{Message: &pb.SubscribeRequest_Roster{Roster: &pb.Roster{RequestId: w.GetRequestId(), Service: w.GetService(), Omitted: 399, Entries: []*pb.RosterEntry{
					{Role: "service", Name: "web", Epoch: 1, Counter: 1, BehindMs: 70, Connected: true},
				}}}})
				return
			}
		}
	}()
	h := s.Inspector.Subscriptions(context.Background(), "a", 0)
	<-answer
	if h.Callers != 400 || len(h.Subscribers) != 1 || h.Subscribers[0].Via != "relay-1" || h.Subscribers[0].Version != one.Version || h.Subscribers[0].Current || h.Omitted != 399 || len(h.UnreachableRelays) != 0 {
		t.Errorf("subscribers: %+v", h)
	}

	g := subscribe(t, c, "g", nil).welcome().addCached(one)
	sendTally(g, 9)
	if _, err := g.awaitClose(); status.Code(err) != codes.PermissionDenied {
		t.Errorf("tally from a gateway: error = %v, want PermissionDenied", err)
	}
	s.Views.EndTerm()
}

func TestTally_CountsLocalSubscribers(t *testing.T) {
	s, dial := serve(t, viewstream.Config{})
	s.Views.BeginTerm(first)
	one, two := published(first, "a", 1, 3), published(first, "a", 2, 2)
	s.Views.Publish(one, viewdiff.Adds)
	s.Views.Publish(two, viewdiff.Adds)
	c := dial()
	subscribe(t, c, "x", nil).welcome().addCached(two)
	subscribe(t, c, "y", nil).welcome().addCached(one)
	subscribe(t, c, "z", nil).welcome().add("a")
	eventually(t, "three subscribers", func() bool { return s.Acks.CountSubscribers("a").Subscribers == 3 })
	got := s.Inspector.TakeTallies()[0]
	if len(got.GetVersions()) != 2 || got.GetVersions()[0].GetCounter() != 2 || got.GetVersions()[1].GetSubscribers() != 1 {
		t.Errorf("got %v", got)
	}
	if all := s.Inspector.Roster(&pb.RosterRequest{RequestId: 7, Service: "a", Limit: 2}); all.GetRequestId() != 7 || len(all.GetEntries()) != 2 || all.GetOmitted() != 1 || all.GetEntries()[0].GetBehindMs() == 0 && all.GetEntries()[1].GetBehindMs() == 0 {
		t.Errorf("the roster is %v", all)
	}
}

func TestSubscribe_NewEpochReusesStream(t *testing.T) {
	s, dial := serve(t, viewstream.Config{})
	s.Views.BeginTerm(first)
	one := published(first, "a", 1, 3)
	s.Views.Publish(one, viewdiff.Adds)
	r := subscribe(t, dial(), "g", nil).welcome().addCached(one)
	s.Views.BeginTerm(second)
	s.Views.Publish(published(second, "a", 2, 3), viewdiff.Adds)
	r.welcome()
	if c := r.change(); c.Full() || c.To != (view.Version{Incarnation: second.Incarnation, Epoch: 2, Counter: 2}) || len(c.Put) != 0 {
		t.Errorf("change = %+v, want only a new version", c)
	}
	third := view.Epoch{Incarnation: "other", Number: 1, Nonce: "x"}
	s.Views.BeginTerm(third)
	s.Views.Publish(published(third, "a", 1, 1), viewdiff.Adds)
	r.welcome()
	if c := r.change(); !c.Full() || c.Epoch != third {
		t.Errorf("change in a new incarnation = %+v, want a full view", c)
	}
}
