package service

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

func versionAt(epoch, counter uint64) view.Version {
	return view.Version{Incarnation: "i", Epoch: epoch, Counter: counter}
}

// gatewayAt returns a connected gateway with the given table counters. Zero means no table.
func gatewayAt(name string, serves, persisted uint64) KnownGateway {
	g := KnownGateway{Gateway: Gateway{Name: name}, State: &routing.GatewayState{Name: name, Connected: true}}
	if serves > 0 {
		g.State.Serving = versionAt(1, serves)
	}
	if persisted > 0 {
		g.State.Persisted = versionAt(1, persisted)
	}
	return g
}

func routeTo(revision string) routing.Route {
	return routing.Route{Service: "s", Splits: []routing.Split{{Revision: revision, Percent: 100, Group: revision, Allowed: []string{revision}}}}
}

// steadySnapshot returns a service whose first revision is serving on host a.
func steadySnapshot() *Snapshot {
	t := workload.Template{Command: []string{"run"}}
	d := Desired{Service: "s", Generation: 1, Template: t, Instances: 1}
	s := &Snapshot{
		Service: "s", DesiredDigest: t.Digest("k"),
		Desired: Doc[Desired]{Value: d, Version: 1},
		Catalog: Doc[Catalog]{Value: Catalog{
			Service: "s", ObservedGeneration: 1, LastRevision: 1, Latest: "s-00001", HostNames: d.AllHostNames(),
			Traffic: []TrafficShare{{Revision: "s-00001", Percent: 100, Group: "s-00001"}},
		}, Version: 9},
		Revisions: []Doc[Revision]{{Value: Revision{
			Name: "s-00001", Service: "s", Number: 1, Digest: t.Digest("k"), State: RevisionServing, Template: t, NextIndex: 1,
			Slots: []Slot{{ID: "s-00001.0", Host: "a", Zone: "z1"}},
		}, Version: 9}},
	}
	s.Routes = Doc[Routes]{Value: Routes{Service: "s", Current: s.Routing().AppliedRoute()}, Version: 8}
	return s
}

func healthyCluster(s *Snapshot) *ClusterState {
	reports := NewReports(nil)
	w := &ClusterState{
		Observer: ReportsOnly{}, Hosts: map[string]fleet.HostState{"a": {Host: fleet.Host{Name: "a", Zone: "z1"}, Connected: true, Reported: true}, "b": {Host: fleet.Host{Name: "b", Zone: "z2"}, Connected: true, Reported: true}}, Expired: map[string]bool{}, Gateways: []KnownGateway{gatewayAt("g1", 8, 8)}, Incarnation: "i", Sequence: 100,
	}
	fake(w).reports = func(string) *Reports { return reports }
	fake(w).retryDue = func(saga.Record) bool { return false }
	fake(w).cannotResumeReason = func(saga.Record) string { return "" }
	fake(w).unusedDuration = func(string) time.Duration { return time.Hour }
	fake(w).strayDuration = func(string) time.Duration { return time.Hour }
	fake(w).exitsToRecord = func(_ string, all int) int { return all }
	fake(w).warmExpired = func(string) bool { return false }
	for _, r := range s.Revisions {
		for _, slot := range r.Value.Slots {
			i := fleet.Instance{ID: "i" + slot.ID, Slot: slot.ID, Service: "s", Revision: r.Value.Name, Host: slot.Host, State: fleet.InstanceLive}
			w.Reports("s").BySlot[slot.ID] = append(w.Reports("s").BySlot[slot.ID], i)
			w.Reports("s").All = append(w.Reports("s").All, i)
		}
	}
	return w
}

// addSecondRevision adds a revision that is not in the catalog and, optionally, its deploy saga.
func addSecondRevision(s *Snapshot, state RevisionState, deploy saga.State) {
	s.Catalog.Value.LastRevision = 2
	t := workload.Template{Command: []string{"two"}}
	s.Revisions = append(s.Revisions, Doc[Revision]{Value: Revision{
		Name: "s-00002", Service: "s", Number: 2, Digest: t.Digest("k"), State: state, Template: t,
		Slots: []Slot{{ID: "s-00002.0", Host: "b", Zone: "z2"}},
	}, Version: 12})
	if deploy != "" {
		s.Sagas = append(s.Sagas, Doc[saga.Record]{Value: saga.Record{ID: "s.deploy.s-00002.m", Kind: WorkDeploy, Owner: "s", Subject: "s-00002", Generation: 2, Attempt: 1, State: deploy}, Version: 12})
	}
}

// desireSecond sets the desired template to that of the second revision.
func desireSecond(s *Snapshot) {
	s.Desired.Value.Generation, s.Desired.Value.Template = 2, workload.Template{Command: []string{"two"}}
	s.DesiredDigest = s.Desired.Value.Template.Digest("k")
}

func TestCheckAcks_ClassifiesGateways(t *testing.T) {
	behind := gatewayAt("b", 3, 3)
	behind.SinceLastSeen = fleet.UnreachableAfter
	unseen := KnownGateway{Gateway: Gateway{Name: "u", Serving: versionAt(1, 9), Persisted: versionAt(1, 9)}, SinceLastSeen: time.Second}
	foreign := gatewayAt("f", 9, 9)
	foreign.State.Serving.Incarnation = "another"
	rejecting := gatewayAt("r", 9, 9)
	rejecting.State.Rejected = map[string]string{"s": "bad"}
	rehearsing := gatewayAt("h", 9, 9)
	rehearsing.State.Rehearsing = []string{"s"}
	for name, c := range map[string]struct {
		gateways []KnownGateway
		done     bool
		text     string
	}{
		"none":                {nil, false, "no gateways are registered"},
		"all":                 {[]KnownGateway{gatewayAt("a", 5, 1), gatewayAt("b", 9, 1)}, true, "acknowledged by 2 of 2"},
		"one pending":         {[]KnownGateway{gatewayAt("a", 5, 5), gatewayAt("b", 4, 4)}, false, "waiting for b"},
		"one unreachable":     {[]KnownGateway{gatewayAt("a", 5, 5), behind}, true, "unreachable: b"},
		"all unreachable":     {[]KnownGateway{behind}, false, "unreachable: b"},
		"one not yet seen":    {[]KnownGateway{gatewayAt("a", 5, 5), unseen}, false, "waiting for u"},
		"another incarnation": {[]KnownGateway{gatewayAt("a", 5, 5), foreign}, false, "waiting for f"},
		"rehearsing":          {[]KnownGateway{gatewayAt("a", 5, 5), rehearsing}, false, "waiting for h"},
		"rejected":            {[]KnownGateway{rejecting}, true, "acknowledged by 1"},
	} {
		got := CheckAcks(c.gateways, versionAt(1, 5), "s")
		if got.Done != c.done || !strings.Contains(got.Text(), c.text) || (name == "rejected") != (got.Rejected["r"] == "bad") {
			t.Errorf("%s: %+v, %s", name, got, got.Text())
		}
	}
	if CheckAcks([]KnownGateway{gatewayAt("a", 5, 5)}, versionAt(2, 5), "s").Done {
		t.Error("a table from an earlier epoch counted as an acknowledgement")
	}
	if !CheckAcks([]KnownGateway{gatewayAt("a", 5, 5)}, versionAt(0, 50), "s").Done {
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
		s := &Snapshot{Service: "s"}
		sequence := uint64(0)
		world := func() *ClusterState {
			w := &ClusterState{Observer: ReportsOnly{}, Incarnation: "i", Sequence: sequence + 2}
			for k, g := range gateways {
				m := gatewayAt(fmt.Sprintf("g%d", k), 0, 0)
				if g.serves > 0 {
					m.State.Serving = versionAt(1, since[g.serves-1]+uint64(rapid.IntRange(0, 1).Draw(t, "later")))
				}
				if g.persisted > 0 {
					m.State.Persisted = versionAt(1, since[g.persisted-1])
				}
				w.Gateways = append(w.Gateways, m)
			}
			return w
		}
		for range rapid.IntRange(1, 20).Draw(t, "steps") {
			if rapid.Bool().Draw(t, "publish") || len(plans) == 0 {
				sequence += 3
				plan := routeTo(fmt.Sprintf("s-%05d", rapid.IntRange(1, 4).Draw(t, "revision")))
				s.Routes = Doc[Routes]{Value: s.Routing().NextRoutesRecord(plan, "", "", world()), Version: sequence}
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
	s := steadySnapshot()
	for name, g := range map[string]KnownGateway{
		"another incarnation":        {Gateway: Gateway{Name: "g", Serving: view.Version{Incarnation: "other", Epoch: 1, Counter: 1}}},
		"counter ahead of the store": {Gateway: Gateway{Name: "g", Persisted: versionAt(1, 101), Serving: versionAt(1, 8)}},
	} {
		if _, reached := s.Routing().Reachability(&ClusterState{Observer: ReportsOnly{}, Incarnation: "i", Sequence: 100, Gateways: []KnownGateway{g}}).MayRouteToRevision("s-00077"); !reached {
			t.Errorf("%s: the revision is reported unreachable", name)
		}
	}
}

func TestPlacement_SpreadsAcrossZonesThenHosts(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		load := map[string]int{}
		w := &ClusterState{Observer: ReportsOnly{}, Hosts: map[string]fleet.HostState{}}
		fake(w).assignedSlots = func() map[string]int { return load }
		for i := range rapid.IntRange(1, 6).Draw(t, "hosts") {
			name := fmt.Sprintf("h%d", i)
			w.Hosts[name] = fleet.HostState{Host: fleet.Host{Name: name, Zone: fmt.Sprintf("z%d", rapid.IntRange(0, 2).Draw(t, "zone"))}, Connected: i == 0 || rapid.Bool().Draw(t, "connected")}
			load[name] = rapid.IntRange(0, 3).Draw(t, "load")
		}
		n := rapid.IntRange(0, 9).Draw(t, "n")
		r, err := Revision{Name: "r"}.Grow(n, w)
		if err != nil || len(r.Slots) != n || r.NextIndex != n {
			t.Fatalf("Grow: %v, %+v", err, r)
		}
		zones, hosts := countSlots(r.Slots)
		inZone := map[string]bool{}
		for _, h := range w.Hosts {
			if h.Connected {
				inZone[h.Zone] = true
			} else if hosts[h.Name] > 0 {
				t.Fatal("placed on a host that is not connected")
			}
		}
		for a := range inZone {
			for b := range inZone {
				if zones[a]-zones[b] > 1 {
					t.Fatalf("zones are uneven: %v", zones)
				}
			}
		}
		for a, x := range w.Hosts {
			for b, y := range w.Hosts {
				if x.Zone == y.Zone && x.Connected && y.Connected && hosts[a]-hosts[b] > 1 {
					t.Fatalf("hosts of %s are uneven: %v", x.Zone, hosts)
				}
			}
		}
		more, err := r.Grow(n+2, w)
		if err != nil || !slices.Equal(more.Slots[:n], r.Slots) {
			t.Fatalf("Grow moved existing slots or failed: %v", err)
		}
		m := rapid.IntRange(0, n).Draw(t, "m")
		less := r.Shrink(m)
		if len(less.Slots) != m || len(less.Leaving) != n-m || len(r.Slots) != n {
			t.Fatalf("Shrink: %+v", less)
		}
	})
	if _, err := (Revision{Name: "r"}).Grow(1, &ClusterState{Observer: ReportsOnly{}}); err == nil {
		t.Error("placed without a host")
	}
}

func TestDesiredShares_ResolvesLatest(t *testing.T) {
	s := steadySnapshot()
	addSecondRevision(s, RevisionServing, saga.Done)
	for name, c := range map[string]struct {
		traffic []Target
		want    string
		fails   bool
	}{
		"all to the latest":  {nil, "[{s-00002 100  s-00002}]", false},
		"pinned, with a tag": {[]Target{{Revision: "s-00001", Percent: 100}, {Tag: "new"}}, "[{s-00001 100  s-00001} {s-00002 0 new s-00002}]", false},
		"duplicate revision": {[]Target{{Revision: "s-00002", Percent: 30}, {Percent: 70, Tag: "x"}}, "[{s-00002 100 x s-00002}]", false},
		"unknown revision":   {[]Target{{Revision: "s-00005", Percent: 100}}, "[]", true},
		"a split":            {[]Target{{Revision: "s-00001", Percent: 90}, {Percent: 10}}, "[{s-00001 90  s-00001} {s-00002 10  s-00002}]", false},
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
	s := steadySnapshot()
	for i := range 30 {
		s.Revisions = append(s.Revisions, Doc[Revision]{Value: Revision{Name: workload.RevisionName("s", int32(i+2)), Number: int32(i + 2), State: RevisionRetired}, Version: 1})
		s.Sagas = append(s.Sagas, Doc[saga.Record]{Value: saga.Record{ID: fmt.Sprintf("s.collect.x.%02d", i), Kind: WorkCollect, State: saga.Done, Ended: time.Unix(int64(100-i), 0)}})
	}
	s.Sagas = append(s.Sagas, Doc[saga.Record]{Value: saga.Record{ID: "s.deploy.s-00001.m", Kind: WorkDeploy, State: saga.Done, Ended: time.Unix(1, 0)}})
	e := s.ExcessHistory()
	if len(e.Revisions) != 10 || e.Revisions[0].Value.Number != 2 || len(e.Sagas) != 10 || e.Sagas[0].Value.ID != "s.collect.x.29" {
		t.Errorf("%d revisions, %d sagas: %+v", len(e.Revisions), len(e.Sagas), e.Sagas)
	}
}

func TestDeployedHealth_IsStoppedOnlyOnceNoProcessRuns(t *testing.T) {
	s := steadySnapshot()
	w, r := healthyCluster(s), s.Revisions[0].Value
	r.Slots, r.Leaving = nil, r.Slots
	expect := func(want HealthReason) {
		t.Helper()
		h := DeployedHealth(s.Catalog.Value, []Revision{r}, w, nil, false)
		if _, got := h.State(); got != want {
			t.Errorf("reason = %s, want %s", got, want)
		}
	}
	expect(ReasonStopping)
	w.Reports("s").All = nil
	expect(ReasonStopped)
	w.Hosts["a"] = fleet.HostState{Connected: true} // it has returned, but not reported yet
	expect(ReasonStopping)
}

func TestPlacement_ErrorNamesAnUnreachableHostThatWouldDo(t *testing.T) {
	w := healthyCluster(steadySnapshot())
	w.Hosts["a"] = fleet.HostState{Host: fleet.Host{Name: "a"}, Labels: map[string]string{"disk": "ssd"}}
	w.Hosts["c"] = fleet.HostState{Host: fleet.Host{Name: "c"}}
	_, err := Revision{Template: workload.Template{HostSelector: map[string]string{"disk": "ssd"}}}.Grow(1, w)
	if text := fmt.Sprint(err); !strings.Contains(text, "(a: unreachable; b: ") || strings.Contains(text, "c: ") {
		t.Errorf("Grow = %v", err)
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
		if got := (Revision{RestartGeneration: c.completed}).ProcessToKeep(old, next, c.ready).ID; got != c.want {
			t.Errorf("%+v: kept %s", c, got)
		}
	}
}
