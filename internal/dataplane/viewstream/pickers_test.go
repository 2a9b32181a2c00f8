package viewstream_test

import (
	"testing"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/dataplane/viewstream"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
)

// mayPick the last of three instances, or who.
func mayPick(s *viewstream.Server) string { return s.Acks.StaleCallers("a", []string{"i0002"}).Text() }

func TestWhoHasNotAcknowledgedThatAnInstanceLeftMayPickItForFifteenSeconds(t *testing.T) {
	clock := newHand()
	s, dial := serve(t, viewstream.Config{Clock: clock.now})
	s.Views.Begin(first)
	one, two := published(first, "a", 1, 3), published(first, "a", 2, 2)
	s.Views.Publish(one, viewdiff.Adds)
	c := dial()
	web, job := subscribe(t, c, "service/web", nil).welcome().holding(one), subscribe(t, c, "caller/job", nil).welcome().holding(one)
	subscribe(t, c, "gateway/gw", nil).welcome().holding(one)
	eventually(t, "three hold it", func() bool { r, _ := s.Acks.Propagation("a"); return r.Callers == 3 })
	if got := mayPick(s); got != "the view, which names it still" {
		t.Errorf("before: %s", got)
	}
	s.Views.Publish(two, viewdiff.Removes)
	if p := s.Acks.StaleCallers("a", []string{"i0002"}); p.Callers != 2 || p.Remaining != routing.Grace {
		t.Errorf("published: %+v", p)
	}
	web.applied(two, "")
	eventually(t, "one acknowledges", func() bool { return mayPick(s) == "1 caller (caller/job)" })
	clock.move(routing.Grace - time.Millisecond)
	if got := mayPick(s); got != "1 caller (caller/job)" {
		t.Errorf("a moment before the time has passed: %s", got)
	}
	clock.move(time.Millisecond)
	if got := mayPick(s); got != "nobody" {
		t.Errorf("when the time has passed: %s", got)
	}
	// It comes back into the views, and goes again.
	s.Views.Publish(published(first, "a", 3, 3), viewdiff.Adds)
	four := published(first, "a", 4, 2)
	s.Views.Publish(four, viewdiff.Removes)
	web.applied(two, "")
	job.applied(four, "")
	eventually(t, "an earlier view without it is none", func() bool { return mayPick(s) == "1 caller (service/web)" })
}

func TestWhoLeftAMomentAgoMayPickByWhatItHeldUntilItIsBackOrTheTimeHasPassed(t *testing.T) {
	clock := newHand()
	s, dial := serve(t, viewstream.Config{Clock: clock.now})
	s.Views.Begin(first)
	one, two := published(first, "a", 1, 3), published(first, "a", 2, 2)
	s.Views.Publish(one, viewdiff.Adds)
	clock.move(routing.Grace) // long after it began
	c := dial()
	web := subscribe(t, c, "service/web", nil).welcome().holding(one)
	eventually(t, "it holds it", func() bool { return holders(s, "a") == "web 1/1 current" })
	web.crash()
	eventually(t, "it left", func() bool { return s.Connected() == 0 })
	clock.move(10 * time.Second)
	s.Views.Publish(two, viewdiff.Removes)
	if got := mayPick(s); got != "1 caller (1 of service/web, disconnected)" {
		t.Errorf("it left ten seconds ago: %s", got)
	}
	web = subscribe(t, c, "service/web", nil).welcome().holding(one)
	eventually(t, "it is back, and has acknowledged nothing", func() bool { return mayPick(s) == "1 caller (service/web)" })
	web.applied(two, "")
	eventually(t, "it has", func() bool { return mayPick(s) == "nobody" })
}

func TestARelayAndWhomItServesMayPickAsItsSumsSay(t *testing.T) {
	clock := newHand()
	s, dial := serve(t, viewstream.Config{Clock: clock.now})
	s.Views.Begin(first)
	one, two := published(first, "a", 1, 3), published(first, "a", 2, 2)
	s.Views.Publish(one, viewdiff.Adds)
	clock.move(routing.Grace) // long after it began
	r := subscribe(t, dial(), "relay-1", nil).welcome().holding(one)
	tell := func(at ...uint32) { // :: counter-1 → subscribers
		x := &pb.ServiceTally{Service: "a", Subscribers: 40}
		if len(at) == 1 {
			for id := range uint64(40) {
				x.Joined = append(x.Joined, id)
			}
		}
		for i, n := range at {
			x.Versions = append(x.Versions, &pb.VersionTally{Epoch: 1, Counter: uint64(i + 1), Subscribers: n})
		}
		r.say(&pb.SubscribeRequest{Message: &pb.SubscribeRequest_Tally{Tally: &pb.RelayTally{Services: []*pb.ServiceTally{x}}}})
	}
	tell(40)
	eventually(t, "its subscribers count", func() bool { p, _ := s.Acks.Propagation("a"); return p.Callers == 40 })
	s.Views.Publish(two, viewdiff.Removes)
	if got := mayPick(s); got != "41 callers (relay/relay-1 itself, 40 at relay/relay-1)" {
		t.Errorf("published: %s", got)
	}
	r.applied(two, "")
	tell(1, 39)
	eventually(t, "most have it", func() bool { return mayPick(s) == "1 caller (1 at relay/relay-1)" })
	if err := r.CloseSend(); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the relay left", func() bool { return mayPick(s) == "40 callers (40 at relay/relay-1, disconnected)" })
	clock.move(routing.Grace + time.Millisecond)
	if got := mayPick(s); got != "nobody" {
		t.Errorf("when the time has passed: %s", got)
	}
}

func TestUnderANewLeaderThoseWhoAreNotBackYetAreWaitedFor(t *testing.T) {
	clock := newHand()
	s, dial := serve(t, viewstream.Config{Clock: clock.now})
	s.Admission.Restore(2, map[string]int{"a": 2})
	s.Views.Begin(second)
	current := published(second, "a", 1, 2)
	s.Views.Publish(current, viewdiff.Adds)
	subscribe(t, dial(), "caller/new", nil).welcome().add("a").applied(current, "")
	subscribe(t, dial(), "caller/old", nil).welcome().holding(published(first, "a", 1, 3)).applied(current, "")
	eventually(t, "both acknowledge", func() bool { return holders(s, "a") == "new 2/1 current, old 2/1 current" })
	p := s.Acks.StaleCallers("a", []string{"i0002"})
	if p.Callers != 1 {
		t.Errorf("waiting for %s, want the one subscriber that has not returned", p.Text())
	}
	clock.move(p.Remaining)
	if got := mayPick(s); got != "nobody" {
		t.Errorf("when the time has passed: %s", got)
	}
}
