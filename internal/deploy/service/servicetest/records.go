// Package servicetest has the records and clusters from which tests of the deploy rules begin.
package servicetest

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

func VersionAt(epoch, counter uint64) view.Version {
	return view.Version{Incarnation: "i", Epoch: epoch, Counter: counter}
}

// GatewayAt returns a connected gateway with the given table counters. Zero means no table.
func GatewayAt(name string, serves, persisted uint64) service.KnownGateway {
	g := service.KnownGateway{Gateway: service.Gateway{Name: name}, State: &routing.GatewayState{Name: name, Connected: true}}
	if serves > 0 {
		g.State.Serving = VersionAt(1, serves)
	}
	if persisted > 0 {
		g.State.Persisted = VersionAt(1, persisted)
	}
	return g
}

func RouteTo(revision string) routing.Route {
	return routing.Route{Service: "s", Splits: []routing.Split{{Revision: revision, Percent: 100, Group: revision, Allowed: []string{revision}}}}
}

// SteadySnapshot returns a service whose first revision is serving on host a.
func SteadySnapshot() *service.Snapshot {
	t := workload.Template{Command: []string{"run"}}
	d := service.Desired{Service: "s", Generation: 1, Template: t, Instances: 1}
	s := &service.Snapshot{
		Service: "s", DesiredDigest: t.Digest("k"),
		Desired: service.Doc[service.Desired]{Value: d, Version: 1},
		Catalog: service.Doc[service.Catalog]{Value: service.Catalog{
			Service: "s", ObservedGeneration: 1, LastRevision: 1, Latest: "s-00001", HostNames: d.AllHostNames(),
			Traffic: []service.TrafficShare{{Revision: "s-00001", Percent: 100, Group: "s-00001"}},
		}, Version: 9},
		Revisions: []service.Doc[service.Revision]{{Value: service.Revision{
			Name: "s-00001", Service: "s", Number: 1, Digest: t.Digest("k"), State: service.RevisionServing, Template: t, NextIndex: 1,
			Slots: []service.Slot{{ID: "s-00001.0", Host: "a", Zone: "z1"}},
		}, Version: 9}},
	}
	s.Routes = service.Doc[service.Routes]{Value: service.Routes{Service: "s", Current: s.Routing().AppliedRoute()}, Version: 8}
	return s
}

func HealthyCluster(s *service.Snapshot) *service.ClusterState {
	reports := service.NewReports(nil)
	w := &service.ClusterState{
		Observer: service.ReportsOnly{}, Hosts: map[string]fleet.HostState{"a": {Host: fleet.Host{Name: "a", Zone: "z1"}, Connected: true, Reported: true}, "b": {Host: fleet.Host{Name: "b", Zone: "z2"}, Connected: true, Reported: true}}, Expired: map[string]bool{}, Gateways: []service.KnownGateway{GatewayAt("g1", 8, 8)}, Incarnation: "i", Sequence: 100,
	}
	Fake(w).OnReports = func(string) *service.Reports { return reports }
	Fake(w).OnRetryDue = func(saga.Record) bool { return false }
	Fake(w).OnCannotResumeReason = func(saga.Record) string { return "" }
	Fake(w).OnUnusedDuration = func(string) time.Duration { return time.Hour }
	Fake(w).OnStrayDuration = func(string) time.Duration { return time.Hour }
	Fake(w).OnExitsToRecord = func(_ string, all int) int { return all }
	Fake(w).OnWarmExpired = func(string) bool { return false }
	for _, r := range s.Revisions {
		for _, slot := range r.Value.Slots {
			i := fleet.Instance{ID: "i" + slot.ID, Slot: slot.ID, Service: "s", Revision: r.Value.Name, Host: slot.Host, State: fleet.InstanceLive}
			w.Reports("s").BySlot[slot.ID] = append(w.Reports("s").BySlot[slot.ID], i)
			w.Reports("s").All = append(w.Reports("s").All, i)
		}
	}
	return w
}

// TwoHosts returns a ClusterState with two connected, idle hosts, a and b.
func TwoHosts() *service.ClusterState {
	w := &service.ClusterState{Observer: service.ReportsOnly{}, Hosts: map[string]fleet.HostState{}, Draining: map[string]bool{}}
	for _, name := range []string{"a", "b"} {
		w.Hosts[name] = fleet.HostState{Host: fleet.Host{Name: name, Zone: name}, Connected: true, Reported: true}
	}
	return w
}

// AddSecondRevision adds a revision that is not in the catalog and, optionally, its deploy saga.
func AddSecondRevision(s *service.Snapshot, state service.RevisionState, deploy saga.State) {
	s.Catalog.Value.LastRevision = 2
	t := workload.Template{Command: []string{"two"}}
	s.Revisions = append(s.Revisions, service.Doc[service.Revision]{Value: service.Revision{
		Name: "s-00002", Service: "s", Number: 2, Digest: t.Digest("k"), State: state, Template: t,
		Slots: []service.Slot{{ID: "s-00002.0", Host: "b", Zone: "z2"}},
	}, Version: 12})
	if deploy != "" {
		s.Sagas = append(s.Sagas, service.Doc[saga.Record]{Value: saga.Record{ID: "s.deploy.s-00002.m", Kind: service.WorkDeploy, Owner: "s", Subject: "s-00002", Generation: 2, Attempt: 1, State: deploy}, Version: 12})
	}
}

// DesireSecond sets the desired template to that of the second revision.
func DesireSecond(s *service.Snapshot) {
	s.Desired.Value.Generation, s.Desired.Value.Template = 2, workload.Template{Command: []string{"two"}}
	s.DesiredDigest = s.Desired.Value.Template.Digest("k")
}
