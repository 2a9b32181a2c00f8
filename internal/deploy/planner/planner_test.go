package planner

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/service/servicetest"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// setRevisionUID sets the UID of the first revision, its instance and its route.
func setRevisionUID(s *service.Snapshot, w *service.ClusterState, uid string) {
	w.Reports("s").BySlot["s-00001.0"][0].RevisionUID, w.Reports("s").All[0].RevisionUID = uid, uid
	s.Revisions[0].Value.UID = uid
	s.Routes.Value.Current = s.Routing().AppliedRoute()
}

// addUnreferenced adds n unreferenced revisions.
func addUnreferenced(s *service.Snapshot, n int) {
	for i := range n {
		r := service.Revision{Name: fmt.Sprintf("s-%05d", 101+i), Service: "s", Number: int32(101 + i), State: service.RevisionServing, Slots: []service.Slot{{ID: "x", Host: "b"}}}
		s.Revisions = append(s.Revisions, service.Doc[service.Revision]{Value: r, Version: 12})
		s.Catalog.Value.LastRevision = r.Number
	}
}

func TestPlan_ChoosesNextWork(t *testing.T) {
	for name, c := range map[string]struct {
		edit     func(s *service.Snapshot, w *service.ClusterState)
		kind     string
		revision string
		needs    string
	}{
		"nothing": {edit: func(*service.Snapshot, *service.ClusterState) {}},
		"a new service": {edit: func(s *service.Snapshot, w *service.ClusterState) {
			*s = service.Snapshot{Service: "s", Desired: s.Desired, DesiredDigest: s.DesiredDigest}
			w.Reports("s").All = nil
		}, kind: service.WorkDeploy, revision: "s-00001"},
		"recreated service with old instances still running": {edit: func(s *service.Snapshot, w *service.ClusterState) {
			*s = service.Snapshot{Service: "s", Desired: s.Desired, DesiredDigest: s.DesiredDigest}
			w.Reports("s").All = []fleet.Instance{{Service: "s", Revision: "s-00007"}, {Service: "s", Revision: "s-x"}}
		}, kind: service.WorkDeploy, revision: "s-00008"},
		"another template": {edit: func(s *service.Snapshot, _ *service.ClusterState) { servicetest.DesireSecond(s) }, kind: service.WorkDeploy, revision: "s-00002"},
		"forced deploy of the same template": {edit: func(s *service.Snapshot, _ *service.ClusterState) {
			s.Desired.Value.Generation, s.Desired.Value.Force = 2, "x"
		}, kind: service.WorkDeploy, revision: "s-00002"},
		"a deploy in flight": {edit: func(s *service.Snapshot, _ *service.ClusterState) {
			servicetest.DesireSecond(s)
			servicetest.AddSecondRevision(s, service.RevisionPending, saga.Running)
		}, kind: service.WorkDeploy, revision: "s-00002"},
		"unfinished deploy of a serving revision is resumed": {edit: func(s *service.Snapshot, _ *service.ClusterState) {
			servicetest.DesireSecond(s)
			servicetest.AddSecondRevision(s, service.RevisionServing, saga.Running)
		}, kind: service.WorkDeploy, revision: "s-00002"},
		"deploy in backoff": {edit: func(s *service.Snapshot, _ *service.ClusterState) {
			servicetest.DesireSecond(s)
			servicetest.AddSecondRevision(s, service.RevisionFailed, saga.Waiting)
		}},
		"deploy due for retry": {edit: func(s *service.Snapshot, w *service.ClusterState) {
			servicetest.DesireSecond(s)
			servicetest.AddSecondRevision(s, service.RevisionFailed, saga.Waiting)
			servicetest.Fake(w).OnRetryDue = func(saga.Record) bool { return true }
		}, kind: service.WorkDeploy, revision: "s-00002"},
		"deploy in backoff is requested again": {edit: func(s *service.Snapshot, _ *service.ClusterState) {
			servicetest.DesireSecond(s)
			s.Desired.Value.Generation = 3
			servicetest.AddSecondRevision(s, service.RevisionFailed, saga.Waiting)
		}, kind: service.WorkDeploy, revision: "s-00002"},
		"unrelated change does not end backoff": {edit: func(s *service.Snapshot, _ *service.ClusterState) {
			servicetest.DesireSecond(s)
			s.Desired.Value.Generation, s.Desired.Value.RequestedGeneration = 3, 2
			servicetest.AddSecondRevision(s, service.RevisionFailed, saga.Waiting)
		}, kind: WorkAdopt, revision: "s-00002"},
		"obsolete deploy in backoff is canceled": {edit: func(s *service.Snapshot, _ *service.ClusterState) {
			s.Desired.Value.Generation = 3
			servicetest.AddSecondRevision(s, service.RevisionFailed, saga.Waiting)
		}, kind: service.WorkDeploy, revision: "s-00002"},
		"aborted deploy is not retried": {edit: func(s *service.Snapshot, w *service.ClusterState) {
			servicetest.DesireSecond(s)
			s.Desired.Value.AbortedGeneration = 2
			servicetest.AddSecondRevision(s, service.RevisionFailed, saga.Failed)
		}, kind: service.WorkCollect, revision: "s-00002"},
		"failed deploy is requested again": {edit: func(s *service.Snapshot, w *service.ClusterState) {
			servicetest.DesireSecond(s)
			servicetest.AddSecondRevision(s, service.RevisionFailed, saga.Failed)
		}, kind: service.WorkDeploy, revision: "s-00003"},
		"deploy aborted during backoff": {edit: func(s *service.Snapshot, w *service.ClusterState) {
			servicetest.DesireSecond(s)
			s.Desired.Value.Generation, s.Desired.Value.AbortedGeneration = 3, 2
			servicetest.AddSecondRevision(s, service.RevisionFailed, saga.Waiting)
		}, kind: service.WorkDeploy, revision: "s-00002"},
		"paused deploy": {edit: func(s *service.Snapshot, w *service.ClusterState) {
			servicetest.DesireSecond(s)
			s.Desired.Value.Generation, s.Desired.Value.Paused = 3, true
			servicetest.AddSecondRevision(s, service.RevisionPending, saga.Running)
			s.Sagas[0].Value.Steps = []saga.Step{{Name: "queue", State: "done"}, {Name: "ready"}}
		}},
		"paused deploy is finalized once published": {edit: func(s *service.Snapshot, w *service.ClusterState) {
			servicetest.DesireSecond(s)
			s.Desired.Value.Generation, s.Desired.Value.Paused = 3, true
			servicetest.AddSecondRevision(s, service.RevisionPending, saga.Running)
			s.Sagas[0].Value.Steps = []saga.Step{{Name: "routes", State: "done"}, {Name: "finalize"}}
		}, kind: service.WorkDeploy, revision: "s-00002"},
		"rollback reuses the pinned revision": {edit: func(s *service.Snapshot, _ *service.ClusterState) {
			servicetest.AddSecondRevision(s, service.RevisionServing, saga.Done)
			s.Catalog.Value.Latest = "s-00002"
			s.Catalog.Value.Traffic = []service.TrafficShare{{Revision: "s-00002", Percent: 100, Group: "s-00002"}}
			s.Desired.Value.Generation, s.Desired.Value.Traffic = 3, []service.Target{{Revision: "s-00001", Percent: 100}}
		}, kind: service.WorkTraffic},
		"warm revision is not collected": {edit: func(s *service.Snapshot, w *service.ClusterState) {
			servicetest.AddSecondRevision(s, service.RevisionServing, saga.Done)
			s.Catalog.Value.Warm = "s-00002"
			w.Reports("s").BySlot["s-00002.0"] = []fleet.Instance{{Slot: "s-00002.0", Host: "b", State: fleet.InstanceLive}}
		}},
		"serving instance crashed": {edit: func(_ *service.Snapshot, w *service.ClusterState) {
			w.Reports("s").All[0].Restarts, w.Reports("s").BySlot["s-00001.0"][0].Restarts = 1, 1
		}, kind: WorkRecordExits, revision: "s-00001"},
		"exit in an older restart generation or on another host": {edit: func(_ *service.Snapshot, w *service.ClusterState) {
			w.Reports("s").BySlot["s-00001.0"] = append(w.Reports("s").BySlot["s-00001.0"],
				fleet.Instance{Slot: "s-00001.0", Revision: "s-00001", Host: "b", Restarts: 7, State: fleet.InstanceLive})
			w.Reports("s").BySlot["s-00001.0"][0].RestartGeneration = 1
			w.Reports("s").BySlot["s-00001.0"] = append(w.Reports("s").BySlot["s-00001.0"],
				fleet.Instance{Slot: "s-00001.0", Revision: "s-00001", Host: "a", Restarts: 3, State: fleet.InstanceExited})
			w.Reports("s").All = w.Reports("s").BySlot["s-00001.0"][:1:1]
			w.Reports("s").All = append(w.Reports("s").All, w.Reports("s").BySlot["s-00001.0"][2])
		}},
		"warm revision has a missing slot": {edit: func(s *service.Snapshot, w *service.ClusterState) {
			servicetest.AddSecondRevision(s, service.RevisionServing, saga.Done)
			s.Catalog.Value.Warm = "s-00002"
		}, kind: WorkSlots, revision: "s-00002"},
		"warm revision's host is lost": {edit: func(s *service.Snapshot, w *service.ClusterState) {
			servicetest.AddSecondRevision(s, service.RevisionServing, saga.Done)
			s.Catalog.Value.Warm = "s-00002"
			w.Expired["b"], w.Hosts["b"] = true, fleet.HostState{}
		}, kind: WorkSlots, revision: "s-00002"},
		"rollback window expired": {edit: func(s *service.Snapshot, w *service.ClusterState) {
			servicetest.AddSecondRevision(s, service.RevisionServing, saga.Done)
			s.Catalog.Value.Warm = "s-00002"
			servicetest.Fake(w).OnWarmExpired = func(string) bool { return true }
			w.Reports("s").BySlot["s-00002.0"] = []fleet.Instance{{Slot: "s-00002.0", Host: "b", State: fleet.InstanceLive}}
		}, kind: WorkExpireWarm, revision: "s-00002"},
		"deploying A, B, A creates a third revision": {edit: func(s *service.Snapshot, _ *service.ClusterState) {
			s.Desired.Value.Generation = 3
			servicetest.AddSecondRevision(s, service.RevisionServing, saga.Done)
			s.Catalog.Value.Latest = "s-00002"
		}, kind: service.WorkDeploy, revision: "s-00003"},
		"failed undo blocks other work": {edit: func(s *service.Snapshot, _ *service.ClusterState) {
			servicetest.DesireSecond(s)
			servicetest.AddSecondRevision(s, service.RevisionPending, saga.Compensating)
			s.Sagas[0].Value.RetryAt, s.Sagas[0].Value.Effects = time.Unix(1, 0), map[string]string{"undo": "gateways are unreachable"}
			s.Desired.Value.Instances = 5
		}, kind: WorkNeedsOperator, needs: "gateways are unreachable"},
		"interrupted undo does not wait for an earlier retry delay": {edit: func(s *service.Snapshot, _ *service.ClusterState) {
			servicetest.DesireSecond(s)
			servicetest.AddSecondRevision(s, service.RevisionPending, saga.Compensating)
			s.Sagas[0].Value.RetryAt = time.Unix(1, 0)
		}, kind: service.WorkDeploy, revision: "s-00002"},
		"deletion preempts a running deploy": {edit: func(s *service.Snapshot, _ *service.ClusterState) {
			servicetest.AddSecondRevision(s, service.RevisionPending, saga.Running)
			s.Desired.Value.Generation, s.Desired.Value.Deleted = 3, true
		}, kind: service.WorkDelete},
		"other host names": {edit: func(s *service.Snapshot, _ *service.ClusterState) { s.Desired.Value.HostNames = []string{"x.example"} }, kind: service.WorkTraffic},
		"more instances":   {edit: func(s *service.Snapshot, _ *service.ClusterState) { s.Desired.Value.Instances = 3 }, kind: service.WorkScale},
		"lost host":        {edit: func(s *service.Snapshot, w *service.ClusterState) { w.Expired["a"] = true }, kind: service.WorkScale},
		"stopping an exclusive service on a lost host": {edit: func(s *service.Snapshot, w *service.ClusterState) {
			s.Revisions[0].Value.Template.Handover, s.Desired.Value.Template.Handover = workload.HandoverExclusive, workload.HandoverExclusive
			s.Desired.Value.Instances, w.Expired["a"] = 0, true
		}, kind: service.WorkScale, needs: "cannot be stopped"},
		"a restart":                   {edit: func(s *service.Snapshot, _ *service.ClusterState) { s.Desired.Value.RestartGeneration = 1 }, kind: service.WorkRestart},
		"generation needs no changes": {edit: func(s *service.Snapshot, _ *service.ClusterState) { s.Desired.Value.Generation = 2 }, kind: WorkMarkApplied},
		"traffic to an unknown revision": {edit: func(s *service.Snapshot, _ *service.ClusterState) {
			s.Desired.Value.Traffic = []service.Target{{Revision: "s-00007", Percent: 100}}
		}, kind: WorkNeedsOperator, needs: "s-00007"},
		"routes that drifted": {edit: func(s *service.Snapshot, _ *service.ClusterState) {
			s.Routes.Value.Current = servicetest.RouteTo("s-00009")
		}, kind: WorkRepairRoutes},
		"routes that vanished": {edit: func(s *service.Snapshot, _ *service.ClusterState) { s.Routes = service.Doc[service.Routes]{} }, kind: WorkRepairRoutes},
		"only the drifted routes have live instances": {edit: func(s *service.Snapshot, w *service.ClusterState) {
			servicetest.AddSecondRevision(s, service.RevisionServing, saga.Done)
			w.Reports("s").BySlot["s-00002.0"] = []fleet.Instance{{Slot: "s-00002.0", Host: "b", State: fleet.InstanceLive}}
			w.Reports("s").BySlot["s-00001.0"] = []fleet.Instance{{Slot: "s-00001.0", Host: "a", State: fleet.InstanceStarting}}
			s.Routes.Value.Current = servicetest.RouteTo("s-00002")
		}, kind: WorkNeedsOperator, needs: "were left unchanged"},
		"drifted routes before the catalog's host reports": {edit: func(s *service.Snapshot, w *service.ClusterState) {
			servicetest.AddSecondRevision(s, service.RevisionServing, saga.Done)
			w.Reports("s").BySlot["s-00002.0"] = []fleet.Instance{{Slot: "s-00002.0", Host: "b", State: fleet.InstanceLive}}
			delete(w.Reports("s").BySlot, "s-00001.0")
			delete(w.Hosts, "a")
			s.Routes.Value.Current = servicetest.RouteTo("s-00002")
		}},
		"drifted routes before any host reports": {edit: func(s *service.Snapshot, w *service.ClusterState) {
			servicetest.AddSecondRevision(s, service.RevisionServing, saga.Done)
			clear(w.Reports("s").BySlot)
			clear(w.Hosts)
			s.Routes.Value.Current = servicetest.RouteTo("s-00002")
			s.Catalog.Value.NeedsOperator = "existing alert" // must be preserved
		}, needs: "existing alert"},
		"drifted routes with all hosts lost": {edit: func(s *service.Snapshot, w *service.ClusterState) {
			servicetest.AddSecondRevision(s, service.RevisionServing, saga.Done)
			clear(w.Reports("s").BySlot)
			clear(w.Hosts)
			w.Expired = map[string]bool{"a": true, "b": true}
			s.Routes.Value.Current = servicetest.RouteTo("s-00002")
		}, kind: WorkRepairRoutes},
		"operator alert is cleared": {edit: func(s *service.Snapshot, w *service.ClusterState) { s.Catalog.Value.NeedsOperator = "x" }, kind: WorkNeedsOperator},
		"operator alert is recorded once": {edit: func(s *service.Snapshot, w *service.ClusterState) {
			s.Desired.Value.Traffic = []service.Target{{Revision: "s-00007", Percent: 100}}
			s.Catalog.Value.NeedsOperator = "cannot send traffic to revision s-00007: it does not exist"
		}, needs: "s-00007"},
		"missing slot": {edit: func(s *service.Snapshot, w *service.ClusterState) { delete(w.Reports("s").BySlot, "s-00001.0") }, kind: WorkSlots, revision: "s-00001"},
		"a slot of a host that has not reported": {edit: func(s *service.Snapshot, w *service.ClusterState) {
			delete(w.Reports("s").BySlot, "s-00001.0")
			w.Hosts["a"] = fleet.HostState{Host: fleet.Host{Name: "a"}, Connected: true}
		}},
		"unreferenced revision": {edit: func(s *service.Snapshot, _ *service.ClusterState) {
			servicetest.AddSecondRevision(s, service.RevisionServing, saga.Done)
		}, kind: service.WorkCollect, revision: "s-00002"},
		"large collection backlog precedes a deploy": {edit: func(s *service.Snapshot, _ *service.ClusterState) {
			servicetest.DesireSecond(s)
			addUnreferenced(s, 11)
		}, kind: service.WorkCollect, revision: "s-00101"},
		"small collection backlog follows a deploy": {edit: func(s *service.Snapshot, _ *service.ClusterState) {
			servicetest.DesireSecond(s)
			addUnreferenced(s, 10)
		}, kind: service.WorkDeploy, revision: "s-00111"},
		"traffic change precedes collection": {edit: func(s *service.Snapshot, _ *service.ClusterState) {
			servicetest.AddSecondRevision(s, service.RevisionServing, saga.Done)
			addUnreferenced(s, 20)
			s.Desired.Value.Generation, s.Desired.Value.Traffic = 2, []service.Target{{Revision: "s-00002", Percent: 100}}
		}, kind: service.WorkTraffic},
		"unreferenced revision in its grace period": {edit: func(s *service.Snapshot, w *service.ClusterState) {
			servicetest.AddSecondRevision(s, service.RevisionServing, saga.Done)
			servicetest.Fake(w).OnUnusedDuration = func(string) time.Duration { return 9 * time.Second }
		}},
		"old revision still routable": {edit: func(s *service.Snapshot, w *service.ClusterState) {
			servicetest.AddSecondRevision(s, service.RevisionServing, saga.Done)
			s.Routes.Value.Earlier = []service.PublishedRoute{{Sequence: 5, Route: servicetest.RouteTo("s-00002")}}
			w.Gateways = []service.KnownGateway{servicetest.GatewayAt("g1", 8, 8), servicetest.GatewayAt("g2", 8, 7)}
		}},
		"old revision no longer routable": {edit: func(s *service.Snapshot, w *service.ClusterState) {
			servicetest.AddSecondRevision(s, service.RevisionServing, saga.Done)
			s.Routes.Value.Earlier = []service.PublishedRoute{{Sequence: 5, Route: servicetest.RouteTo("s-00002")}}
			w.Gateways = []service.KnownGateway{servicetest.GatewayAt("g1", 8, 8), servicetest.GatewayAt("g2", 9, 8)}
		}, kind: service.WorkCollect, revision: "s-00002"},
		"a superseded attempt": {edit: func(s *service.Snapshot, _ *service.ClusterState) {
			servicetest.AddSecondRevision(s, service.RevisionFailed, saga.Superseded)
		}, kind: service.WorkCollect, revision: "s-00002"},
		"desired revision is not collected": {edit: func(s *service.Snapshot, _ *service.ClusterState) {
			servicetest.DesireSecond(s)
			servicetest.AddSecondRevision(s, service.RevisionFailed, saga.Waiting)
		}},
		"unassigned instance": {edit: func(s *service.Snapshot, w *service.ClusterState) {
			w.Reports("s").All = append(w.Reports("s").All, fleet.Instance{Slot: "s-00001.7", Revision: "s-00001", Host: "b", State: fleet.InstanceLive})
		}, kind: WorkStopStrays},
		"instance with an old revision UID": {edit: func(s *service.Snapshot, w *service.ClusterState) {
			setRevisionUID(s, w, "new")
			w.Reports("s").All = append(w.Reports("s").All, fleet.Instance{Slot: "s-00001.0", Revision: "s-00001", RevisionUID: "old", Host: "a", State: fleet.InstanceLive})
		}, kind: WorkStopStrays},
		"routable instance with an old revision UID": {edit: func(s *service.Snapshot, w *service.ClusterState) {
			setRevisionUID(s, w, "new")
			w.Reports("s").All = append(w.Reports("s").All, fleet.Instance{Slot: "s-00001.0", Revision: "s-00001", RevisionUID: "old", Host: "a", State: fleet.InstanceLive})
			old := servicetest.RouteTo("s-00001")
			old.Splits[0].RevisionUIDs = []string{"old"}
			s.Routes.Value.Earlier = []service.PublishedRoute{{Sequence: 5, Route: old}}
			w.Gateways = []service.KnownGateway{servicetest.GatewayAt("g1", 8, 7)}
		}},
		"a process with the revision's UID": {edit: func(s *service.Snapshot, w *service.ClusterState) { setRevisionUID(s, w, "new") }},
		"slot runs only an old revision UID": {edit: func(s *service.Snapshot, w *service.ClusterState) {
			setRevisionUID(s, w, "new")
			w.Reports("s").BySlot["s-00001.0"][0].RevisionUID = "old"
		}, kind: WorkSlots, revision: "s-00001"},
		"routes without a revision UID": {edit: func(s *service.Snapshot, w *service.ClusterState) {
			old := s.Routes.Value.Current
			setRevisionUID(s, w, "new")
			s.Routes.Value.Current = old
		}, kind: WorkRepairRoutes},
		"unknown revision that a gateway may route to": {edit: func(s *service.Snapshot, w *service.ClusterState) {
			w.Reports("s").All = append(w.Reports("s").All, fleet.Instance{Slot: "s-00009.0", Revision: "s-00009", Host: "b", State: fleet.InstanceLive})
			w.Gateways = []service.KnownGateway{servicetest.GatewayAt("g1", 200, 200)}
		}},
		"unused host name claim": {edit: func(s *service.Snapshot, _ *service.ClusterState) {
			s.Claims = []service.Doc[string]{{Value: "x.example", Version: 3}}
		}, kind: WorkReleaseHostNames},
		"an unreadable saga": {edit: func(s *service.Snapshot, _ *service.ClusterState) {
			s.Corrupt = []service.CorruptRecord{{Kind: service.KindSaga.Name, Name: "s.deploy.x.y", Problem: "bad"}}
			servicetest.DesireSecond(s)
		}, kind: WorkNeedsOperator, needs: "s.deploy.x.y"},
		"saga from a newer version": {edit: func(s *service.Snapshot, w *service.ClusterState) {
			servicetest.DesireSecond(s)
			servicetest.AddSecondRevision(s, service.RevisionPending, saga.Running)
			servicetest.Fake(w).OnCannotResumeReason = func(saga.Record) string { return "version 9" }
		}, kind: WorkNeedsOperator, needs: "version 9"},
		"too many retired revisions": {edit: func(s *service.Snapshot, _ *service.ClusterState) {
			addUnreferenced(s, service.MaxRetiredRevisions+historySlack+1)
			for i := range s.Revisions[1:] {
				r := &s.Revisions[i+1].Value
				r.State, r.Slots = service.RevisionRetired, nil
			}
		}, kind: WorkTrimHistory},
		"route deletion persisted by all gateways": {edit: func(s *service.Snapshot, _ *service.ClusterState) {
			*s = service.Snapshot{Service: "s", Routes: service.Doc[service.Routes]{Value: service.Routes{Current: routing.Route{Service: "s", Deleted: true}}, Version: 8}}
		}, kind: WorkDropRoutes},
		"route deletion not persisted by one gateway": {edit: func(s *service.Snapshot, w *service.ClusterState) {
			*s = service.Snapshot{Service: "s", Routes: service.Doc[service.Routes]{Value: service.Routes{Current: routing.Route{Service: "s", Deleted: true}}, Version: 8}}
			w.Gateways = append(w.Gateways, servicetest.GatewayAt("g2", 8, 7))
			w.Reports("s").All = nil
		}},
	} {
		t.Run(name, func(t *testing.T) {
			s := servicetest.SteadySnapshot()
			w := servicetest.HealthyCluster(s)
			c.edit(s, w)
			got := Plan(s, w)
			if got.Kind != c.kind || c.revision != "" && got.Revision != c.revision || !strings.Contains(got.NeedsOperator, c.needs) || c.needs == "" && got.NeedsOperator != "" {
				t.Errorf("Plan: %q %s (%s), needs %q; want %q %s, needs %q", got.Kind, got.Revision, got.Reason, got.NeedsOperator, c.kind, c.revision, c.needs)
			}
			if got.Kind != WorkNone && got.Reason == "" {
				t.Error("the work has no reason")
			}
		})
	}
}

// A host acknowledges a stop before the process has exited, and the slot is then removed.
func TestPlan_DeployWithASurgeLimitWaitsForStoppedProcessesToExit(t *testing.T) {
	for _, tc := range []struct {
		state    fleet.InstanceState
		host     string
		since    time.Duration
		proceeds bool
	}{
		{fleet.InstanceDraining, "a", time.Second, false},
		{fleet.InstanceLive, "a", 0, false}, // the host's report is late
		{fleet.InstanceExited, "a", time.Second, true},
		{fleet.InstanceDraining, "disconnected", time.Second, true},
		{fleet.InstanceDraining, "a", time.Hour, true}, // it cannot be killed
	} {
		s := servicetest.SteadySnapshot()
		servicetest.DesireSecond(s)
		s.Desired.Value.Strategy.MaxSurge = "1"
		cs := servicetest.HealthyCluster(s)
		servicetest.Fake(cs).OnStrayDuration = func(string) time.Duration { return tc.since }
		reports := cs.Reports("s")
		reports.All = append(reports.All, fleet.Instance{ID: "x", Slot: "s-00001.9", Service: "s", Revision: "s-00001", Host: tc.host, State: tc.state})
		if proceeds := Plan(s, cs).Kind == service.WorkDeploy; proceeds != tc.proceeds {
			t.Errorf("%+v: proceeds = %t", tc, proceeds)
		}
	}
}
