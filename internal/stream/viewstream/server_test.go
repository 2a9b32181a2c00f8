package viewstream_test

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/viewstream"
	"github.com/fairlead-platform/fairlead/view"
)

func TestSubscribe_SendsOnlySubscribedServices(t *testing.T) {
	s, dial := serve(t, viewstream.Config{})
	s.Views.BeginTerm(first)
	s.Views.Publish(published(first, "a", 1, 3), viewdiff.Adds)
	r := subscribe(t, dial(), "g", nil).welcome().add("a", "b")
	if c := r.change(); c.Service != "a" || !c.Full() || len(c.Put) != 3 {
		t.Errorf("first: %+v", c)
	}
	s.Views.Publish(published(first, "c", 2, 1), viewdiff.Adds)
	s.Views.Publish(published(first, "b", 3, 1), viewdiff.Adds)
	if c := r.change(); c.Service != "b" || !c.Full() {
		t.Errorf("change = %+v, want a full view of b", c)
	}
	r.edit(&pb.SubscriptionEdit{Drop: []string{"a"}})
	eventually(t, "the subscription is dropped", func() bool { return len(s.Inspector.ServiceSubscribers("a")) == 0 })
	s.Views.Publish(published(first, "a", 4, 2), viewdiff.Adds)
	s.Views.Publish(published(first, "b", 5, 2), viewdiff.Adds)
	if c := r.change(); c.Service != "b" || len(c.Put) != 1 {
		t.Errorf("after a was dropped: %+v", c)
	}
	if c := r.add("a").change(); c.Service != "a" || !c.Full() || len(c.Put) != 2 {
		t.Errorf("after resubscribing: %+v", c)
	}
}

func TestSubscribe_StaleClientGetsOneChange(t *testing.T) {
	s, dial := serve(t, viewstream.Config{})
	s.Views.BeginTerm(second)
	one, two, three := published(second, "a", 1, 9), published(second, "a", 2, 5), published(second, "a", 3, 10)
	for _, v := range []*view.Service{one, two, three} {
		s.Views.Publish(v, viewdiff.Adds)
	}
	foreign := published(view.Epoch{Incarnation: "other", Number: 1}, "a", 1, 9)
	forged := published(second, "a", 2, 4)
	old := published(first, "a", 7, 4)
	for name, c := range map[string]struct {
		cached *view.Service
		full   bool
	}{
		"retained": {one, false}, "unknown version of an earlier leader": {old, true},
		"foreign": {foreign, true}, "known version with wrong digest": {forged, true},
	} {
		t.Run(name, func(t *testing.T) {
			got := subscribe(t, dial(), "g", nil).welcome().addCached(c.cached).change()
			if got.Full() != c.full {
				t.Fatalf("sent %+v", got)
			}
			if after, err := viewdiff.Apply(c.cached, got); err != nil || viewdiff.DigestOf(after) != viewdiff.DigestOf(three) || after.Version != three.Version {
				t.Errorf("the change does not produce the latest view: %v", err)
			}
			if !c.full && len(got.Put)+len(got.Removed) != 1 {
				t.Errorf("the change adds %d and removes %d endpoints, want 1 in total", len(got.Put), len(got.Removed))
			}
		})
	}
}

func TestSubscribe_LeaderChangeSendsOnlyNewVersion(t *testing.T) {
	s, dial := serve(t, viewstream.Config{})
	cached := published(first, "payments", 812, 300)
	s.Views.BeginTerm(second)
	s.Views.Publish(published(second, "payments", 4, 300), viewdiff.Adds)
	r := subscribe(t, dial(), "g", nil).welcome().addCached(cached)
	m := r.next()
	if n := proto.Size(m); m.GetChange() == nil || n+5 > 100 { // gRPC framing adds 5 bytes
		t.Errorf("sent %d bytes: %v", n, m)
	}
	s.Views.Publish(published(second, "payments", 5, 301), viewdiff.Adds)
	if c := r.change(); c.Full() || len(c.Put) != 1 || c.Base.Counter != 4 {
		t.Errorf("next change = %+v, want one endpoint added to version 4", c)
	}
}

func TestSubscribe_CurrentClientGetsNothing(t *testing.T) {
	s, dial := serve(t, viewstream.Config{})
	s.Views.BeginTerm(first)
	a := published(first, "a", 1, 3)
	s.Views.Publish(a, viewdiff.Adds)
	s.Views.Publish(published(first, "b", 2, 1), viewdiff.Adds)
	r := subscribe(t, dial(), "g", nil).welcome().addCached(a).add("b")
	if c := r.change(); c.Service != "b" {
		t.Errorf("sent %+v", c)
	}
	if got := subscriberSummary(s, "a"); got != "g 1/1 current" {
		t.Errorf("subscribers = %s, want g current", got)
	}
}

func TestSubscribe_ResubscribingSendsFullView(t *testing.T) {
	s, dial := serve(t, viewstream.Config{})
	s.Views.BeginTerm(first)
	s.Views.Publish(published(first, "a", 1, 3), viewdiff.Adds)
	r := subscribe(t, dial(), "g", nil).welcome().add("a")
	r.change()
	if c := r.add("a").change(); !c.Full() || len(c.Put) != 3 {
		t.Errorf("after resubscribing: %+v", c)
	}
}

func TestSubscribe_ReleasesUnusedTopics(t *testing.T) {
	s, dial := serve(t, viewstream.Config{})
	s.Views.BeginTerm(first)
	s.Views.Publish(published(first, "a", 1, 1), viewdiff.Adds)
	r := subscribe(t, dial(), "g", nil).welcome()
	for round := range 10 {
		var names []string
		for i := range viewstream.MaxServices - 1 {
			names = append(names, fmt.Sprint("s", round, "-", i))
		}
		r.add(names...).add("a").change()
		r.edit(&pb.SubscriptionEdit{Drop: names})
	}
	r.add("a").change()
	if known := s.Inspector.TakeTallies(); len(known) != 1 {
		t.Errorf("%d topics, want 1", len(known))
	}
}

func TestSubscribe_RejectsServicesOverLimit(t *testing.T) {
	s, dial := serve(t, viewstream.Config{})
	s.Views.BeginTerm(first)
	names := []string{""}
	for i := range 10_000 {
		names = append(names, fmt.Sprintf("s%05d", i))
	}
	r := subscribe(t, dial(), "service/g", nil).welcome().add(names...)
	rejected := map[string]string{} // reasons, keyed by service
	for len(rejected) < 8001 {
		for _, x := range r.next().GetRejected().GetServices() {
			rejected[x.GetService()] = x.GetReason()
		}
	}
	if rejected[""] != "the service name is empty" || !strings.Contains(rejected["s09999"], "limit of 2,000 services") || rejected["s01999"] != "" {
		t.Errorf("%d rejections: %q, %q, %q", len(rejected), rejected[""], rejected["s09999"], rejected["s01999"])
	}
	s.Views.Publish(published(first, "s02000", 1, 1), viewdiff.Adds)
	s.Views.Publish(published(first, "s01999", 2, 1), viewdiff.Adds)
	if c := r.change(); c.Service != "s01999" {
		t.Errorf("sent %s", c.Service)
	}
	r.edit(&pb.SubscriptionEdit{Drop: []string{"s00000"}, Add: []*pb.Subscription{{Service: "s02000"}}})
	if c := r.change(); c.Service != "s02000" {
		t.Errorf("after dropping a subscription: got %s, want s02000", c.Service)
	}
}

func TestSubscribe_StalledClientDoesNotDelayOthers(t *testing.T) {
	s, dial := serve(t, viewstream.Config{})
	s.Views.BeginTerm(first)
	s.Views.Publish(published(first, "a", 1, 1), viewdiff.Adds)
	stalled := subscribe(t, dial(), "stalled", nil).welcome().add("a")
	stalled.change()
	reads := subscribe(t, dial(), "reads", nil).welcome().add("a")
	reads.change()
	const last = 60 // 100 KB each, far more than the transport buffers
	for n := uint64(2); n <= last; n++ {
		v := published(first, "a", n, 1)
		v.Endpoints[0].Zone = fmt.Sprint(n, strings.Repeat(" ", 100<<10))
		s.Views.Publish(v, viewdiff.Withdraws)
		if c := reads.change(); c.To.Counter != n {
			t.Fatalf("published version %d, received %s", n, c.To)
		}
	}
	got := 0
	for at := uint64(1); at < last; got++ {
		c := stalled.change()
		if c.Base.Counter != at {
			t.Fatalf("client at version %d got a change from %s", at, c.Base)
		}
		at = c.To.Counter
	}
	if got > last/2 {
		t.Errorf("the stalled client got %d changes, want them coalesced", got)
	}
}

func TestInspector_ShowsAcknowledgedVersions(t *testing.T) {
	s, dial := serve(t, viewstream.Config{})
	s.Views.BeginTerm(second)
	one := published(second, "a", 1, 3)
	s.Views.Publish(one, viewdiff.Adds)
	r := subscribe(t, dial(), "g", nil).welcome().addCached(published(first, "a", 9, 3))
	eventually(t, "the cached version is listed", func() bool { return subscriberSummary(s, "a") == "g 1/9" })
	r.change()
	r.ack(one, "")
	eventually(t, "the acknowledgement", func() bool { return subscriberSummary(s, "a") == "g 2/1 current" })
	r.ack(published(second, "a", 7, 3), "")
	r.add("b")
	eventually(t, "the acknowledgement of an unpublished version is processed", func() bool { return len(s.Inspector.ServiceSubscribers("b")) == 1 })
	two := published(second, "a", 2, 3)
	two.Endpoints[0].Weight = 0
	s.Views.Publish(two, viewdiff.Withdraws)
	r.change()
	if got := subscriberSummary(s, "a"); got != "g 2/1" {
		t.Errorf("subscribers before the next acknowledgement = %s, want g 2/1", got)
	}
	if all := s.Inspector.Subscribers(); len(all) != 1 || all[0].Views != 2 || all[0].Behind != 1 || all[0].Library != "test 1" || !all[0].Connected {
		t.Errorf("subscribers: %+v", all)
	}
	r.ack(two, "guarded")
	eventually(t, "the NACK reason is listed", func() bool { return subscriberSummary(s, "a") == "g 2/2 current nack: guarded" })
	if err := r.CloseSend(); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the client is listed as disconnected", func() bool { return subscriberSummary(s, "a") == "g 2/2 current disconnected nack: guarded" })
}

func TestSubscribe_StandbyRedirectsToLeader(t *testing.T) {
	s, dial := serve(t, viewstream.Config{Leader: func() string { return "10.0.0.2:7700" }})
	if rejection, err := subscribe(t, dial(), "g", nil).awaitClose(); rejection.GetLeader() != "10.0.0.2:7700" || status.Code(err) != codes.Aborted {
		t.Errorf("before Begin: %v, %v", rejection, err)
	}
	s.Views.BeginTerm(first)
	s.Views.Publish(published(first, "a", 1, 1), viewdiff.Adds)
	r := subscribe(t, dial(), "g", nil).welcome().add("a")
	r.change()
	s.Views.EndTerm()
	if rejection, err := r.awaitClose(); rejection.GetLeader() != "10.0.0.2:7700" || status.Code(err) != codes.Aborted {
		t.Errorf("after End: %v, %v", rejection, err)
	}
	s.Views.Publish(published(first, "a", 2, 1), viewdiff.Adds)
	s.Views.BeginTerm(second)
	s.Views.Publish(published(first, "a", 3, 1), viewdiff.Adds)
	s.Views.Publish(published(second, "b", 1, 1), viewdiff.Adds)
	if c := subscribe(t, dial(), "g", nil).welcome().add("a", "b").change(); c.Service != "b" || c.Epoch != second {
		t.Errorf("sent a view of an earlier epoch: %+v", c)
	}
}

func TestSubscribe_EnforcesIdentityAndSingleStream(t *testing.T) {
	s, dial := serve(t, viewstream.Config{})
	s.Views.BeginTerm(first)
	if _, err := subscribe(t, dial(), "g", &pb.SubscribeHello{Name: "h"}).awaitClose(); status.Code(err) != codes.PermissionDenied {
		t.Errorf("under another name: %v", err)
	}
	old := subscribe(t, dial(), "g", nil).welcome().add("a")
	eventually(t, "the first stream is subscribed", func() bool { return len(s.Inspector.ServiceSubscribers("a")) == 1 })
	subscribe(t, dial(), "g", nil).welcome().add("b")
	if rejection, _ := old.awaitClose(); !strings.Contains(rejection.GetReason(), "replaced") {
		t.Errorf("rejection of the first stream = %v", rejection)
	}
	eventually(t, "only the second stream is subscribed", func() bool {
		return len(s.Inspector.ServiceSubscribers("a")) == 0 && len(s.Inspector.ServiceSubscribers("b")) == 1
	})
	mute := subscribe(t, dial(), "g", nil).welcome()
	mute.send(&pb.SubscribeRequest{Message: &pb.SubscribeRequest_Hello{Hello: &pb.SubscribeHello{Name: "g"}}})
	if _, err := mute.awaitClose(); status.Code(err) != codes.InvalidArgument {
		t.Errorf("hello twice: %v", err)
	}
}

func TestPublish_IgnoresOlderView(t *testing.T) {
	s, dial := serve(t, viewstream.Config{})
	s.Views.BeginTerm(first)
	s.Views.Publish(published(first, "a", 5, 1), viewdiff.Adds)
	s.Views.Publish(published(first, "a", 4, 2), viewdiff.Adds)
	if c := subscribe(t, dial(), "g", nil).welcome().add("a").change(); c.To.Counter != 5 {
		t.Errorf("sent %s", c.To)
	}
}
