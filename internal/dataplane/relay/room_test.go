package relay_test

import (
	"fmt"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/dataplane/relay"
	"github.com/fairlead-platform/fairlead/internal/dataplane/viewclient"
	"github.com/fairlead-platform/fairlead/internal/dataplane/viewstream"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
)

// ask subscribes, and returns the refusal of the last; nil is its view.
func (r *stream) ask(names ...string) *pb.ServiceRejection {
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
		for _, no := range m.GetRejected().GetServices() {
			if no.GetService() == last {
				return no
			}
		}
	}
}

// unserved are so many services that there are not, and one that there is.
func unserved(n int, prefix string) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprint(prefix, "-", i))
	}
	return append(names, "a")
}

// serving is a relay of the service "a", and its control.
func serving(t *testing.T) (*control, *running) {
	t.Helper()
	c := controlling(t, "", first)
	c.Views.Publish(published(first, "a", 1, 1), viewdiff.Adds)
	r := relaying(t, t.TempDir(), c.address)
	x := calling(t, "x", t.TempDir(), viewclient.RelaysNever, r.address)
	x.SetSubscriptions([]string{"a"})
	until(t, "a view", func() bool { return x.holds("a", first, 1) })
	return c, r
}

func TestNamesThatNobodyServesFillNoRelay(t *testing.T) {
	c, r := serving(t)
	greedy := streaming(t, r.address, "caller", "greedy", nil)
	for round := range relay.MaxServices/viewstream.MaxServices + 1 {
		names := unserved(viewstream.MaxServices-1, fmt.Sprint(round))
		if no := greedy.ask(names...); no != nil {
			t.Fatalf("in round %d: %v", round, no)
		}
		greedy.say(&pb.SubscribeRequest{Message: &pb.SubscribeRequest_Edit{Edit: &pb.SubscriptionEdit{Drop: names}}})
	}
	c.Views.Publish(published(first, "b", 2, 1), viewdiff.Adds)
	if no := streaming(t, r.address, "caller", "other", nil).ask("b"); no != nil {
		t.Errorf("another is told %v", no)
	}
	until(t, "the names are forgotten", func() bool { return len(r.CacheStatus().Views) == 2 })
}

func TestARelayThatIsFullSaysWhenToAskAgainAndHasRoomWhenSomebodyHasLeft(t *testing.T) {
	c, r := serving(t)
	c.Views.Publish(published(first, "b", 2, 1), viewdiff.Adds)
	var crowd []*stream
	for i := range relay.MaxServices/viewstream.MaxServices + 1 {
		s := streaming(t, r.address, "caller", fmt.Sprint("c", i), nil)
		if no := s.ask(unserved(viewstream.MaxServices-1, fmt.Sprint(i))...); no != nil {
			t.Fatalf("what is held already is refused: %v", no)
		}
		crowd = append(crowd, s)
	}
	other := streaming(t, r.address, "caller", "other", nil)
	if no := other.ask("b"); no.GetRetry().AsDuration() <= 0 {
		t.Errorf("by a full relay it is told %v", no)
	}
	if err := crowd[0].CloseSend(); err != nil {
		t.Fatal(err)
	}
	until(t, "there is room", func() bool { return other.ask("b") == nil })
}
