package service

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// parseCluster builds a ClusterState from a list of live instances: "host:service+" is in rotation and
// "host:service-" is ejected. "host:service?" has not started to listen.
func parseCluster(text string) *ClusterState {
	byService := map[string][]fleet.Instance{}
	w := &ClusterState{Observer: ReportsOnly{}, Hosts: map[string]fleet.HostState{}}
	fake(w).reports = func(name string) *Reports { return NewReports(byService[name]) }
	out := map[string]bool{} // by instance
	for i, x := range strings.Fields(text) {
		host, name, _ := strings.Cut(x, ":")
		id := fmt.Sprint("i", i)
		out[id] = strings.HasSuffix(name, "-")
		state := fleet.InstanceLive
		if strings.HasSuffix(name, "?") {
			state = fleet.InstanceStarting
		}
		name = strings.TrimRight(name, "+-?")
		h := w.Hosts[host]
		h.Host, h.Connected, h.Reported = fleet.Host{Name: host, Zone: host[:1]}, true, true
		if name != "" {
			in := fleet.Instance{Address: "127.0.0.1:1", ID: id, Slot: fmt.Sprintf("%s-00001.%d", name, i), Service: name, Revision: name + "-00001", Host: host, State: state}
			h.Instances = append(h.Instances, &in)
			byService[name] = append(byService[name], in)
		}
		w.Hosts[host] = h
	}
	fake(w).ejected = func(_, instance string) bool { return out[instance] }
	unhealthy := w.UnhealthyHosts()
	fake(w).unhealthyReason = func(host string) string { return unhealthy[host] }
	return w
}

func (cs *ClusterState) revision(name string) Revision {
	r := Revision{Name: name + "-00001", Service: name}
	for i := range 10 {
		id := fleet.SlotID(r.Name, i)
		if ps := cs.Reports(name).BySlot[id]; len(ps) > 0 {
			r.Slots = append(r.Slots, Slot{ID: id, Host: ps[0].Host, Zone: ps[0].Host[:1]})
		}
	}
	return r
}

func TestShrink_RemovesUnhealthyFirst(t *testing.T) {
	for _, x := range []struct {
		world string
		n     int
		left  string
	}{
		{"a:s- b:s+ c:s+", 2, "1 2"},
		{"a:s+ b:s- c:s+", 2, "0 2"},
		{"a:s- b:s- c:s+", 1, "2"},
		{"a:s- b:s- c:s+", 2, "0 2"}, // removes only as many as needed, newest first
		{"a:s+ a:s+ b:s?", 2, "0 1"}, // health matters more than spread
		{"a:s+ b:s+ c:s-", 3, "0 1 2"},
		{"a:s+ b:s+ c:s+", 2, "0 1"}, // default order
	} {
		w := parseCluster(x.world)
		r := w.revision("s").ShrinkUnhealthyFirst(x.n, w)
		var left []string
		for _, s := range r.Slots {
			left = append(left, strings.TrimPrefix(s.ID, "s-00001."))
		}
		if got := strings.Join(left, " "); got != x.left || len(r.Slots)+len(r.Leaving) != 3 {
			t.Errorf("%s to %d: left %s, want %s", x.world, x.n, got, x.left)
		}
	}
	if r := parseCluster("a:s- b:s+").revision("s").ShrinkUnhealthyFirst(1, &ClusterState{Observer: ReportsOnly{}}); len(r.Slots) != 1 {
		t.Errorf("without verdicts %d slots are left", len(r.Slots))
	}
}

func TestWorstFirst_OrdersByHealth(t *testing.T) {
	for _, x := range []struct{ world, unverified, want string }{
		{"a:s+ b:s- c:s+", "", "1 0 2"},
		{"a:s+ b:s+ c:s-", "i0 i2", "2 0 1"},
		{"a:s+ b:s+ c:s+", "i1 i2", "1 2 0"},
		{"a:s+ b:s+ c:s+", "", "0 1 2"},
	} {
		w := parseCluster(x.world)
		fake(w).unverified = func(_, instance string) bool { return slices.Contains(strings.Fields(x.unverified), instance) }
		r := w.revision("s")
		var got []string
		for _, s := range r.In(w).WorstFirst(r.Slots) {
			got = append(got, strings.TrimPrefix(s.ID, "s-00001."))
		}
		if strings.Join(got, " ") != x.want {
			t.Errorf("%s, unverified %q: order = %v, want %s", x.world, x.unverified, got, x.want)
		}
	}
	w := parseCluster("a:s+ b:s+")
	r := w.revision("s")
	r.Processes(r.Slots[1], w)[0].State = fleet.InstanceExited
	if got := r.In(w).WorstFirst(r.Slots); got[0].ID != "s-00001.1" {
		t.Errorf("first slot = %s, want the one whose instance exited", got[0].ID)
	}
}

func TestPlacement_AvoidsUnhealthyHosts(t *testing.T) {
	for _, x := range []struct {
		world     string
		unhealthy string
		wantHost  string // expected host for the next instance
	}{
		{"a:s- a:t- b:s+ b:t+ b:u+", "a", "b"},
		{"a:s- a:t- b:u+", "", "a"},      // no healthy instance of these services elsewhere to compare with
		{"a:s- b:s+ b:u+", "", "a"},      // one ejected instance is not enough evidence
		{"a:s- a:s- a:t+ b:s+", "", "b"}, // the host has a healthy instance
		{"a:s- a:s-", "", "a"},
	} {
		w := parseCluster(x.world)
		var unhealthy []string
		for host, reason := range w.UnhealthyHosts() {
			unhealthy = append(unhealthy, host)
			if !strings.Contains(reason, "(0/2)") || !strings.Contains(reason, "(s, t)") {
				t.Errorf("reason = %s, want the counts and services", reason)
			}
		}
		if got := strings.Join(unhealthy, " "); got != x.unhealthy {
			t.Errorf("%s: unhealthy hosts = %q, want %q", x.world, got, x.unhealthy)
		}
		r, err := Revision{Name: "n-00001", Service: "n"}.Grow(1, w)
		if err != nil || r.Slots[0].Host != x.wantHost && x.unhealthy != "" {
			t.Errorf("%s: placed on %v, %v", x.world, r.Slots, err)
		}
	}
	w := parseCluster("a:s- a:t- b:s+ b:t+")
	h := w.Hosts["b"]
	h.Connected = false
	w.Hosts["b"] = h
	if r, err := (Revision{Name: "n-00001"}).Grow(1, w); err != nil || r.Slots[0].Host != "a" {
		t.Errorf("Grow = %v, %v; want the unhealthy host as a last resort", r.Slots, err)
	}
}

func TestPlace_ExclusiveStaysOnAHostThatIsOnlySuspect(t *testing.T) {
	cs := parseCluster("a:solo+ b:")
	fake(cs).unhealthyReason = func(host string) string { return map[string]string{"a": "its instances are ejected"}[host] }
	s := &Snapshot{Revisions: []Doc[Revision]{{Value: Revision{Name: "solo-00001", Slots: []Slot{{ID: "solo-00001.0", Host: "a"}}}}}}
	p := Revision{Name: "solo-00002", Service: "solo"}.Place(SlotGoal{Count: 1}.Beside(s, "solo-00002"), cs)
	placed, err := p.Revision, p.Shortage
	if err != nil || placed.Slots[0].Host != "a" {
		t.Errorf("slots = %v, %v; want one on host a", placed.Slots, err)
	}
}

func TestDeployedHealth_AfterACrashLoop(t *testing.T) {
	for liveFor, want := range map[time.Duration]HealthState{time.Second: HealthDown, 10 * time.Second: HealthDegraded, time.Minute: HealthReady} {
		cs := parseCluster("a1:web+")
		i := &cs.InstancesOf("web")[0]
		i.EarlyExits, i.LiveFor = 5, liveFor
		h := DeployedHealth(Catalog{Traffic: []TrafficShare{{Revision: "web-00001", Percent: 100}}}, []Revision{cs.revision("web")}, cs, nil, false)
		if got, _ := h.State(); got != want {
			t.Errorf("live for %s: %s, want %s", liveFor, got, want)
		}
	}
}

func TestDeployedHealth_HandoverOnAnUnreachableHost(t *testing.T) {
	for connected, want := range map[bool]HealthState{true: HealthDown, false: HealthUnknown} {
		cs := &ClusterState{Observer: ReportsOnly{}, Hosts: map[string]fleet.HostState{"a1": {Connected: connected, Reported: true}}}
		revisions := []Revision{{Name: "web-00001"}, {Name: "web-00002", Slots: []Slot{{ID: "web-00002.0", Host: "a1"}}}}
		h := DeployedHealth(Catalog{Instances: 1, Traffic: []TrafficShare{{Revision: "web-00001", Percent: 100}}}, revisions, cs, nil, false)
		if got, _ := h.State(); got != want {
			t.Errorf("connected = %v: %s, want %s", connected, got, want)
		}
	}
}

func TestDeployedHealth_PartitionedHostMayHaveStartedAnInstance(t *testing.T) {
	for connected, want := range map[bool]HealthState{true: HealthDown, false: HealthUnknown} {
		cs := &ClusterState{
			Observer: ReportsOnly{}, Hosts: map[string]fleet.HostState{"a1": {Connected: connected, Reported: true}}, GatewayByHost: map[string]string{"a1": "gw"},
		}
		fake(cs).reports = func(string) *Reports { return NewReports(nil) }
		revisions := []Revision{{Name: "web-00001", Slots: []Slot{{ID: "web-00001.0", Host: "a1"}}}}
		verdicts := map[string]InstanceHealth{"its successor": InstanceStarting}
		h := DeployedHealth(Catalog{Traffic: []TrafficShare{{Revision: "web-00001", Percent: 100}}}, revisions, cs, verdicts, false)
		if got, _ := h.State(); got != want {
			t.Errorf("connected = %v: %s, want %s", connected, got, want)
		}
	}
}

func TestDeployedHealth_GatewayDoesNotVouchForASilentHost(t *testing.T) {
	for silence, want := range map[time.Duration]HealthState{time.Second: HealthReady, fleet.UnreachableAfter: HealthUnknown} {
		cs := parseCluster("a1:web+")
		host := cs.Hosts["a1"]
		host.Connected, host.SinceLastSeen = false, silence
		cs.Hosts["a1"], cs.GatewayByHost = host, map[string]string{"a1": "gw"}
		h := DeployedHealth(Catalog{Traffic: []TrafficShare{{Revision: "web-00001", Percent: 100}}}, []Revision{cs.revision("web")}, cs, nil, false)
		if got, _ := h.State(); got != want {
			t.Errorf("after %s: %s, want %s", silence, got, want)
		}
	}
}

func TestDeployedHealth_HostThatANewLeaderHasNotHeardFrom(t *testing.T) {
	for arriving, want := range map[bool]HealthReason{true: ReasonNoEvidence, false: ReasonHostUnreachable} {
		cs := parseCluster("a1:web+")
		r := cs.revision("web")
		r.Slots, cs.HostsArriving = append(r.Slots, Slot{ID: "web-00001.9", Host: "late"}), arriving
		h := DeployedHealth(Catalog{Traffic: []TrafficShare{{Revision: "web-00001", Percent: 100}}}, []Revision{r}, cs, nil, false)
		if state, got := h.State(); got != want || (state == HealthDegraded) == arriving {
			t.Errorf("arriving = %v: %s (%s), want the reason %s", arriving, state, got, want)
		}
	}
}

func TestDeployedHealth_HostBeforeItsFirstReport(t *testing.T) {
	cs := parseCluster("a1")
	host := cs.Hosts["a1"]
	host.Reported = false
	cs.Hosts["a1"] = host
	revisions := []Revision{{Name: "web-00001", Slots: []Slot{{ID: "web-00001.0", Host: "a1"}}}}
	h := DeployedHealth(Catalog{Traffic: []TrafficShare{{Revision: "web-00001", Percent: 100}}}, revisions, cs, nil, false)
	if state, reason := h.State(); state != HealthUnknown {
		t.Errorf("state = %s (%s), want %s", state, reason, HealthUnknown)
	}
}

func TestDeployedHealth_WakingUp(t *testing.T) {
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	for name, tc := range map[string]struct {
		sleep      fleet.SleepGeneration
		age        time.Duration
		earlyExits int
		want       HealthReason
	}{
		"woken":       {2, time.Second, 0, ReasonWakingUp},
		"overdue":     {2, time.Hour, 0, ReasonInstancesNotReady},
		"crashed":     {2, time.Second, 1, ReasonInstancesNotReady},
		"never slept": {0, time.Second, 0, ReasonInstancesNotReady},
	} {
		cs := &ClusterState{Observer: ReportsOnly{}, Now: now, Hosts: map[string]fleet.HostState{"a1": {Connected: true, Reported: true}}}
		fake(cs).reports = func(string) *Reports {
			return NewReports([]fleet.Instance{{
				ID: ulid.MustNew(ulid.Timestamp(now.Add(-tc.age)), nil).String(), Service: "web", Revision: "web-00001", Slot: "web-00001.0",
				Host: "a1", State: fleet.InstanceStarting, Sleep: tc.sleep, EarlyExits: tc.earlyExits,
			}})
		}
		c := Catalog{Traffic: []TrafficShare{{Revision: "web-00001", Percent: 100}}, Autoscaling: Autoscaling{Max: 2}}
		h := DeployedHealth(c, []Revision{{Service: "web", Name: "web-00001", Slots: []Slot{{ID: "web-00001.0", Host: "a1"}}}}, cs, nil, false)
		if _, got := h.State(); got != tc.want {
			t.Errorf("%s: %s, want %s", name, got, tc.want)
		}
	}
}

func TestHealth_UnreadableSourceIsNeverReady(t *testing.T) {
	for _, tc := range []struct {
		healthy, unhealthy int
		want               HealthState
	}{{2, 0, HealthUnknown}, {0, 0, HealthUnknown}, {1, 1, HealthDegraded}, {0, 2, HealthDown}} {
		h := Health{Observed: true, SourceUnreadable: true, Healthy: tc.healthy, Unhealthy: tc.unhealthy}
		if state, reason := h.State(); state != tc.want || reason != ReasonSourceUnreadable {
			t.Errorf("%+v: %s (%s)", tc, state, reason)
		}
	}
}
