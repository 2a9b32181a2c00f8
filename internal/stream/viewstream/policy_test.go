package viewstream_test

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/viewstream"
	"github.com/fairlead-platform/fairlead/view"
)

// restrictedView returns a view whose policy allows only the given callers.
func restrictedView(service string, counter uint64, allowed ...string) *view.Service {
	v := published(first, service, counter, 1)
	v.Callers = allowed
	return v
}

// rejection reads the next message, which must reject exactly one service.
func (r *rawStream) rejection() *pb.ServiceRejection {
	r.t.Helper()
	m := r.next()
	if len(m.GetRejected().GetServices()) != 1 {
		r.t.Fatalf("got %v, want one rejection", m)
	}
	return m.GetRejected().GetServices()[0]
}

func TestPolicy_DeniesOnlyRestrictedSubscription(t *testing.T) {
	var rejected atomic.Int32
	s, dial := serve(t, viewstream.Config{OnDenied: func(error) { rejected.Add(1) }})
	s.Views.BeginTerm(first)
	s.Views.Publish(restrictedView("payments", 1, "service/web", "caller/batch"), viewdiff.Adds)
	s.Views.Publish(published(first, "open", 2, 1), viewdiff.Adds)
	other := subscribe(t, dial(), "caller/other", nil).welcome().add("payments", "open")
	if x := other.rejection(); x.GetService() != "payments" || !strings.Contains(x.GetReason(), "payments does not allow caller/other") {
		t.Errorf("unexpected rejection %v", x)
	}
	if c := other.change(); c.Service != "open" {
		t.Errorf("sent %s", c.Service)
	}
	for _, name := range []string{"service/web", "caller/batch", "gateway/gw", "relay/r1"} {
		r := subscribe(t, dial(), name, nil).welcome().add("payments")
		if c := r.change(); c.Service != "payments" || strings.Join(c.Attributes.Callers, " ") != "service/web caller/batch" {
			t.Errorf("%s is sent %s, which allows %v", name, c.Service, c.Attributes.Callers)
		}
	}
	if got := subscriberSummary(s, "payments"); rejected.Load() != 1 || strings.Contains(got, "other") {
		t.Errorf("%d denials, want 1; subscribers: %s", rejected.Load(), got)
	}
}

func TestPolicy_ChangeAppliesToOpenStreams(t *testing.T) {
	s, dial := serve(t, viewstream.Config{})
	s.Views.BeginTerm(first)
	s.Views.Publish(published(first, "payments", 1, 1), viewdiff.Adds)
	web := subscribe(t, dial(), "service/web", nil).welcome().add("payments")
	batch := subscribe(t, dial(), "caller/batch", nil).welcome().add("payments")
	web.change()
	batch.change()
	s.Views.Publish(restrictedView("payments", 2, "service/web"), viewdiff.Adds)
	if c := web.change(); c.To.Counter != 2 {
		t.Errorf("the allowed caller got %s, want version 2", c.To)
	}
	if x := batch.rejection(); x.GetService() != "payments" {
		t.Errorf("the denied caller got %v, want a rejection of payments", x)
	}
	s.Views.Publish(restrictedView("payments", 3, "service/web"), viewdiff.Withdraws)
	if c := web.change(); c.To.Counter != 3 {
		t.Errorf("the allowed caller got %s, want version 3", c.To)
	}
	s.Views.Publish(restrictedView("payments", 4, "service/web", "caller/batch"), viewdiff.Adds)
	if c := batch.change(); c.To.Counter != 4 {
		t.Errorf("the caller that is allowed again got %s, want version 4", c.To)
	}
	s.Views.Publish(restrictedView("payments", 5, "service/web"), viewdiff.Adds)
	batch.rejection()
	s.Views.Forget("payments")
	s.Views.Publish(published(first, "payments", 6, 2), viewdiff.Adds)
	if c := batch.change(); c.To.Counter != 6 {
		t.Errorf("got %s for the recreated service, want version 6", c.To)
	}
}

func TestSubscribe_SessionsShareServiceIdentity(t *testing.T) {
	s, dial := serve(t, viewstream.Config{})
	s.Views.BeginTerm(first)
	hello := func(session string) *pb.SubscribeHello {
		return &pb.SubscribeHello{Name: "web", Session: session}
	}
	one := subscribe(t, dial(), "service/web", hello("one")).welcome().add("a")
	two := subscribe(t, dial(), "service/web", hello("two")).welcome().add("a")
	eventually(t, "both are connected", func() bool { return len(s.Inspector.Subscribers()) == 2 })
	s.Views.Publish(published(first, "a", 1, 1), viewdiff.Adds)
	one.change()
	two.change()
	subscribe(t, dial(), "service/web", hello("one")).welcome()
	if rejection, _ := one.awaitClose(); rejection == nil || !strings.Contains(rejection.GetReason(), "replaced by a newer stream") {
		t.Errorf("rejection of the earlier stream = %v", rejection)
	}
}

// deniedRows describes each subscriber that the service's policy denies.
func deniedRows(s *viewstream.Server, service string) (out []string) {
	for _, r := range s.Inspector.Subscriptions(context.Background(), service, 0).Subscribers {
		if summary, until := r.Describe(); r.DeniedFor > 0 {
			out = append(out, r.Role+"/"+r.Name+" via "+r.Via+": "+summary+until)
		}
	}
	return out
}

func TestPolicy_DeniedCallerStaysListed(t *testing.T) {
	clock := newFakeClock()
	s, dial := serve(t, viewstream.Config{Clock: clock.now})
	s.Views.BeginTerm(first)
	open := published(first, "payments", 1, 3)
	s.Views.Publish(open, viewdiff.Adds)
	batch := subscribe(t, dial(), "caller/batch", nil).welcome().add("payments")
	batch.change()
	batch.ack(open, "")
	uncached := subscribe(t, dial(), "caller/bare", nil).welcome()
	eventually(t, "the view is acknowledged", func() bool { return subscriberSummary(s, "payments") == "batch 1/1 current" })
	clock.advance(routing.AckGracePeriod) // move past the leader's initial grace period
	restricted := restrictedView("payments", 2, "service/web")
	restricted.Endpoints = open.Endpoints
	s.Views.Publish(restricted, viewdiff.Adds)
	batch.rejection()
	uncached.add("payments").rejection()
	clock.advance(90 * time.Second)
	const summary = "denied by policy for 1m30s, may still use cached endpoint list 01JDXH3W8PZ6QK2M4N5R7S9TVW/1/1, 1m30s out of date"
	if got := deniedRows(s, "payments"); len(got) != 1 || got[0] != "caller/batch via : "+summary+"; does not delay stopping instances" {
		t.Errorf("denied rows = %q", got)
	}
	if h := s.Inspector.Subscriptions(context.Background(), "payments", 0); h.Callers != 0 || h.Denied != 1 || s.Inspector.DeniedCount("payments") != 1 {
		t.Errorf("%d callers and %d denied, want 0 and 1", h.Callers, h.Denied)
	}

	// A planned stop does not wait for a denied caller, which will never acknowledge.
	s.Views.Publish(restrictedView("payments", 3, "service/web"), viewdiff.Removes)
	if got := s.Acks.StaleCallers("payments", []string{"i0002"}).Text(); got != "no callers" {
		t.Errorf("a stop waits for %s", got)
	}

	if err := batch.CloseSend(); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the caller is disconnected", func() bool { return s.Inspector.DeniedCount("payments") == 0 })
	clock.advance(time.Minute)
	if got := deniedRows(s, "payments"); len(got) != 1 || !strings.Contains(got[0], "(disconnected 2m45s ago)") {
		t.Errorf("denied rows after disconnecting = %q", got)
	}
	s.Views.Publish(restrictedView("payments", 4, "caller/batch"), viewdiff.Adds)
	if got := deniedRows(s, "payments"); len(got) != 0 {
		t.Errorf("denied rows after allowing the caller = %q, want none", got)
	}
	s.Views.Publish(restrictedView("payments", 5, "service/web"), viewdiff.Adds)
	batch = subscribe(t, dial(), "caller/batch", nil).welcome().addCached(open)
	batch.rejection()
	if got := deniedRows(s, "payments"); len(got) != 1 || strings.Contains(got[0], "disconnected") {
		t.Errorf("denied rows after reconnecting = %q", got)
	}
}

func TestPolicy_RelayReportsDeniedSubscribers(t *testing.T) {
	s, dial := serve(t, viewstream.Config{})
	s.Views.BeginTerm(first)
	s.Views.Publish(restrictedView("payments", 2, "service/web"), viewdiff.Adds)
	relay := subscribe(t, dial(), "relay-1", nil).welcome().addCached(restrictedView("payments", 2, "service/web"))
	relay.send(&pb.SubscribeRequest{Message: &pb.SubscribeRequest_Tally{Tally: &pb.RelayTally{Services: []*pb.SubscriberCounts{{Service: "payments", Denied: 3}}}}})
	eventually(t, "the denied subscribers are counted", func() bool { return s.Inspector.DeniedCount("payments") == 3 })
	rows := make(chan []string)
	go func() { rows <- deniedRows(s, "payments") }()
	request := relay.next().GetRosterRequest()
	relay.send(&pb.SubscribeRequest{Message: &pb.SubscribeRequest_Roster{Roster: &pb.Roster{RequestId: request.GetRequestId(), Service: "payments", Entries: []*pb.RosterEntry{
		{Role: "caller", Name: "batch", Epoch: 1, Counter: 1, Connected: true, BehindMs: 5000, DeniedMs: 4000},
	}}}})
	if got := <-rows; len(got) != 1 || !strings.HasPrefix(got[0], "caller/batch via relay-1: denied by policy for 4s, may still use cached endpoint list ") {
		t.Errorf("denied rows = %q", got)
	}
	// The server's own tally includes them.
	if own := s.Inspector.TakeTallies()[0]; own.GetDenied() != 3 || own.GetSubscribers() != 0 {
		t.Errorf("tally = %v, want 3 denied and no subscribers", own)
	}
}
