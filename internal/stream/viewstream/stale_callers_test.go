package viewstream_test

import (
	"testing"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/acks"
	"github.com/fairlead-platform/fairlead/internal/stream/viewstream"
	"github.com/fairlead-platform/fairlead/view"
)

// staleCallers describes the callers that may still pick the last of three instances.
func staleCallers(s *viewstream.Server) string {
	return s.Acks.StaleCallers("a", []string{"i0002"}).Text()
}

func TestStaleCallers_CountUntilAckOrGracePeriod(t *testing.T) {
	clock := newFakeClock()
	s, dial := serve(t, viewstream.Config{Clock: clock.now})
	s.Views.BeginTerm(first)
	one, two := published(first, "a", 1, 3), published(first, "a", 2, 2)
	s.Views.Publish(one, viewdiff.Adds)
	c := dial()
	web, job := subscribe(t, c, "service/web", nil).welcome().addCached(one), subscribe(t, c, "caller/job", nil).welcome().addCached(one)
	subscribe(t, c, "gateway/gw", nil).welcome().addCached(one)
	eventually(t, "three subscribers", func() bool { r, _ := s.Acks.Propagation("a"); return r.Callers == 3 })
	if got := staleCallers(s); got != "the current endpoint list, which still includes the instance" {
		t.Errorf("before: %s", got)
	}
	s.Views.Publish(two, viewdiff.Removes)
	if p := s.Acks.StaleCallers("a", []string{"i0002"}); p.Callers != 2 || p.RemainingWait != routing.AckGracePeriod {
		t.Errorf("published: %+v", p)
	}
	web.ack(two, "")
	eventually(t, "one acknowledges", func() bool { return staleCallers(s) == "1 caller (caller/job)" })
	clock.advance(routing.AckGracePeriod - time.Millisecond)
	if got := staleCallers(s); got != "1 caller (caller/job)" {
		t.Errorf("just before the grace period expires: %s", got)
	}
	clock.advance(time.Millisecond)
	if got := staleCallers(s); got != "no callers" {
		t.Errorf("after the grace period: %s", got)
	}
	// The instance is added and removed again.
	s.Views.Publish(published(first, "a", 3, 3), viewdiff.Adds)
	four := published(first, "a", 4, 2)
	s.Views.Publish(four, viewdiff.Removes)
	web.ack(two, "")
	job.ack(four, "")
	eventually(t, "acknowledging the earlier removal does not count", func() bool { return staleCallers(s) == "1 caller (service/web)" })
}

func TestStaleCallers_ConsulClientsGetMoreTime(t *testing.T) {
	clock := newFakeClock()
	s, _ := serve(t, viewstream.Config{Clock: clock.now})
	s.Views.BeginTerm(first)
	s.Views.Publish(published(first, "a", 1, 3), viewdiff.Adds)
	views := []*pb.AppliedView{{Service: "a", Epoch: first.Number, Counter: 1}}
	s.UpdateDownstream([]*pb.DownstreamClient{
		{Id: 1, Name: "agent/dns", Library: "dns", Views: views}, {Id: 2, Name: "agent/proxy", Library: acks.ConsulLibrary, Views: views},
	})
	s.Views.Publish(published(first, "a", 2, 2), viewdiff.Removes)
	if clock.advance(routing.AckGracePeriod + acks.PollerGrace - time.Millisecond); staleCallers(s) != "1 caller (agent/proxy)" {
		t.Errorf("just before the time is up: %s", staleCallers(s))
	}
	if clock.advance(time.Millisecond); staleCallers(s) != "no callers" {
		t.Errorf("after that: %s", staleCallers(s))
	}
}

// A terminating pod is withdrawn, which DNS servers acknowledge at once. Its preStop hook must still wait.
func TestStaleCallers_IncludeCachedAnswersAfterWithdrawal(t *testing.T) {
	clock := newFakeClock()
	s, _ := serve(t, viewstream.Config{Clock: clock.now})
	s.Views.BeginTerm(first)
	before, after := published(first, "a", 1, 3), published(first, "a", 2, 2)
	s.Views.Publish(before, viewdiff.Adds)
	after.Removed = []view.Removal{{ID: before.Endpoints[2].ID, Reason: view.RemovedBySource}}
	s.Views.Publish(after, viewdiff.Withdraws)
	views := []*pb.AppliedView{{Service: "a", Epoch: first.Number, Counter: 2}}
	s.UpdateDownstream([]*pb.DownstreamClient{{Id: 1, Name: "agent/dns", Library: acks.DNSLibrary, Views: views}})
	if clock.advance(acks.DNSCacheTime - time.Millisecond); staleCallers(s) == "no callers" {
		t.Error("a stop does not wait for the TTL")
	}
	if clock.advance(time.Millisecond); staleCallers(s) != "no callers" {
		t.Errorf("after the TTL: %s", staleCallers(s))
	}
}

func TestStaleCallers_IncludeDisconnectedClients(t *testing.T) {
	clock := newFakeClock()
	s, dial := serve(t, viewstream.Config{Clock: clock.now})
	s.Views.BeginTerm(first)
	one, two := published(first, "a", 1, 3), published(first, "a", 2, 2)
	s.Views.Publish(one, viewdiff.Adds)
	clock.advance(routing.AckGracePeriod) // move past the leader's initial grace period
	c := dial()
	web := subscribe(t, c, "service/web", nil).welcome().addCached(one)
	eventually(t, "the client is subscribed", func() bool { return subscriberSummary(s, "a") == "web 1/1 current" })
	web.crash()
	eventually(t, "the client is disconnected", func() bool { return s.SubscriberCount() == 0 })
	clock.advance(10 * time.Second)
	s.Views.Publish(two, viewdiff.Removes)
	if got := staleCallers(s); got != "1 caller (1 of service/web, disconnected)" {
		t.Errorf("ten seconds after disconnecting: %s", got)
	}
	web = subscribe(t, c, "service/web", nil).welcome().addCached(one)
	eventually(t, "the client has reconnected without acknowledging", func() bool { return staleCallers(s) == "1 caller (service/web)" })
	web.ack(two, "")
	eventually(t, "the client has acknowledged", func() bool { return staleCallers(s) == "no callers" })
}

func TestStaleCallers_IncludeRelayAndItsSubscribers(t *testing.T) {
	clock := newFakeClock()
	s, dial := serve(t, viewstream.Config{Clock: clock.now})
	s.Views.BeginTerm(first)
	one, two := published(first, "a", 1, 3), published(first, "a", 2, 2)
	s.Views.Publish(one, viewdiff.Adds)
	clock.advance(routing.AckGracePeriod) // move past the leader's initial grace period
	r := subscribe(t, dial(), "relay-1", nil).welcome().addCached(one)
	sendTally := func(at ...uint32) { // at[i] subscribers have version i+1
		x := &pb.SubscriberCounts{Service: "a", Subscribers: 40}
		if len(at) == 1 {
			for id := range uint64(40) {
				x.Joined = append(x.Joined, id)
			}
		}
		for i, n := range at {
			x.Versions = append(x.Versions, &pb.VersionTally{Epoch: 1, Counter: uint64(i + 1), Subscribers: n})
		}
		r.send(&pb.SubscribeRequest{Message: &pb.SubscribeRequest_Tally{Tally: &pb.RelayTally{Services: []*pb.SubscriberCounts{x}}}})
	}
	sendTally(40)
	eventually(t, "the relay's subscribers are counted", func() bool { p, _ := s.Acks.Propagation("a"); return p.Callers == 40 })
	s.Views.Publish(two, viewdiff.Removes)
	if got := staleCallers(s); got != "41 callers (relay/relay-1 itself, 40 at relay/relay-1)" {
		t.Errorf("published: %s", got)
	}
	r.ack(two, "")
	sendTally(1, 39)
	eventually(t, "all but one have acknowledged", func() bool { return staleCallers(s) == "1 caller (1 at relay/relay-1)" })
	if err := r.CloseSend(); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the relay is disconnected", func() bool { return staleCallers(s) == "40 callers (40 at relay/relay-1, disconnected)" })
	clock.advance(routing.AckGracePeriod + time.Millisecond)
	if got := staleCallers(s); got != "no callers" {
		t.Errorf("after the grace period: %s", got)
	}
}

func TestStaleCallers_IncludePreviousLeadersSubscribers(t *testing.T) {
	clock := newFakeClock()
	s, dial := serve(t, viewstream.Config{Clock: clock.now})
	s.Admission.Restore(2, map[string]int{"a": 2})
	s.Views.BeginTerm(second)
	current := published(second, "a", 1, 2)
	s.Views.Publish(current, viewdiff.Adds)
	subscribe(t, dial(), "caller/new", nil).welcome().add("a").ack(current, "")
	subscribe(t, dial(), "caller/old", nil).welcome().addCached(published(first, "a", 1, 3)).ack(current, "")
	eventually(t, "both acknowledge", func() bool { return subscriberSummary(s, "a") == "new 2/1 current, old 2/1 current" })
	p := s.Acks.StaleCallers("a", []string{"i0002"})
	if p.Callers != 1 {
		t.Errorf("waiting for %s, want the one subscriber that has not returned", p.Text())
	}
	clock.advance(p.RemainingWait)
	if got := staleCallers(s); got != "no callers" {
		t.Errorf("after the grace period: %s", got)
	}
}
