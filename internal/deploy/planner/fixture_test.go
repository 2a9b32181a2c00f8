package planner

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

// gatewayAt returns a connected gateway with the given table counters. Zero means no table.
func gatewayAt(name string, serves, persisted uint64) service.KnownGateway {
	g := service.KnownGateway{Gateway: service.Gateway{Name: name}, State: &routing.GatewayState{Name: name, Connected: true}}
	if serves > 0 {
		g.State.Serving = view.Version{Incarnation: "i", Epoch: 1, Counter: serves}
	}
	if persisted > 0 {
		g.State.Persisted = view.Version{Incarnation: "i", Epoch: 1, Counter: persisted}
	}
	return g
}

func routeTo(revision string) routing.Route {
	return routing.Route{Service: "s", Splits: []routing.Split{{Revision: revision, Percent: 100, Group: revision, Allowed: []string{revision}}}}
}

// steadySnapshot returns a service whose first revision is serving on host a.
func steadySnapshot() *service.Snapshot {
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

// addSecondRevision adds a revision that is not in the catalog and, optionally, its deploy saga.
func addSecondRevision(s *service.Snapshot, state service.RevisionState, deploy saga.State) {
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

// desireSecond sets the desired template to that of the second revision.
func desireSecond(s *service.Snapshot) {
	s.Desired.Value.Generation, s.Desired.Value.Template = 2, workload.Template{Command: []string{"two"}}
	s.DesiredDigest = s.Desired.Value.Template.Digest("k")
}

// observer has the answers of a cluster in which no retry is due, and every other delay has passed.
type observer struct {
	service.ReportsOnly
	reports       *service.Reports
	retryDue      bool
	warmExpired   bool
	cannotResume  string
	unused, stray time.Duration
}

func (o *observer) Reports(string) *service.Reports       { return o.reports }
func (o *observer) RetryDue(saga.Record) bool             { return o.retryDue }
func (o *observer) WarmExpired(string) bool               { return o.warmExpired }
func (o *observer) CannotResumeReason(saga.Record) string { return o.cannotResume }
func (o *observer) UnusedDuration(string) time.Duration   { return o.unused }
func (o *observer) StrayDuration(string) time.Duration    { return o.stray }
func (*observer) ExitsToRecord(_ string, all int) int     { return all }

func answers(cs *service.ClusterState) *observer { return cs.Observer.(*observer) }

// healthyCluster returns hosts a and b, with a live instance in each slot of s, and a gateway that has its routes.
func healthyCluster(s *service.Snapshot) *service.ClusterState {
	reports := service.NewReports(nil)
	for _, r := range s.Revisions {
		for _, slot := range r.Value.Slots {
			i := fleet.Instance{ID: "i" + slot.ID, Slot: slot.ID, Service: "s", Revision: r.Value.Name, Host: slot.Host, State: fleet.InstanceLive}
			reports.All = append(reports.All, i)
			reports.BySlot[slot.ID] = append(reports.BySlot[slot.ID], i)
		}
	}
	hosts := map[string]fleet.HostState{}
	for name, zone := range map[string]string{"a": "z1", "b": "z2"} {
		hosts[name] = fleet.HostState{Name: name, Zone: zone, Connected: true, Reported: true}
	}
	return &service.ClusterState{
		Observer: &observer{reports: reports, unused: time.Hour, stray: time.Hour}, Hosts: hosts, Expired: map[string]bool{},
		Gateways: []service.KnownGateway{gatewayAt("g1", 8, 8)}, Incarnation: "i", Sequence: 100,
	}
}
