package placement

import (
	"slices"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/service/servicetest"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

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
		r := ShrinkUnhealthyFirst(servicetest.RevisionIn(w, "s"), x.n, w)
		var left []string
		for _, s := range r.Slots {
			left = append(left, strings.TrimPrefix(s.ID, "s-00001."))
		}
		if got := strings.Join(left, " "); got != x.left || len(r.Slots)+len(r.Leaving) != 3 {
			t.Errorf("%s to %d: left %s, want %s", x.world, x.n, got, x.left)
		}
	}
	if r := ShrinkUnhealthyFirst(servicetest.RevisionIn(parseCluster("a:s- b:s+"), "s"), 1, &service.ClusterState{Observer: service.ReportsOnly{}}); len(r.Slots) != 1 {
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
		servicetest.Fake(w).OnUnverified = func(_, instance string) bool { return slices.Contains(strings.Fields(x.unverified), instance) }
		r := servicetest.RevisionIn(w, "s")
		var got []string
		for _, s := range WorstFirst(r.In(w), r.Slots) {
			got = append(got, strings.TrimPrefix(s.ID, "s-00001."))
		}
		if strings.Join(got, " ") != x.want {
			t.Errorf("%s, unverified %q: order = %v, want %s", x.world, x.unverified, got, x.want)
		}
	}
	w := parseCluster("a:s+ b:s+")
	r := servicetest.RevisionIn(w, "s")
	r.Processes(r.Slots[1], w)[0].State = fleet.InstanceExited
	if got := WorstFirst(r.In(w), r.Slots); got[0].ID != "s-00001.1" {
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
		for host, reason := range UnhealthyHosts(w) {
			unhealthy = append(unhealthy, host)
			if !strings.Contains(reason, "(0/2)") || !strings.Contains(reason, "(s, t)") {
				t.Errorf("reason = %s, want the counts and services", reason)
			}
		}
		if got := strings.Join(unhealthy, " "); got != x.unhealthy {
			t.Errorf("%s: unhealthy hosts = %q, want %q", x.world, got, x.unhealthy)
		}
		r, err := Grow(service.Revision{Name: "n-00001", Service: "n"}, 1, w)
		if err != nil || r.Slots[0].Host != x.wantHost && x.unhealthy != "" {
			t.Errorf("%s: placed on %v, %v", x.world, r.Slots, err)
		}
	}
	w := parseCluster("a:s- a:t- b:s+ b:t+")
	h := w.Hosts["b"]
	h.Connected = false
	w.Hosts["b"] = h
	if r, err := Grow((service.Revision{Name: "n-00001"}), 1, w); err != nil || r.Slots[0].Host != "a" {
		t.Errorf("Grow = %v, %v; want the unhealthy host as a last resort", r.Slots, err)
	}
}

func TestPlace_ExclusiveStaysOnAHostThatIsOnlySuspect(t *testing.T) {
	cs := parseCluster("a:solo+ b:")
	servicetest.Fake(cs).OnUnhealthyReason = func(host string) string { return map[string]string{"a": "its instances are ejected"}[host] }
	s := &service.Snapshot{Revisions: []service.Doc[service.Revision]{{Value: service.Revision{Name: "solo-00001", Slots: []service.Slot{{ID: "solo-00001.0", Host: "a"}}}}}}
	p := Place(service.Revision{Name: "solo-00002", Service: "solo"}, Goal{Count: 1}.Beside(s, "solo-00002"), cs)
	placed, err := p.Revision, p.Shortage
	if err != nil || placed.Slots[0].Host != "a" {
		t.Errorf("slots = %v, %v; want one on host a", placed.Slots, err)
	}
}

// parseCluster is [servicetest.ParseCluster] with its unhealthy hosts known.
func parseCluster(text string) *service.ClusterState {
	cs := servicetest.ParseCluster(text)
	unhealthy := UnhealthyHosts(cs)
	servicetest.Fake(cs).OnUnhealthyReason = func(host string) string { return unhealthy[host] }
	return cs
}
