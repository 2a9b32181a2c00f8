package gatewaytest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

type states = map[string]routing.GatewayState // keyed by gateway name

func testTablePublishedBeforeConnect(s *suite) {
	l := newFakeLeader("i", 1)
	c := s.Server(PublisherConfig{Admit: l.admit})
	t := l.table(1, "a", "a-1")
	c.Offer(t)
	g := s.Gateway("g")
	s.awaitSynced(c, "g", t.Version)
	s.assertRoute(g, "a", "a-1")
}

func testTablePublishedAfterConnect(s *suite) {
	l := newFakeLeader("i", 1)
	c := s.Server(PublisherConfig{Admit: l.admit})
	g := s.Gateway("g")
	Await(s.T, c, "g is connected", func(m states) bool { return m["g"].Connected })
	one, two := l.table(1, "a", "a-1", "b", "b-1"), l.table(2, "a", "a-2", "b", "b-1")
	c.Offer(one)
	s.awaitSynced(c, "g", one.Version)
	c.Offer(two)
	s.awaitSynced(c, "g", two.Version)
	s.assertRoute(g, "a", "a-2")
	s.assertRoute(g, "b", "b-1")
	for _, st := range c.States() {
		if st.ServingDigest != two.Digest.String() || st.Sent != two.Version || st.Session == "" || st.HostAddress == "" || st.PublicAddress == "" {
			s.Errorf("gateway state has a wrong digest or version, or missing fields: %+v", st)
		}
	}
}

func testNoRoutesUntilGatewayIsAdmitted(s *suite) {
	l := newFakeLeader("i", 1)
	var open atomic.Bool
	var asked atomic.Int32
	c := s.Server(PublisherConfig{Admit: func(context.Context, routing.GatewayState) (view.Epoch, error) {
		asked.Add(1)
		if !open.Load() {
			return view.Epoch{}, errors.New("store unavailable")
		}
		return view.Epoch(l), nil
	}})
	t := l.table(1, "a", "a-1")
	c.Offer(t)
	g := s.Gateway("g")
	Await(s.T, c, "g was rejected twice", func(states) bool { return asked.Load() >= 2 })
	if g.Table() != nil || len(c.States()) != 0 {
		s.Fatalf("gateway received a table or was listed before admission: %+v", c.States())
	}
	open.Store(true)
	s.awaitSynced(c, "g", t.Version)
}

func testNewestRouteTableWins(s *suite) {
	l := newFakeLeader("i", 1)
	c := s.Server(PublisherConfig{Admit: l.admit})
	g := s.Gateway("g")
	var t *routing.Table
	for i := range uint64(200) {
		t = l.table(i+1, "a", fmt.Sprintf("a-%d", i+1))
		c.Offer(t)
	}
	c.Offer(l.table(100, "a", "a-100")) // stale, so ignored
	s.awaitSynced(c, "g", t.Version)
	s.assertRoute(g, "a", "a-200")
}

func testRestartUsesPersistedTable(s *suite) {
	l := newFakeLeader("i", 1)
	c := s.Server(PublisherConfig{Admit: l.admit})
	g := s.Gateway("g")
	t := l.table(1, "a", "a-1")
	c.Offer(t)
	s.awaitSynced(c, "g", t.Version)
	session := c.States()[0].Session
	g.Stop()
	Await(s.T, c, "g is known and not connected", func(m states) bool {
		return m["g"].Name == "g" && !m["g"].Connected && m["g"].Serving == t.Version
	})
	c.Close()
	g.Start()
	s.assertRoute(g, "a", "a-1")
	var hello atomic.Value
	c = s.Server(PublisherConfig{Admit: func(_ context.Context, st routing.GatewayState) (view.Epoch, error) {
		hello.Store(st)
		return view.Epoch(l), nil
	}})
	Await(s.T, c, "g is connected again", func(m states) bool { return m["g"].Connected })
	st := hello.Load().(routing.GatewayState)
	if st.Serving != t.Version || st.Persisted != t.Version || st.Epoch != view.Epoch(l) || st.Session == session {
		s.Errorf("hello after restart = %+v, want the persisted table and a new session", st)
	}
}

func testUnreachableGatewayStaysListed(s *suite) {
	l := newFakeLeader("i", 1)
	c := s.Server(PublisherConfig{Admit: l.admit})
	g := s.Gateway("g")
	one, two := l.table(1, "a", "a-1"), l.table(2, "a", "a-2")
	c.Offer(one)
	s.awaitSynced(c, "g", one.Version)
	g.Partition()
	c.Offer(two)
	Await(s.T, c, "g has been unreachable for 2s", func(m states) bool { return m["g"].SinceLastSeen > 2*time.Second })
	if st := c.States()[0]; st.Serving != one.Version || st.Sent != two.Version {
		s.Errorf("partitioned gateway state = %+v, want version 1 serving and version 2 sent", st)
	}
	s.assertRoute(g, "a", "a-1")
	g.Heal()
	s.awaitSynced(c, "g", two.Version)
	if st := c.States()[0]; st.SinceLastSeen > 1500*time.Millisecond {
		s.Errorf("gateway is still unreachable after the partition healed: %+v", st)
	}
}

func testPartitionIsolation(s *suite) {
	l := newFakeLeader("i", 1)
	c := s.Server(PublisherConfig{Admit: l.admit})
	g, other := s.Gateway("g"), s.Gateway("h")
	one := l.table(1, "a", "a-1")
	c.Offer(one)
	s.awaitSynced(c, "g", one.Version)
	s.awaitSynced(c, "h", one.Version)
	g.Partition()
	// Exceed the flow-control window so that the sender blocks.
	for i := range uint64(40) {
		t := l.table(i+2, "a", fmt.Sprintf("a-%d-%s", i+2, strings.Repeat("x", 64<<10)))
		c.Offer(t)
		s.awaitSynced(c, "h", t.Version)
	}
	last := l.table(50, "a", "a-50")
	c.Offer(last)
	s.awaitSynced(c, "h", last.Version)
	s.assertRoute(other, "a", "a-50")
	s.assertRoute(g, "a", "a-1")
	g.Heal()
	s.awaitSynced(c, "g", last.Version)
}

func testNewLeaderVersionIsAcknowledged(s *suite) {
	old, l := newFakeLeader("i", 1), newFakeLeader("i", 2)
	c := s.Server(PublisherConfig{Admit: old.admit})
	s.Gateway("g")
	one := old.table(5, "a", "a-1")
	c.Offer(one)
	s.awaitSynced(c, "g", one.Version)
	c.Close()
	c = s.Server(PublisherConfig{Admit: l.admit})
	two := l.table(5, "a", "a-1")
	c.Offer(two)
	s.awaitSynced(c, "g", two.Version)
}

func testOlderEpochIsRejected(s *suite) {
	old, l := newFakeLeader("i", 1), newFakeLeader("i", 2)
	c := s.Server(PublisherConfig{Admit: l.admit})
	g := s.Gateway("g")
	one := l.table(1, "a", "a-1")
	c.Offer(one)
	s.awaitSynced(c, "g", one.Version)
	c.Close()
	var shown atomic.Int32
	c = s.Server(PublisherConfig{Admit: func(_ context.Context, st routing.GatewayState) (view.Epoch, error) {
		if st.Epoch == view.Epoch(l) {
			shown.Add(1)
		}
		return view.Epoch(old), nil
	}})
	c.Offer(old.table(99, "a", "a-99"))
	Await(s.T, c, "g has reported the higher epoch twice", func(states) bool { return shown.Load() >= 2 })
	s.assertRoute(g, "a", "a-1")
	if st := c.States()[0]; st.Serving != one.Version {
		s.Errorf("gateway applied a table from an older epoch: %+v", st)
	}
	c.Close()
	next := newFakeLeader("i", 3)
	c = s.Server(PublisherConfig{Admit: next.admit})
	two := next.table(2, "a", "a-2")
	c.Offer(two)
	s.awaitSynced(c, "g", two.Version)
}

func testPersistFailure(s *suite) {
	l := newFakeLeader("i", 1)
	c := s.Server(PublisherConfig{Admit: l.admit})
	g := s.Gateway("g")
	one, two := l.table(1, "a", "a-1"), l.table(2, "a", "a-2")
	c.Offer(one)
	s.awaitSynced(c, "g", one.Version)
	g.FailPersist(errors.New("no space left on device"))
	c.Offer(two)
	Await(s.T, c, "g serves the new table and reports a persist error", func(m states) bool {
		return m["g"].Serving == two.Version && m["g"].Persisted == one.Version && m["g"].PersistError != ""
	})
	s.assertRoute(g, "a", "a-2")
	g.FailPersist(nil)
	s.awaitSynced(c, "g", two.Version)
	if st := c.States()[0]; st.PersistError != "" {
		s.Errorf("persist error remains after the disk recovered: %+v", st)
	}
}

func testRejectedRoute(s *suite) {
	l := newFakeLeader("i", 1)
	c := s.Server(PublisherConfig{Admit: l.admit})
	g := s.Gateway("g")
	one, two := l.table(1, "a", "a-1", "b", "b-1"), l.table(2, "a", "a-2", "b", "b-2")
	c.Offer(one)
	s.awaitSynced(c, "g", one.Version)
	g.RejectRoutes("a", "injected rejection")
	c.Offer(two)
	s.awaitSynced(c, "g", two.Version)
	st := c.States()[0]
	if st.Rejected["a"] != "injected rejection" || len(st.Rejected) != 1 || st.ServingDigest != two.Digest.String() {
		s.Errorf("gateway state = %+v, want the new digest and only service a rejected", st)
	}
	s.assertRoute(g, "a", "a-1")
	s.assertRoute(g, "b", "b-2")
	g.RejectRoutes("a", "")
	three := l.table(3, "a", "a-3", "b", "b-2")
	c.Offer(three)
	s.awaitSynced(c, "g", three.Version)
	if st := c.States()[0]; len(st.Rejected) != 0 {
		s.Errorf("route is still rejected: %+v", st)
	}
	s.assertRoute(g, "a", "a-3")
}

func testRoutesSurviveStoreLoss(s *suite) {
	old, l := newFakeLeader("i", 7), newFakeLeader("j", 1)
	c := s.Server(PublisherConfig{Admit: old.admit})
	g := s.Gateway("g")
	one := old.table(70, "a", "a-1")
	c.Offer(one)
	s.awaitSynced(c, "g", one.Version)
	c.Close()
	c = s.Server(PublisherConfig{Admit: l.admit})
	empty := l.table(1)
	c.Offer(empty)
	s.awaitSynced(c, "g", empty.Version)
	s.assertRoute(g, "a", "a-1")
	if st := c.States()[0]; !slices.Equal(st.Orphaned, []string{"a"}) {
		s.Errorf("service a is not reported as orphaned: %+v", st)
	}
	named := l.table(2, "a", "a-1", "b", "b-1")
	c.Offer(named)
	s.awaitSynced(c, "g", named.Version)
	if st := c.States()[0]; len(st.Rejected) != 0 {
		s.Errorf("routes are rejected after the orphaned service was republished: %+v", st)
	}
}

func testDeregistration(s *suite) {
	l := newFakeLeader("i", 1)
	var open atomic.Bool
	c := s.Server(PublisherConfig{Admit: l.admit, OnDeregister: func(_ context.Context, name string) error {
		if !open.Load() || name != "g" {
			return errors.New("store unavailable")
		}
		return nil
	}})
	g := s.Gateway("g")
	t := l.table(1, "a", "a-1")
	c.Offer(t)
	s.awaitSynced(c, "g", t.Version)
	ctx, cancel := context.WithTimeout(context.Background(), Timeout)
	defer cancel()
	if err := g.Deregister(ctx); err == nil {
		s.Fatal("deregistration succeeded although the store was unavailable")
	}
	Await(s.T, c, "g is still registered", func(m states) bool { return m["g"].Connected })
	open.Store(true)
	if err := g.Deregister(ctx); err != nil {
		s.Fatal(err)
	}
	Await(s.T, c, "g is deregistered", func(m states) bool { return len(m) == 0 })
}

func testAcknowledgedTableIsInUse(s *suite) {
	l := newFakeLeader("i", 1)
	c := s.Server(PublisherConfig{Admit: l.admit})
	g := s.Gateway("g")
	for i := range uint64(50) {
		c.Offer(l.table(i+1, "a", fmt.Sprintf("a-%d", i+1)))
		changed := c.Changed()
		for _, st := range c.States() {
			if got := g.Table(); !st.Serving.IsZero() && got.Version.Compare(st.Serving) == view.Older {
				s.Fatalf("gateway acknowledged table %s but still uses %s", st.Serving, got.Version)
			}
		}
		if i%10 == 9 {
			select {
			case <-changed:
			case <-time.After(time.Second):
			}
		}
	}
	s.awaitSynced(c, "g", l.table(50).Version)
}

func testTamperedTable(s *suite) {
	l := newFakeLeader("i", 1)
	c := s.Server(PublisherConfig{Admit: l.admit})
	g := s.Gateway("g")
	t := l.table(1, "a", "a-1", "b", "b-1")
	c.Offer(t)
	s.awaitSynced(c, "g", t.Version)
	g.Stop()
	g.CorruptRoute("a", func(r routing.Route) routing.Route {
		r.Splits = []routing.Split{{Revision: "a-9", Percent: 100, Group: "a-9", Allowed: []string{"a-9"}}}
		return r
	})
	g.Start()
	Await(s.T, c, "the tampered table is detected and replaced", func(m states) bool {
		st := m["g"]
		return st.Drifts == 1 && !st.Drifted && st.Serving == t.Version && st.ServingDigest == t.Digest.String()
	})
	s.assertRoute(g, "a", "a-1")
	s.assertRoute(g, "b", "b-1")
	g.Stop()
	g.Start()
	s.assertRoute(g, "a", "a-1")
	Await(s.T, c, "g is connected with exactly one drift recorded", func(m states) bool { return m["g"].Connected && m["g"].Drifts == 1 })
}
