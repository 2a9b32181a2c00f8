package placement

import (
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/service/servicetest"
)

func slotHosts(slots []service.Slot) string {
	var hosts []string
	for _, s := range slots {
		hosts = append(hosts, s.Host)
	}
	return strings.Join(hosts, " ")
}

func TestResize_PrefersZonesThatAdmitTraffic(t *testing.T) {
	for name, c := range map[string]struct {
		cluster string
		limits  service.ZoneLimits
		full    string // a host that accepts no instances
		n       int
		want    string
	}{
		"grow outside evacuated zones":    {"a: b: c:", service.ZoneLimits{"a": 0, "c": 0}, "", 3, "b b b"},
		"grow outside a shift-back":       {"a: b: c:", service.ZoneLimits{"a": 99}, "", 3, "b c b"},
		"grow on a suspect host":          {"a:t+ b:t- b:t-", service.ZoneLimits{"a": 99}, "", 1, "b"},
		"grow where nothing else fits":    {"a: b:", service.ZoneLimits{"a": 0}, "b", 1, "a"},
		"grow in the least limited zone":  {"a: b: c:", service.ZoneLimits{"a": 0, "c": 25}, "b", 2, "c c"},
		"running instances stay":          {"a:s+ b:", service.ZoneLimits{"a": 0}, "", 2, "a b"},
		"shrink evacuated zones first":    {"a:s+ b:s+ c:s+", service.ZoneLimits{"a": 0, "c": 0}, "", 1, "b"},
		"shrink despite the spread":       {"a:s+ b:s+ b:s+", service.ZoneLimits{"a": 50}, "", 2, "b b"},
		"shrink the most limited zone":    {"a:s+ b:s+ c:s+", service.ZoneLimits{"a": 0, "c": 25}, "", 2, "b c"},
		"shrink keeps the healthy one":    {"a:s+ b:s-", service.ZoneLimits{"a": 0}, "", 1, "a"},
		"shrink when all are not healthy": {"a:s- b:s-", service.ZoneLimits{"a": 0}, "", 1, "b"},
	} {
		cs := parseCluster(c.cluster)
		cs.ZoneLimits = c.limits
		if h, ok := cs.Hosts[c.full]; ok {
			h.UnschedulableReason = "the disk is full"
			cs.Hosts[c.full] = h
		}
		p := Place(servicetest.RevisionIn(cs, "s"), Goal{Count: c.n}, cs)
		r, err := p.Revision, p.Shortage
		if got := slotHosts(r.Slots); err != nil || got != c.want {
			t.Errorf("%s: hosts = %q, %v; want %q", name, got, err, c.want)
		}
	}
}

func TestNextMove_MovesNothingIntoEvacuatedZone(t *testing.T) {
	cs := parseCluster("a: b:s+ b:s+")
	b := cs.Hosts["b"]
	b.UnschedulableReason = "the disk is full"
	cs.Hosts["b"], cs.ZoneLimits = b, service.ZoneLimits{"a": 0}
	if from, _, ok := NextMove(servicetest.RevisionIn(cs, "s"), cs); ok {
		t.Errorf("moves during the evacuation = %v, want none", from)
	}
	cs.ZoneLimits = nil
	if from, _, ok := NextMove(servicetest.RevisionIn(cs, "s"), cs); !ok {
		t.Errorf("moves after the evacuation = %v, want one", from)
	}
}
