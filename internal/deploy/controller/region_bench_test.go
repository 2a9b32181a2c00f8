package controller

import (
	"encoding/json"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/planner"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

// changingHosts implements Hosts for states that a test replaces. It is not safe for concurrent use.
type changingHosts struct {
	staticHosts
	states  []fleet.HostState
	changes []int // indexes into states; version n includes the first n-1
	read    int   // number of states returned
}

func (h *changingHosts) ChangesSince(version uint64) fleet.HostChanges {
	out := fleet.HostChanges{Version: uint64(len(h.changes) + 1), Complete: version == 0}
	if out.Complete {
		out.Hosts = slices.Clone(h.states)
	} else {
		for _, i := range h.changes[version-1:] {
			out.Hosts = append(out.Hosts, h.states[i])
		}
	}
	h.read += len(out.Hosts)
	return out
}

// report replaces the instances of the host with index i by the result of edit, which receives a copy.
func (h *changingHosts) report(i int, edit func([]*fleet.Instance) []*fleet.Instance) {
	h.states[i].Instances = edit(slices.Clone(h.states[i].Instances))
	h.changes = append(h.changes, i)
}

// touch reports one instance again. n selects it.
func (h *changingHosts) touch(n int) {
	h.report(n%len(h.states), func(list []*fleet.Instance) []*fleet.Instance {
		i := n / len(h.states) % len(list)
		list[i] = reportedAgain(*list[i])
		return list
	})
}

func reportedAgain(i fleet.Instance) *fleet.Instance {
	i.Pid++
	return &i
}

// regionTerm returns an idle term whose services s0, s1, ... have the given numbers of instances, and
// whose hosts have 50 each.
func regionTerm(tb testing.TB, sizes ...int) (*leaderTerm, *changingHosts) {
	tb.Helper()
	total := 0
	for _, n := range sizes {
		total += n
	}
	hosts := &changingHosts{states: make([]fleet.HostState, max(total/50, 1))}
	c := NewForTest(nil, Config{Store: memory.Open(memory.Options{}), Hosts: hosts, Gateways: staticGateways{&staticCluster{}}})
	t := idleTerm(tb, c)
	var docs []store.Document
	add := func(kind, name string, v any) {
		b, err := json.Marshal(v)
		if err != nil {
			tb.Fatal(err)
		}
		docs = append(docs, store.Document{Key: key(kind, name), Version: uint64(len(docs) + 1), Body: b})
	}
	for i := range hosts.states {
		h := fleet.Host{Name: fmt.Sprintf("host-%04d", i), Zone: fmt.Sprint("z", i%3)}
		hosts.states[i] = fleet.HostState{Host: h, Connected: true, Reported: true}
		add(service.KindHost.Name, h.Name, h)
	}
	template, placed := workload.Template{Command: []string{"serve"}, Resources: workload.Resources{MemoryBytes: 64 << 20}}, 0
	for i, n := range sizes {
		name := fmt.Sprint("s", i)
		rev := service.Revision{
			Name: workload.RevisionName(name, 1), Service: name, Number: 1, UID: fmt.Sprintf("%026d", i), Generation: 1,
			Digest: template.Digest(c.cfg.Store.Incarnation()), State: service.RevisionServing, Template: template, NextIndex: n,
		}
		for k := range n {
			h := &hosts.states[placed%len(hosts.states)]
			placed++
			rev.Slots = append(rev.Slots, service.Slot{ID: fleet.SlotID(rev.Name, k), Host: h.Name, Zone: h.Zone})
			h.Instances = append(h.Instances, &fleet.Instance{
				ID: fmt.Sprintf("%026d", placed), Slot: rev.Slots[k].ID, Service: name, Revision: rev.Name, RevisionUID: rev.UID,
				Host: h.Name, Address: "10.0.0.1:80", State: fleet.InstanceLive,
			})
		}
		d := service.Desired{Service: name, Generation: 1, Template: template, Instances: n}
		catalog := service.Catalog{
			Service: name, ObservedGeneration: 1, LastRevision: 1, Latest: rev.Name, HostNames: d.AllHostNames(), Instances: n,
			Traffic: []service.TrafficShare{{Revision: rev.Name, Percent: 100, Group: rev.Name}},
		}
		s := &service.Snapshot{Service: name, Revisions: []service.Doc[service.Revision]{{Value: rev, Version: 1}}}
		add(service.KindDesired.Name, name, d)
		add(service.KindRevision.Name, rev.Name, rev)
		add(service.KindCatalog.Name, name, catalog)
		add(service.KindRoutes.Name, name, service.Routes{Service: name, Current: s.Routing().BuildRoute(catalog.Traffic, catalog.HostNames)})
	}
	t.cache.loadDocuments(docs, uint64(len(docs)))
	t.cluster.tracker.index.polledAt = time.Time{} // the term began before the hosts had instances
	t.cluster.clusterState()
	return t, hosts
}

// BenchmarkRegion measures the controller's recurring work for 450 services and about 60,000 instances.
func BenchmarkRegion(b *testing.B) {
	sizes := make([]int, 450)
	for i := range sizes {
		sizes[i] = min(3000, 11_500/(i+1))
	}
	t, hosts := regionTerm(b, sizes...)
	changes := 0
	churn := func(n int) {
		for range n {
			changes++
			hosts.touch(changes * 7919)
		}
	}
	run := func(name string, f func()) {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			f()
			start := processCPU(b)
			for b.Loop() {
				f()
			}
			b.ReportMetric(float64((processCPU(b)-start).Microseconds())/float64(b.N), "cpu-us/op")
		})
	}
	pass := func() { t.reconciler.startWorkers(b.Context(), t.reconciler.allServices()) }
	run("pass after 84 restarts", func() { churn(84); pass() })
	run("pass with no service resting", func() { churn(84); clear(t.reconciler.resting.rests); pass() })
	run("plan small service", func() { churn(1); planner.Plan(t.cache.snapshot("s449"), t.cluster.clusterState()) })
	run("spread warning", func() {
		placement.SpreadWarnings(t.cache.snapshot("s449").Revisions[0].Value, t.cluster.clusterState())
	})
	run("place 3000", func() {
		if _, err := placement.Grow((service.Revision{Name: "new-00001"}), 3000, t.cluster.clusterState()); err != nil {
			b.Fatal(err)
		}
	})
	run("poll hosts", func() { t.cluster.tracker.index.polledAt = time.Time{}; t.cluster.clusterState() })
	if len(t.reconciler.workers) > 0 {
		b.Fatalf("%d services had work", len(t.reconciler.workers))
	}
}
