package gatewaytest_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/testutil/gatewaytest"
	"github.com/fairlead-platform/fairlead/view"
)

func epoch(n uint64) view.Epoch { return view.Epoch{Incarnation: "i", Number: n, Nonce: "n"} }

func table(e view.Epoch, counter uint64, revision string) *routing.Table {
	return routing.NewTable(
		view.Version{Incarnation: e.Incarnation, Epoch: e.Number, Counter: counter}, e,
		[]routing.Route{{
			Service: "a", Sequence: counter, Hosts: []string{"a.localhost"},
			Splits: []routing.Split{{Revision: revision, Percent: 100, Group: revision, Allowed: []string{revision}}},
		}})
}

func revision(t *routing.Table) string {
	r, ok := t.Route("a")
	if !ok || len(r.Splits) == 0 {
		return ""
	}
	return r.Splits[0].Revision
}

// withSim runs f with the named simulated gateways in virtual time.
func withSim(t *testing.T, f func(t *testing.T, s *gatewaytest.Sim), names ...string) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := gatewaytest.NewSim(names...)
		defer s.Close()
		f(t, s)
	})
}

func state(t *testing.T, p gatewaytest.Publisher, name string) routing.GatewayState {
	t.Helper()
	for _, g := range p.States() {
		if g.Name == name {
			return g
		}
	}
	t.Fatalf("gateway %s is not known", name)
	return routing.GatewayState{}
}

func TestSim_LagDelaysTable(t *testing.T) {
	withSim(t, func(t *testing.T, s *gatewaytest.Sim) {
		p := s.Attach(gatewaytest.PublisherConfig{})
		s.Gateway("g").SetLag(3 * time.Second)
		p.Offer(table(epoch(1), 1, "a-1"))
		time.Sleep(2 * time.Second)
		p.Offer(table(epoch(1), 2, "a-2"))
		synctest.Wait()
		if got := s.Gateway("g").Table(); got != nil {
			t.Fatalf("applied table %s too early", got.Version)
		}
		if !state(t, p, "g").Serving.IsZero() {
			t.Error("the gateway acknowledged a table before applying it")
		}
		time.Sleep(time.Second)
		synctest.Wait()
		if got := revision(s.Gateway("g").Table()); got != "a-2" {
			t.Errorf("routes to %q", got)
		}
	}, "g")
}

func TestSim_PartitionedGatewayKeepsServing(t *testing.T) {
	withSim(t, func(t *testing.T, s *gatewaytest.Sim) {
		p := s.Attach(gatewaytest.PublisherConfig{})
		p.Offer(table(epoch(1), 1, "a-1"))
		synctest.Wait()
		s.Gateway("g").Partition()
		p.Offer(table(epoch(1), 2, "a-2"))
		time.Sleep(5 * time.Second)
		synctest.Wait()
		got := state(t, p, "g")
		if got.SinceLastSeen != 5*time.Second || got.Serving.Counter != 1 || got.Sent.Counter != 2 {
			t.Errorf("state during the partition: %+v", got)
		}
		if got := revision(s.Gateway("g").Table()); got != "a-1" {
			t.Errorf("routes to %q during the partition, want a-1", got)
		}
		s.Gateway("g").Heal()
		synctest.Wait()
		if got := state(t, p, "g"); got.SinceLastSeen != 0 || got.Serving.Counter != 2 {
			t.Errorf("state after healing: %+v", got)
		}
	}, "g")
}

func TestSim_RestartLoadsPersistedTable(t *testing.T) {
	withSim(t, func(t *testing.T, s *gatewaytest.Sim) {
		p := s.Attach(gatewaytest.PublisherConfig{})
		g := s.Gateway("g")
		p.Offer(table(epoch(1), 1, "a-1"))
		synctest.Wait()
		g.FailPersist(errors.New("no space left"))
		p.Offer(table(epoch(1), 2, "a-2"))
		synctest.Wait()
		got := state(t, p, "g")
		if got.Serving.Counter != 2 || got.Persisted.Counter != 1 || got.PersistError != "no space left" {
			t.Errorf("state with a full disk: %+v", got)
		}
		if n := len(s.PossibleTables()); n != 2 {
			t.Errorf("%d possible tables, want 2", n)
		}
		p.Close()
		g.Restart()
		synctest.Wait()
		if got := revision(g.Table()); got != "a-1" {
			t.Errorf("routes to %q after a restart without a control plane, want a-1", got)
		}
		g.FailPersist(nil)
		p = s.Attach(gatewaytest.PublisherConfig{})
		p.Offer(table(epoch(1), 2, "a-2"))
		synctest.Wait()
		if got := state(t, p, "g"); got.Persisted.Counter != 2 || got.PersistError != "" || got.Session != "g-2" {
			t.Errorf("state after freeing disk space: %+v", got)
		}
	}, "g")
}

func TestSim_RejectsStaleLeader(t *testing.T) {
	withSim(t, func(t *testing.T, s *gatewaytest.Sim) {
		var shown view.Epoch
		old := s.Attach(gatewaytest.PublisherConfig{Admit: func(_ context.Context, g routing.GatewayState) (view.Epoch, error) {
			shown = g.Epoch
			return epoch(1), nil
		}})
		old.Offer(table(epoch(1), 1, "a-1"))
		synctest.Wait()
		next := s.Attach(gatewaytest.PublisherConfig{})
		next.Offer(table(epoch(2), 2, "a-2"))
		synctest.Wait()
		old.Offer(table(epoch(1), 99, "a-3"))
		synctest.Wait()
		if got := revision(s.Gateway("g").Table()); got != "a-2" {
			t.Errorf("routes to %q", got)
		}
		if got := state(t, old, "g"); got.Connected || got.Serving.Counter == 99 {
			t.Errorf("the old leader sees %+v", got)
		}
		time.Sleep(2 * time.Second)
		synctest.Wait()
		if shown != epoch(2) {
			t.Errorf("the old leader received epoch %s, want 2", shown)
		}
	}, "g")
}

func TestSim_SendsNothingBeforeAdmission(t *testing.T) {
	withSim(t, func(t *testing.T, s *gatewaytest.Sim) {
		var admit atomic.Bool
		p := s.Attach(gatewaytest.PublisherConfig{Admit: func(context.Context, routing.GatewayState) (view.Epoch, error) {
			if !admit.Load() {
				return view.Epoch{}, errors.New("the store is unavailable")
			}
			return epoch(1), nil
		}})
		p.Offer(table(epoch(1), 1, "a-1"))
		time.Sleep(10 * time.Second)
		synctest.Wait()
		if s.Gateway("g").Table() != nil || len(p.States()) != 0 {
			t.Fatal("sent a table before it was admitted")
		}
		admit.Store(true)
		time.Sleep(time.Second)
		synctest.Wait()
		if got := revision(s.Gateway("g").Table()); got != "a-1" {
			t.Errorf("routes to %q", got)
		}
	}, "g")
}

func TestSim_DeregistersGateway(t *testing.T) {
	withSim(t, func(t *testing.T, s *gatewaytest.Sim) {
		var left string
		p := s.Attach(gatewaytest.PublisherConfig{OnDeregister: func(_ context.Context, name string) error { left = name; return nil }})
		p.Offer(table(epoch(1), 1, "a-1"))
		synctest.Wait()
		if err := s.Gateway("g").Deregister(t.Context()); err != nil {
			t.Fatal(err)
		}
		if left != "g" || len(p.States()) != 1 || p.States()[0].Name != "h" {
			t.Errorf("deregistered %q, remaining %+v; want g, h", left, p.States())
		}
	}, "g", "h")
}

func TestSim_ReportsRejectedRoute(t *testing.T) {
	withSim(t, func(t *testing.T, s *gatewaytest.Sim) {
		p := s.Attach(gatewaytest.PublisherConfig{})
		p.Offer(table(epoch(1), 1, "a-1"))
		synctest.Wait()
		s.Gateway("g").RejectRoutes("a", "invalid route")
		p.Offer(table(epoch(1), 2, "a-2"))
		synctest.Wait()
		got := state(t, p, "g")
		if got.Serving.Counter != 2 || got.Rejected["a"] != "invalid route" || got.ServingDigest != table(epoch(1), 2, "a-2").Digest.String() {
			t.Errorf("state: %+v", got)
		}
		if got := revision(s.Gateway("g").Table()); got != "a-1" {
			t.Errorf("routes to %q", got)
		}
	}, "g")
}
