package relay_test

import (
	"fmt"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/relay"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/internal/stream/viewstream"
)

// trySubscribe subscribes to names and returns the rejection of the last one, or nil if its view
// arrives.
func (r *stream) trySubscribe(names ...string) *pb.ServiceRejection {
	r.t.Helper()
	r.add(names...)
	last := names[len(names)-1]
	for {
		m, err := r.next()
		if err != nil {
			r.t.Fatal(err)
		}
		if m.GetChange().GetService() == last {
			return nil
		}
		for _, rejection := range m.GetRejected().GetServices() {
			if rejection.GetService() == last {
				return rejection
			}
		}
	}
}

// unknownServices returns n unknown service names followed by "a".
func unknownServices(n int, prefix string) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprint(prefix, "-", i))
	}
	return append(names, "a")
}

// startServingRelay starts a control plane and a relay that has cached service "a".
func startServingRelay(t *testing.T) (*controlPlane, *testRelay) {
	t.Helper()
	c := startControlPlane(t, "", first)
	c.Views.Publish(newView(first, "a", 1, 1), viewdiff.Adds)
	r := startRelay(t, t.TempDir(), c.address)
	x := startClient(t, "x", t.TempDir(), viewclient.RelaysNever, r.address)
	x.SetSubscriptions([]string{"a"})
	eventually(t, "a view", func() bool { return x.hasVersion("a", first, 1) })
	return c, r
}

func TestRelay_ReleasesUnknownServices(t *testing.T) {
	c, r := startServingRelay(t)
	greedy := openStream(t, r.address, "caller", "greedy", nil)
	for round := range relay.MaxServices/viewstream.MaxServices + 1 {
		names := unknownServices(viewstream.MaxServices-1, fmt.Sprint(round))
		if rejection := greedy.trySubscribe(names...); rejection != nil {
			t.Fatalf("in round %d: %v", round, rejection)
		}
		greedy.send(&pb.SubscribeRequest{Message: &pb.SubscribeRequest_Edit{Edit: &pb.SubscriptionEdit{Drop: names}}})
	}
	c.Views.Publish(newView(first, "b", 2, 1), viewdiff.Adds)
	if rejection := openStream(t, r.address, "caller", "other", nil).trySubscribe("b"); rejection != nil {
		t.Errorf("another client was rejected: %v", rejection)
	}
	eventually(t, "the unknown services are released", func() bool { return len(r.CacheStatus().Views) == 2 })
}

func TestRelay_RejectsWithRetryDelayWhileFull(t *testing.T) {
	c, r := startServingRelay(t)
	c.Views.Publish(newView(first, "b", 2, 1), viewdiff.Adds)
	var clients []*stream
	for i := range relay.MaxServices/viewstream.MaxServices + 1 {
		s := openStream(t, r.address, "caller", fmt.Sprint("c", i), nil)
		if rejection := s.trySubscribe(unknownServices(viewstream.MaxServices-1, fmt.Sprint(i))...); rejection != nil {
			t.Fatalf("an already cached service was rejected: %v", rejection)
		}
		clients = append(clients, s)
	}
	other := openStream(t, r.address, "caller", "other", nil)
	if rejection := other.trySubscribe("b"); rejection.GetRetry().AsDuration() <= 0 {
		t.Errorf("rejection = %v, want a retry delay", rejection)
	}
	if err := clients[0].CloseSend(); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the subscription is accepted", func() bool { return other.trySubscribe("b") == nil })
}
