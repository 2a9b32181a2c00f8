package health

import (
	"testing"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/service/servicetest"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

func TestDeployedHealth_AfterACrashLoop(t *testing.T) {
	for liveFor, want := range map[time.Duration]State{time.Second: Down, 10 * time.Second: Degraded, time.Minute: Ready} {
		cs := servicetest.ParseCluster("a1:web+")
		i := &cs.InstancesOf("web")[0]
		i.EarlyExits, i.LiveFor = 5, liveFor
		h := OfDeployed(service.Catalog{Traffic: []service.TrafficShare{{Revision: "web-00001", Percent: 100}}}, []service.Revision{servicetest.RevisionIn(cs, "web")}, cs, nil, false)
		if got, _ := h.State(); got != want {
			t.Errorf("live for %s: %s, want %s", liveFor, got, want)
		}
	}
}

func TestDeployedHealth_HandoverOnAnUnreachableHost(t *testing.T) {
	for connected, want := range map[bool]State{true: Down, false: Unknown} {
		cs := &service.ClusterState{Observer: service.ReportsOnly{}, Hosts: map[string]fleet.HostState{"a1": {Connected: connected, Reported: true}}}
		revisions := []service.Revision{{Name: "web-00001"}, {Name: "web-00002", Slots: []service.Slot{{ID: "web-00002.0", Host: "a1"}}}}
		h := OfDeployed(service.Catalog{Instances: 1, Traffic: []service.TrafficShare{{Revision: "web-00001", Percent: 100}}}, revisions, cs, nil, false)
		if got, _ := h.State(); got != want {
			t.Errorf("connected = %v: %s, want %s", connected, got, want)
		}
	}
}

func TestDeployedHealth_PartitionedHostMayHaveStartedAnInstance(t *testing.T) {
	for connected, want := range map[bool]State{true: Down, false: Unknown} {
		cs := &service.ClusterState{
			Observer: service.ReportsOnly{}, Hosts: map[string]fleet.HostState{"a1": {Connected: connected, Reported: true}}, GatewayByHost: map[string]string{"a1": "gw"},
		}
		servicetest.Fake(cs).OnReports = func(string) *service.Reports { return service.NewReports(nil) }
		revisions := []service.Revision{{Name: "web-00001", Slots: []service.Slot{{ID: "web-00001.0", Host: "a1"}}}}
		verdicts := map[string]service.InstanceHealth{"its successor": service.InstanceStarting}
		h := OfDeployed(service.Catalog{Traffic: []service.TrafficShare{{Revision: "web-00001", Percent: 100}}}, revisions, cs, verdicts, false)
		if got, _ := h.State(); got != want {
			t.Errorf("connected = %v: %s, want %s", connected, got, want)
		}
	}
}

func TestDeployedHealth_GatewayDoesNotVouchForASilentHost(t *testing.T) {
	for silence, want := range map[time.Duration]State{time.Second: Ready, fleet.UnreachableAfter: Unknown} {
		cs := servicetest.ParseCluster("a1:web+")
		host := cs.Hosts["a1"]
		host.Connected, host.SinceLastSeen = false, silence
		cs.Hosts["a1"], cs.GatewayByHost = host, map[string]string{"a1": "gw"}
		h := OfDeployed(service.Catalog{Traffic: []service.TrafficShare{{Revision: "web-00001", Percent: 100}}}, []service.Revision{servicetest.RevisionIn(cs, "web")}, cs, nil, false)
		if got, _ := h.State(); got != want {
			t.Errorf("after %s: %s, want %s", silence, got, want)
		}
	}
}

func TestDeployedHealth_HostThatANewLeaderHasNotHeardFrom(t *testing.T) {
	for arriving, want := range map[bool]Reason{true: ReasonNoEvidence, false: ReasonHostUnreachable} {
		cs := servicetest.ParseCluster("a1:web+")
		r := servicetest.RevisionIn(cs, "web")
		r.Slots, cs.HostsArriving = append(r.Slots, service.Slot{ID: "web-00001.9", Host: "late"}), arriving
		h := OfDeployed(service.Catalog{Traffic: []service.TrafficShare{{Revision: "web-00001", Percent: 100}}}, []service.Revision{r}, cs, nil, false)
		if state, got := h.State(); got != want || (state == Degraded) == arriving {
			t.Errorf("arriving = %v: %s (%s), want the reason %s", arriving, state, got, want)
		}
	}
}

func TestDeployedHealth_HostBeforeItsFirstReport(t *testing.T) {
	cs := servicetest.ParseCluster("a1")
	host := cs.Hosts["a1"]
	host.Reported = false
	cs.Hosts["a1"] = host
	revisions := []service.Revision{{Name: "web-00001", Slots: []service.Slot{{ID: "web-00001.0", Host: "a1"}}}}
	h := OfDeployed(service.Catalog{Traffic: []service.TrafficShare{{Revision: "web-00001", Percent: 100}}}, revisions, cs, nil, false)
	if state, reason := h.State(); state != Unknown {
		t.Errorf("state = %s (%s), want %s", state, reason, Unknown)
	}
}

func TestDeployedHealth_WakingUp(t *testing.T) {
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	for name, tc := range map[string]struct {
		sleep      fleet.SleepGeneration
		age        time.Duration
		earlyExits int
		want       Reason
	}{
		"woken":       {2, time.Second, 0, ReasonWakingUp},
		"overdue":     {2, time.Hour, 0, ReasonInstancesNotReady},
		"crashed":     {2, time.Second, 1, ReasonInstancesNotReady},
		"never slept": {0, time.Second, 0, ReasonInstancesNotReady},
	} {
		cs := &service.ClusterState{Observer: service.ReportsOnly{}, Now: now, Hosts: map[string]fleet.HostState{"a1": {Connected: true, Reported: true}}}
		servicetest.Fake(cs).OnReports = func(string) *service.Reports {
			return service.NewReports([]fleet.Instance{{
				ID: ulid.MustNew(ulid.Timestamp(now.Add(-tc.age)), nil).String(), Service: "web", Revision: "web-00001", Slot: "web-00001.0",
				Host: "a1", State: fleet.InstanceStarting, Sleep: tc.sleep, EarlyExits: tc.earlyExits,
			}})
		}
		c := service.Catalog{Traffic: []service.TrafficShare{{Revision: "web-00001", Percent: 100}}, Autoscaling: service.Autoscaling{Max: 2}}
		h := OfDeployed(c, []service.Revision{{Service: "web", Name: "web-00001", Slots: []service.Slot{{ID: "web-00001.0", Host: "a1"}}}}, cs, nil, false)
		if _, got := h.State(); got != tc.want {
			t.Errorf("%s: %s, want %s", name, got, tc.want)
		}
	}
}

func TestHealth_UnreadableSourceIsNeverReady(t *testing.T) {
	for _, tc := range []struct {
		healthy, unhealthy int
		want               State
	}{{2, 0, Unknown}, {0, 0, Unknown}, {1, 1, Degraded}, {0, 2, Down}} {
		h := Summary{Observed: true, SourceUnreadable: true, Healthy: tc.healthy, Unhealthy: tc.unhealthy}
		if state, reason := h.State(); state != tc.want || reason != ReasonSourceUnreadable {
			t.Errorf("%+v: %s (%s)", tc, state, reason)
		}
	}
}

func TestDeployedHealth_IsStoppedOnlyOnceNoProcessRuns(t *testing.T) {
	s := servicetest.SteadySnapshot()
	w, r := servicetest.HealthyCluster(s), s.Revisions[0].Value
	r.Slots, r.Leaving = nil, r.Slots
	expect := func(want Reason) {
		t.Helper()
		h := OfDeployed(s.Catalog.Value, []service.Revision{r}, w, nil, false)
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
