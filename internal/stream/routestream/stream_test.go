package routestream_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/stream/routestream"
	"github.com/fairlead-platform/fairlead/internal/testutil/gatewaytest"
	"github.com/fairlead-platform/fairlead/view"
)

func hello(name string, t *routing.Table, digest string) *pb.RouteHello {
	return &pb.RouteHello{Name: name, Session: "s1", Serving: wire.SnapshotRefProto(t.Version, digest)}
}

func TestWatchRoutes_SendsEpochBeforeTable(t *testing.T) {
	s, c := serve(t, routestream.Config{})
	s.Offer(table(1, "a-1"))
	f := watch(t, c, "g", nil)
	if e := f.welcome(); e != leader {
		t.Errorf("welcome epoch = %s, want the leader's", e)
	}
	if d := f.delta(); !d.Full() || len(d.Changed) != 1 {
		t.Errorf("first table: %+v", d)
	}
}

func TestWatchRoutes_RejectsMismatchedName(t *testing.T) {
	s, c := serve(t, routestream.Config{})
	s.Offer(table(1, "a-1"))
	f := watch(t, c, "g", &pb.RouteHello{Name: "h"})
	if err := f.awaitClose(); status.Code(err) != codes.PermissionDenied {
		t.Errorf("got %v", err)
	}
	if got := s.States(); len(got) != 0 {
		t.Errorf("gateways = %+v, want none", got)
	}
}

func TestWatchRoutes_RequiresExactlyOneHello(t *testing.T) {
	_, c := serve(t, routestream.Config{})
	mute, err := c.WatchRoutes(metadata.AppendToOutgoingContext(t.Context(), "name", "g"))
	if err != nil {
		t.Fatal(err)
	}
	f := rawStream{t, mute}
	f.send(&pb.WatchRoutesRequest{Message: &pb.WatchRoutesRequest_Heartbeat{Heartbeat: &pb.Heartbeat{}}})
	if err := f.awaitClose(); status.Code(err) != codes.InvalidArgument {
		t.Errorf("no hello: %v", err)
	}
	f = watch(t, c, "g", nil)
	f.welcome()
	f.send(&pb.WatchRoutesRequest{Message: &pb.WatchRoutesRequest_Hello{Hello: &pb.RouteHello{Name: "g"}}})
	if err := f.awaitClose(); status.Code(err) != codes.InvalidArgument {
		t.Errorf("hello twice: %v", err)
	}
}

func TestWatchRoutes_CurrentGatewayGetsOnlyNewVersion(t *testing.T) {
	s, c := serve(t, routestream.Config{})
	cached := routing.NewTable(view.Version{Incarnation: "i", Epoch: 0, Counter: 1}, view.Epoch{Incarnation: "i"}, table(1, "a-1").Routes())
	s.Offer(table(5, "a-1"))
	newest := routing.NewTable(view.Version{Incarnation: "i", Epoch: 1, Counter: 6}, leader, cached.Routes())
	s.Offer(newest)
	f := watch(t, c, "g", hello("g", cached, cached.Digest.String()))
	f.welcome()
	if d := f.delta(); d.Base != cached.Version || d.To != newest.Version || len(d.Changed)+len(d.Dropped) != 0 {
		t.Errorf("sent %+v", d)
	}
}

func TestWatchRoutes_StaleGatewayGetsOneDelta(t *testing.T) {
	s, c := serve(t, routestream.Config{})
	one, two, three := table(1, "a-1", "b-1", "c-1"), table(2, "a-2", "b-1"), table(3, "a-2", "b-1")
	for _, t := range []*routing.Table{one, two, three} {
		s.Offer(t)
	}
	ago := routing.NewTable(view.Version{Incarnation: "i", Counter: 1}, view.Epoch{Incarnation: "i"}, nil)
	for name, c2 := range map[string]struct {
		of     *routing.Table
		digest string
		full   bool
	}{
		"retained": {one, one.Digest.String(), false},
		// For an unknown base, the server selects routes by sequence and the client verifies the digest.
		"not retained":                    {ago, table(1, "z-1").Digest.String(), false},
		"full table requested":            {one, "", true},
		"known version with wrong digest": {one, table(1, "z-1").Digest.String(), true},
	} {
		t.Run(name, func(t *testing.T) {
			f := watch(t, c, "g", hello("g", c2.of, c2.digest))
			f.welcome()
			d := f.delta()
			if d.Full() != c2.full || d.To != three.Version || d.Digest != three.Digest {
				t.Errorf("sent %+v", d)
			}
			if name == "retained" {
				if got, err := one.Apply(d); err != nil || got.Digest != three.Digest {
					t.Errorf("cannot apply the delta: %v", err)
				}
			}
		})
	}
}

func TestWatchRoutes_DigestMismatchGetsFullTable(t *testing.T) {
	s, c := serve(t, routestream.Config{})
	newest := table(3, "a-1")
	s.Offer(newest)
	f := watch(t, c, "g", hello("g", newest, table(3, "a-9").Digest.String()))
	f.welcome()
	if d := f.delta(); !d.Full() {
		t.Errorf("sent %+v", d)
	}
}

func TestWatchRoutes_StalledGatewayDoesNotDelayOthers(t *testing.T) {
	s, c := serve(t, routestream.Config{})
	stalled, other := watch(t, c, "g", nil), watch(t, c, "h", nil)
	stalled.welcome()
	other.welcome()
	var last *routing.Table
	for i := range uint64(100) {
		last = table(i+1, fmt.Sprintf("a-%d-%s", i, strings.Repeat("x", 32<<10)), "b-1")
		s.Offer(last)
		if d := other.delta(); d.To != last.Version {
			t.Fatalf("the other gateway got %s, want %s", d.To, last.Version)
		}
	}
	received := 0
	for d := (routing.Delta{}); d.To != last.Version; received++ {
		d = stalled.delta()
	}
	if received >= 100 {
		t.Errorf("the stalled gateway got %d deltas, want them coalesced", received)
	}
}

func TestWatchRoutes_SecondStreamReplacesFirst(t *testing.T) {
	s, c := serve(t, routestream.Config{})
	one := table(1, "a-1")
	s.Offer(one)
	first := watch(t, c, "g", nil)
	first.welcome()
	first.delta()
	second := watch(t, c, "g", &pb.RouteHello{Name: "g", Session: "s2"})
	second.welcome()
	if err := first.awaitClose(); status.Code(err) != codes.Aborted {
		t.Errorf("first stream: error = %v, want Aborted", err)
	}
	second.delta()
	second.ack(one)
	gatewaytest.Await(t, s, "the second stream is current", func(m map[string]routing.GatewayState) bool {
		return m["g"].Session == "s2" && m["g"].Connected && m["g"].Serving == one.Version
	})
}

func TestWatchRoutes_ReplacesStalledStream(t *testing.T) {
	s, c := serve(t, routestream.Config{})
	first := watch(t, c, "g", nil)
	first.welcome()
	for i := range uint64(100) { // overflow the flow-control window
		s.Offer(table(i+1, fmt.Sprintf("a-%d-%s", i, strings.Repeat("x", 32<<10))))
	}
	second := watch(t, c, "g", &pb.RouteHello{Name: "g", Session: "s2"})
	second.welcome()
	if d := second.delta(); d.To.Counter != 100 {
		t.Errorf("sent %s", d.To)
	}
}

func TestWatchRoutes_RejectionNamesLeader(t *testing.T) {
	_, c := serve(t, routestream.Config{Admit: func(context.Context, routing.GatewayState) (view.Epoch, error) {
		return view.Epoch{}, standby{}
	}})
	m := watch(t, c, "g", nil).next()
	if r := m.GetRejection(); r.GetReason() != "not the leader" || r.GetLeader() != "10.0.0.7:7700" {
		t.Errorf("got %v", m)
	}
}

type standby struct{}

func (standby) Error() string  { return "not the leader" }
func (standby) Leader() string { return "10.0.0.7:7700" }

func TestStepDown_ClosesStreamsAndClearsState(t *testing.T) {
	s, c := serve(t, routestream.Config{})
	s.Offer(table(7, "a-1"))
	f := watch(t, c, "g", nil)
	f.welcome()
	f.delta()
	s.StepDown("not the leader", "10.0.0.7:7700")
	if r := f.next().GetRejection(); r.GetLeader() != "10.0.0.7:7700" {
		t.Errorf("got %v", r)
	}
	f.awaitClose()
	if got := s.States(); len(got) != 0 {
		t.Errorf("gateways = %+v, want none", got)
	}
	s.Offer(table(8, "a-1")) // a late offer from the former leader
	f = watch(t, c, "g", nil)
	f.welcome()
	s.BecomeLeader()
	s.Offer(table(5, "a-2")) // the store was restored to an earlier version
	if d := f.delta(); d.To.Counter != 5 || !d.Full() {
		t.Errorf("sent %+v", d)
	}
}

func TestStepDown_DuringAdmissionDropsGateway(t *testing.T) {
	var s *routestream.Server
	s, c := serve(t, routestream.Config{Admit: func(context.Context, routing.GatewayState) (view.Epoch, error) {
		s.StepDown("not the leader", "")
		return leader, nil
	}})
	watch(t, c, "g", nil).awaitClose()
	if got := s.States(); len(got) != 0 {
		t.Errorf("gateways = %+v, want none", got)
	}
}

func TestDeregister_FailureKeepsGateway(t *testing.T) {
	s, c := serve(t, routestream.Config{Deregister: func(context.Context, string) error { return errors.New("no store") }})
	f := watch(t, c, "g", nil)
	f.welcome()
	f.send(&pb.WatchRoutesRequest{Message: &pb.WatchRoutesRequest_Goodbye{Goodbye: &pb.RouteGoodbye{}}})
	if err := f.awaitClose(); status.Code(err) != codes.Unavailable {
		t.Errorf("got %v", err)
	}
	if got := s.States(); len(got) != 1 {
		t.Errorf("gateways = %+v, want one", got)
	}
}

// clock is a manually advanced clock.
type clock struct {
	mu  sync.Mutex
	now time.Time
}

func (c *clock) Now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.now
}

func (c *clock) add(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.now = c.now.Add(d)
}

func TestStates_TrackTimeSinceLastSeen(t *testing.T) {
	at := &clock{now: time.Now()}
	s, c := serve(t, routestream.Config{Clock: at.Now})
	f := watch(t, c, "g", nil)
	f.welcome()
	at.add(time.Hour)
	if g := s.States()[0]; !g.Connected || g.SinceLastSeen != time.Hour {
		t.Errorf("state = %+v, want connected and last seen 1h ago", g)
	}
	f.send(&pb.WatchRoutesRequest{Message: &pb.WatchRoutesRequest_Heartbeat{Heartbeat: &pb.Heartbeat{}}})
	gatewaytest.Await(t, s, "the heartbeat is received", func(m map[string]routing.GatewayState) bool { return m["g"].SinceLastSeen == 0 })
}

func TestHeartbeat_ReportsConnectedHosts(t *testing.T) {
	s, c := serve(t, routestream.Config{})
	f := watch(t, c, "g", nil)
	f.welcome()
	for _, hosts := range [][]string{{"a", "b"}, {"b"}, nil} {
		f.send(&pb.WatchRoutesRequest{Message: &pb.WatchRoutesRequest_Heartbeat{Heartbeat: &pb.Heartbeat{Hosts: hosts}}})
		gatewaytest.Await(t, s, "the hosts are reported", func(m map[string]routing.GatewayState) bool { return slices.Equal(m["g"].ConnectedHosts, hosts) })
	}
}

func TestHeartbeat_ReportsQueueWithoutNotifying(t *testing.T) {
	s, c := serve(t, routestream.Config{})
	f := watch(t, c, "g", hello("g", table(1, "a-1"), ""))
	f.welcome()
	gatewaytest.Await(t, s, "the gateway is connected", func(m map[string]routing.GatewayState) bool { return m["g"].Connected })
	changed := s.Changed()
	for _, n := range []int32{3, 5, 0} {
		b := &pb.Heartbeat{}
		if n > 0 {
			b.Waiting = []*pb.WaitingRequests{{Service: "a", Requests: n}}
		}
		f.send(&pb.WatchRoutesRequest{Message: &pb.WatchRoutesRequest_Heartbeat{Heartbeat: b}})
		known := func() bool { return s.States()[0].Waiting["a"] == int(n) } // there is no notification, so poll
		for end := time.Now().Add(20 * time.Second); !known(); time.Sleep(time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("waiting requests = %v, want %d", s.States()[0].Waiting, n)
			}
		}
	}
	select {
	case <-changed:
		t.Error("a change in queue length notified waiters")
	default:
	}
}

func TestHeartbeat_SentOnIdleStream(t *testing.T) {
	_, c := serve(t, routestream.Config{HeartbeatInterval: 10 * time.Millisecond})
	f := watch(t, c, "g", nil)
	f.welcome()
	for range 3 {
		if m, err := f.Recv(); err != nil || m.GetHeartbeat() == nil {
			t.Fatalf("got %v, %v", m, err)
		}
	}
}

func TestStates_ShowSentVersionBeforeAck(t *testing.T) {
	s, c := serve(t, routestream.Config{})
	one := table(1, "a-1")
	s.Offer(one)
	f := watch(t, c, "g", nil)
	f.welcome()
	f.delta()
	if g := s.States()[0]; g.Sent != one.Version || !g.Serving.IsZero() {
		t.Errorf("state: %+v", g)
	}
}

func TestAck_NotifiesWaiters(t *testing.T) {
	s, c := serve(t, routestream.Config{})
	one := table(1, "a-1")
	s.Offer(one)
	f := watch(t, c, "g", nil)
	f.welcome()
	f.delta()
	changed := s.Changed()
	f.ack(one)
	select {
	case <-changed:
	case <-time.After(gatewaytest.Timeout):
		t.Fatal("the acknowledgement did not notify waiters")
	}
	if g := s.States()[0]; g.Serving != one.Version || g.Persisted != one.Version || g.Epoch != leader || g.ServingDigest != one.Digest.String() {
		t.Errorf("state: %+v", g)
	}
}

// BenchmarkOffer sends one change of a table of 1,000 services to 100 gateways
// and waits until all have it.
func BenchmarkOffer(b *testing.B) {
	s, c := serve(b, routestream.Config{})
	routes := make([]routing.Route, 1000)
	for i := range routes {
		routes[i] = routing.Route{Service: fmt.Sprintf("service-%d", i), Sequence: 1}
	}
	counter := uint64(1)
	offer := func() {
		counter++
		routes[7].Sequence = counter
		s.Offer(routing.NewTable(view.Version{Incarnation: "i", Epoch: 1, Counter: counter}, leader, routes))
	}
	offer()
	var gateways []rawStream
	for i := range 100 {
		f := watch(b, c, fmt.Sprintf("g%d", i), nil)
		f.welcome()
		f.delta()
		gateways = append(gateways, f)
	}
	for b.Loop() {
		offer()
		for _, f := range gateways {
			f.delta()
		}
	}
}

func TestOffer_RepairsDriftWithFullTable(t *testing.T) {
	s, c := serve(t, routestream.Config{})
	one := table(1, "a-1", "b-1")
	s.Offer(one)
	f, other := watch(t, c, "g", nil), watch(t, c, "h", nil)
	for _, stream := range []rawStream{f, other} {
		stream.welcome()
		stream.delta()
		stream.ack(one)
	}
	f.ack(table(1, "a-1", "b-9"))
	gatewaytest.Await(t, s, "the drift is detected", func(m map[string]routing.GatewayState) bool {
		return m["g"].Drifted && m["g"].Drifts == 1 && !m["h"].Drifted
	})
	s.Offer(table(1, "a-1", "b-1"))
	if d := f.delta(); !d.Full() || d.Digest != one.Digest || d.To != one.Version {
		t.Errorf("sent %+v", d)
	}
	if d := other.delta(); d.Full() || len(d.Changed)+len(d.Dropped) != 0 {
		t.Errorf("the gateway without drift got %+v, want an empty delta", d)
	}
	f.ack(one)
	gatewaytest.Await(t, s, "the drift is repaired", func(m map[string]routing.GatewayState) bool { return !m["g"].Drifted && m["g"].Drifts == 1 })
}
