package service_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/service/servicetest"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

func TestCheckAcks_ClassifiesGateways(t *testing.T) {
	behind := servicetest.GatewayAt("b", 3, 3)
	behind.SinceLastSeen = fleet.UnreachableAfter
	unseen := service.KnownGateway{Gateway: service.Gateway{Name: "u", Serving: servicetest.VersionAt(1, 9), Persisted: servicetest.VersionAt(1, 9)}, SinceLastSeen: time.Second}
	foreign := servicetest.GatewayAt("f", 9, 9)
	foreign.State.Serving.Incarnation = "another"
	rejecting := servicetest.GatewayAt("r", 9, 9)
	rejecting.State.Rejected = map[string]string{"s": "bad"}
	rehearsing := servicetest.GatewayAt("h", 9, 9)
	rehearsing.State.Rehearsing = []string{"s"}
	for name, c := range map[string]struct {
		gateways []service.KnownGateway
		done     bool
		text     string
	}{
		"none":                {nil, false, "no gateways are registered"},
		"all":                 {[]service.KnownGateway{servicetest.GatewayAt("a", 5, 1), servicetest.GatewayAt("b", 9, 1)}, true, "acknowledged by 2 of 2"},
		"one pending":         {[]service.KnownGateway{servicetest.GatewayAt("a", 5, 5), servicetest.GatewayAt("b", 4, 4)}, false, "waiting for b"},
		"one unreachable":     {[]service.KnownGateway{servicetest.GatewayAt("a", 5, 5), behind}, true, "unreachable: b"},
		"all unreachable":     {[]service.KnownGateway{behind}, false, "unreachable: b"},
		"one not yet seen":    {[]service.KnownGateway{servicetest.GatewayAt("a", 5, 5), unseen}, false, "waiting for u"},
		"another incarnation": {[]service.KnownGateway{servicetest.GatewayAt("a", 5, 5), foreign}, false, "waiting for f"},
		"rehearsing":          {[]service.KnownGateway{servicetest.GatewayAt("a", 5, 5), rehearsing}, false, "waiting for h"},
		"rejected":            {[]service.KnownGateway{rejecting}, true, "acknowledged by 1"},
	} {
		got := service.CheckAcks(c.gateways, servicetest.VersionAt(1, 5), "s")
		if got.Done != c.done || !strings.Contains(got.Text(), c.text) || (name == "rejected") != (got.Rejected["r"] == "bad") {
			t.Errorf("%s: %+v, %s", name, got, got.Text())
		}
	}
	if service.CheckAcks([]service.KnownGateway{servicetest.GatewayAt("a", 5, 5)}, servicetest.VersionAt(2, 5), "s").Done {
		t.Error("a table from an earlier epoch counted as an acknowledgement")
	}
	if !service.CheckAcks([]service.KnownGateway{servicetest.GatewayAt("a", 5, 5)}, servicetest.VersionAt(0, 50), "s").Done {
		t.Error("a table from a later epoch did not count as an acknowledgement")
	}
}

func TestReachability_CoversAllGatewayTables(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		// Publish a series of plans while gateways apply and persist them at random.
		type truth struct{ serves, persisted int } // 1-based indexes into plans; 0 means none
		var plans []routing.Route
		var since []uint64
		gateways := make([]truth, rapid.IntRange(1, 3).Draw(t, "gateways"))
		s := &service.Snapshot{Service: "s"}
		sequence := uint64(0)
		world := func() *service.ClusterState {
			w := &service.ClusterState{Observer: service.ReportsOnly{}, Incarnation: "i", Sequence: sequence + 2}
			for k, g := range gateways {
				m := servicetest.GatewayAt(fmt.Sprintf("g%d", k), 0, 0)
				if g.serves > 0 {
					m.State.Serving = servicetest.VersionAt(1, since[g.serves-1]+uint64(rapid.IntRange(0, 1).Draw(t, "later")))
				}
				if g.persisted > 0 {
					m.State.Persisted = servicetest.VersionAt(1, since[g.persisted-1])
				}
				w.Gateways = append(w.Gateways, m)
			}
			return w
		}
		for range rapid.IntRange(1, 20).Draw(t, "steps") {
			if rapid.Bool().Draw(t, "publish") || len(plans) == 0 {
				sequence += 3
				plan := servicetest.RouteTo(fmt.Sprintf("s-%05d", rapid.IntRange(1, 4).Draw(t, "revision")))
				s.Routes = service.Doc[service.Routes]{Value: s.Routing().NextRoutesRecord(plan, "", "", world()), Version: sequence}
				plans, since = append(plans, plan), append(since, sequence)
				continue
			}
			g := &gateways[rapid.IntRange(0, len(gateways)-1).Draw(t, "gateway")]
			g.serves = rapid.IntRange(max(g.serves, 1), len(plans)).Draw(t, "serves")
			if rapid.Bool().Draw(t, "kept") {
				g.persisted = rapid.IntRange(max(g.persisted, 1), g.serves).Draw(t, "keeps")
			}
		}
		reach := s.Routing().Reachability(world())
		must := []routing.Route{s.Routes.Value.Current}
		for _, g := range gateways {
			for _, i := range []int{g.serves, g.persisted} {
				if i > 0 {
					must = append(must, plans[i-1])
				}
			}
		}
		for _, p := range must {
			if _, reached := reach.MayRouteToRevision(p.Splits[0].Revision); !reached {
				t.Fatalf("%s is routable but reported unreachable: %+v", p.Splits[0].Revision, gateways)
			}
		}
		// Older plans are dropped once every gateway has the newest.
		for k := range gateways {
			gateways[k] = truth{serves: len(plans), persisted: len(plans)}
		}
		next := s.Routing().NextRoutesRecord(s.Routes.Value.Current, "", "", world())
		if len(next.Earlier) != 1 {
			t.Fatalf("%d earlier plans retained, want 1", len(next.Earlier))
		}
	})
}

func TestReachability_UnknownTableReachesEverything(t *testing.T) {
	s := servicetest.SteadySnapshot()
	for name, g := range map[string]service.KnownGateway{
		"another incarnation":        {Gateway: service.Gateway{Name: "g", Serving: view.Version{Incarnation: "other", Epoch: 1, Counter: 1}}},
		"counter ahead of the store": {Gateway: service.Gateway{Name: "g", Persisted: servicetest.VersionAt(1, 101), Serving: servicetest.VersionAt(1, 8)}},
	} {
		if _, reached := s.Routing().Reachability(&service.ClusterState{Observer: service.ReportsOnly{}, Incarnation: "i", Sequence: 100, Gateways: []service.KnownGateway{g}}).MayRouteToRevision("s-00077"); !reached {
			t.Errorf("%s: the revision is reported unreachable", name)
		}
	}
}

func TestDesiredShares_ResolvesLatest(t *testing.T) {
	s := servicetest.SteadySnapshot()
	servicetest.AddSecondRevision(s, service.RevisionServing, saga.Done)
	for name, c := range map[string]struct {
		traffic []service.Target
		want    string
		fails   bool
	}{
		"all to the latest":  {nil, "[{s-00002 100  s-00002}]", false},
		"pinned, with a tag": {[]service.Target{{Revision: "s-00001", Percent: 100}, {Tag: "new"}}, "[{s-00001 100  s-00001} {s-00002 0 new s-00002}]", false},
		"duplicate revision": {[]service.Target{{Revision: "s-00002", Percent: 30}, {Percent: 70, Tag: "x"}}, "[{s-00002 100 x s-00002}]", false},
		"unknown revision":   {[]service.Target{{Revision: "s-00005", Percent: 100}}, "[]", true},
		"a split":            {[]service.Target{{Revision: "s-00001", Percent: 90}, {Percent: 10}}, "[{s-00001 90  s-00001} {s-00002 10  s-00002}]", false},
	} {
		s.Desired.Value.Traffic = c.traffic
		parts, err := s.Routing().DesiredShares("s-00002")
		if fmt.Sprint(parts) != c.want || (err != nil) != c.fails {
			t.Errorf("%s: %v, %v", name, parts, err)
		}
		if err == nil {
			if err := s.Routing().BuildRoute(parts, s.Desired.Value.AllHostNames()).Validate(); err != nil {
				t.Errorf("%s: invalid route: %v", name, err)
			}
		}
	}
}

func TestExcess_SelectsOldestRecords(t *testing.T) {
	s := servicetest.SteadySnapshot()
	for i := range 30 {
		s.Revisions = append(s.Revisions, service.Doc[service.Revision]{Value: service.Revision{Name: workload.RevisionName("s", int32(i+2)), Number: int32(i + 2), State: service.RevisionRetired}, Version: 1})
		s.Sagas = append(s.Sagas, service.Doc[saga.Record]{Value: saga.Record{ID: fmt.Sprintf("s.collect.x.%02d", i), Kind: service.WorkCollect, State: saga.Done, Ended: time.Unix(int64(100-i), 0)}})
	}
	s.Sagas = append(s.Sagas, service.Doc[saga.Record]{Value: saga.Record{ID: "s.deploy.s-00001.m", Kind: service.WorkDeploy, State: saga.Done, Ended: time.Unix(1, 0)}})
	e := s.ExcessHistory()
	if len(e.Revisions) != 10 || e.Revisions[0].Value.Number != 2 || len(e.Sagas) != 10 || e.Sagas[0].Value.ID != "s.collect.x.29" {
		t.Errorf("%d revisions, %d sagas: %+v", len(e.Revisions), len(e.Sagas), e.Sagas)
	}
}

func TestProcessToKeep_DoesNotUndoACompletedRestart(t *testing.T) {
	old := fleet.Instance{ID: "old", State: fleet.InstanceLive}
	for _, c := range []struct {
		completed int32
		next      fleet.InstanceState
		ready     bool
		want      string
	}{
		{1, fleet.InstanceLive, false, "next"},
		{1, fleet.InstanceStarting, false, "next"},
		{1, fleet.InstanceExited, false, "old"},
		{0, fleet.InstanceLive, false, "old"},
		{0, fleet.InstanceLive, true, "next"},
	} {
		next := fleet.Instance{ID: "next", State: c.next, RestartGeneration: 1}
		if got := (service.Revision{RestartGeneration: c.completed}).ProcessToKeep(old, next, c.ready).ID; got != c.want {
			t.Errorf("%+v: kept %s", c, got)
		}
	}
}
