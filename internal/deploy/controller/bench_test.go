package controller

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/control/leader/leadertest"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/view"
)

// staticCluster provides host and gateway states that never change.
type staticCluster struct {
	hosts    []fleet.HostState
	gateways []routing.GatewayState
	never    chan struct{}
}

type staticHosts struct{ *staticCluster }

func (s staticHosts) ChangesSince(uint64) fleet.HostChanges {
	return fleet.HostChanges{Hosts: s.hosts, Complete: true}
}

func (s staticHosts) Changed() <-chan struct{} { return s.never }
func (s staticHosts) Prepare(context.Context, view.Epoch, string, string, workload.Template) error {
	return nil
}

func (s staticHosts) Assign(context.Context, view.Epoch, string, workload.Assignment) error {
	return nil
}

func (s staticHosts) Stop(context.Context, view.Epoch, string, workload.Stop) error { return nil }

func (s staticHosts) PermitExit(context.Context, view.Epoch, string, workload.ExitPermission) error {
	return nil
}

type staticGateways struct{ *staticCluster }

func (s staticGateways) Offer(*routing.Table)           {}
func (s staticGateways) States() []routing.GatewayState { return s.gateways }
func (s staticGateways) Changed() <-chan struct{}       { return s.never }

// steadyTerm returns a term with n serving services, each with 20 sagas and 100 events.
func steadyTerm(tb testing.TB, n int) *leaderTerm {
	tb.Helper()
	w := &staticCluster{never: make(chan struct{}), hosts: []fleet.HostState{{Host: fleet.Host{Name: "a", Zone: "z"}, Connected: true, Reported: true}}}
	c := NewForTest(nil, Config{Store: memory.Open(memory.Options{}), Hosts: staticHosts{w}, Gateways: staticGateways{w}, Logger: slog.New(slog.DiscardHandler)})
	t := idleTerm(tb, c)
	var docs []store.Document
	add := func(kind, name string, v any) {
		b, err := json.Marshal(v)
		if err != nil {
			tb.Fatal(err)
		}
		docs = append(docs, store.Document{Key: key(kind, name), Version: uint64(len(docs) + 1), Body: b})
	}
	template := workload.Template{Command: []string{"python3", "-m", "http.server", "$(PORT)"}, Env: map[string]string{"A": "1", "B": "2"}}
	for i := range n {
		name := fmt.Sprintf("s%d", i)
		rev := service.Revision{
			Name: workload.RevisionName(name, 1), Service: name, Number: 1, Digest: template.Digest(c.cfg.Store.Incarnation()),
			State: service.RevisionServing, Template: template, Generation: 1, NextIndex: 1,
			Slots: []service.Slot{{ID: fleet.SlotID(workload.RevisionName(name, 1), 0), Host: "a", Zone: "z"}},
		}
		d := service.Desired{Service: name, Generation: 1, Template: template, Instances: 1}
		cat := service.Catalog{
			Service: name, ObservedGeneration: 1, LastRevision: 1, Latest: rev.Name, HostNames: d.AllHostNames(),
			Traffic: []service.TrafficShare{{Revision: rev.Name, Percent: 100, Group: rev.Name}},
		}
		s := &service.Snapshot{Service: name, Revisions: []service.Doc[service.Revision]{{Value: rev, Version: 1}}}
		add(service.KindDesired.Name, name, d)
		add(service.KindRevision.Name, rev.Name, rev)
		add(service.KindCatalog.Name, name, cat)
		add(service.KindRoutes.Name, name, service.Routes{Service: name, Current: s.Routing().BuildRoute(cat.Traffic, cat.HostNames)})
		for k := range 20 {
			id := saga.Identity{Owner: name, Kind: service.WorkCollect, Subject: rev.Name, UID: fmt.Sprint(k)}
			add(service.KindSaga.Name, id.String(), saga.Record{ID: id.String(), Kind: id.Kind, Owner: name, State: saga.Done})
		}
		for k := range 100 {
			add(alert.KindEvent.Name, fmt.Sprintf("%s.%05d", name, k), alert.Event{Service: name})
		}
		w.hosts[0].Instances = append(w.hosts[0].Instances, &fleet.Instance{ID: name, Slot: rev.Slots[0].ID, Service: name, Revision: rev.Name, Host: "a", State: fleet.InstanceLive})
	}
	for i := range 3 {
		g := fmt.Sprintf("g%d", i)
		v := view.Version{Incarnation: c.cfg.Store.Incarnation(), Epoch: 1, Counter: uint64(len(docs))}
		add(service.KindGateway.Name, g, service.Gateway{Name: g, Serving: v, Persisted: v})
		w.gateways = append(w.gateways, routing.GatewayState{Name: g, Connected: true, Serving: v, Persisted: v})
	}
	t.cache.loadDocuments(docs, uint64(len(docs)))
	return t
}

func BenchmarkPass(b *testing.B) {
	for _, n := range []int{1000, 10000} {
		b.Run(fmt.Sprintf("services=%d", n), func(b *testing.B) {
			t := steadyTerm(b, n)
			b.ReportAllocs()
			for b.Loop() {
				t.reconciler.prune()
				t.reconciler.startWorkers(b.Context(), t.reconciler.allServices())
			}
			if len(t.reconciler.workers) > 0 {
				b.Fatalf("%d services had work", len(t.reconciler.workers))
			}
		})
	}
}

func BenchmarkOffer(b *testing.B) {
	for _, n := range []int{1000, 10000} {
		b.Run(fmt.Sprintf("services=%d", n), func(b *testing.B) {
			t := steadyTerm(b, n)
			name := t.cache.serviceSnapshots()[0].Service
			for b.Loop() {
				t.cache.routesSequence++
				t.cache.staleRoutes.add(name)
				t.feed.sendTable()
			}
		})
	}
}

func TestReconcile_IdlePassScalesLinearly(t *testing.T) {
	few, many := steadyTerm(t, 100), steadyTerm(t, 1000)
	// Allocations stand in for work, because they do not depend on machine speed.
	allocs := func(tm *leaderTerm) float64 {
		return testing.AllocsPerRun(3, func() { tm.reconciler.startWorkers(t.Context(), tm.reconciler.allServices()) })
	}
	small, large := allocs(few), allocs(many)
	if len(many.reconciler.workers) != 0 || len(many.reconciler.problems) != 0 {
		t.Errorf("%d services have work, %d need an operator", len(many.reconciler.workers), len(many.reconciler.problems))
	}
	if large > 12*small {
		t.Errorf("a pass allocates %.0f times for 100 services and %.0f times for 1,000", small, large)
	}
}

// indexOnly is a Controller that does not reconcile.
type indexOnly struct{ *Controller }

func (indexOnly) Lead(*leader.Term) {}

// idleTerm returns a term whose cache follows the store, but whose controller does not run.
func idleTerm(tb testing.TB, c *Controller) *leaderTerm {
	leadertest.Start(tb, c.cfg.Store, indexOnly{c})
	return c.term.Latest()
}
