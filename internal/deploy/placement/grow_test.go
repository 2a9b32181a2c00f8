package placement

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/service/servicetest"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func TestNextMove_FindsUnevenPlacement(t *testing.T) {
	for name, c := range map[string]struct {
		hosts string // the first letter is the zone
		slots string
		moves string
	}{
		"spread":                   {"a1 b1", "a1 b1 a1", ""},
		"all on one":               {"a1 b1", "a1 a1 a1", "a1"},
		"two on one":               {"a1 b1", "a1 a1", "a1"},
		"four on one":              {"a1 b1", "a1 a1 a1 a1", "a1 a1"},
		"single slot":              {"a1 b1", "a1", ""},
		"single host":              {"a1", "a1 a1", ""},
		"in one zone":              {"a1 a2", "a1 a1 a1", "a1"},
		"zones come before hosts":  {"a1 a2 b1", "a1 a2 b1 b1", ""},
		"three in the fuller zone": {"a1 a2 b1", "a1 a1 a2", "a1"},
		"empty third host":         {"a1 b1 c1", "a1 b1 a1", "a1"},
	} {
		w := &service.ClusterState{Observer: service.ReportsOnly{}, Hosts: map[string]fleet.HostState{}}
		for _, h := range strings.Fields(c.hosts) {
			w.Hosts[h] = fleet.HostState{Host: fleet.Host{Name: h, Zone: h[:1]}, Connected: true, Reported: true}
		}
		r := service.Revision{Name: "hello-00001", Service: "hello"}
		for i, h := range strings.Fields(c.slots) {
			r.Slots = append(r.Slots, service.Slot{ID: fmt.Sprintf("hello-00001.%d", i), Host: h, Zone: h[:1]})
		}
		var from []string
		for s, to, ok := NextMove(r, w); ok; s, to, ok = NextMove(r, w) {
			from = append(from, s.Host)
			r.Slots = append(service.SlotsExcept(r.Slots, []service.Slot{s}), service.Slot{ID: s.ID, Host: to.Name, Zone: to.Zone})
		}
		if got := strings.Join(from, " "); got != c.moves {
			t.Errorf("%s: moved slots from %q, want %q", name, got, c.moves)
		}
	}
}

func TestSpreadWarnings_OmitUnsuitableHost(t *testing.T) {
	for name, spoil := range map[string]func(*service.ClusterState, *service.Revision, *fleet.HostState){
		"": func(*service.ClusterState, *service.Revision, *fleet.HostState) {},
		"full": func(_ *service.ClusterState, _ *service.Revision, b *fleet.HostState) {
			b.UnschedulableReason = "the disk is full"
		},
		"memory": func(_ *service.ClusterState, r *service.Revision, b *fleet.HostState) {
			r.Template.Resources.MemoryBytes, b.MemoryBytes = 2<<30, 1<<30
		},
		"CPU": func(_ *service.ClusterState, r *service.Revision, b *fleet.HostState) {
			r.Template.Resources.MilliCPURequest, b.MilliCPU = 2000, 1000
		},
		"too small": func(w *service.ClusterState, r *service.Revision, _ *fleet.HostState) {
			w.Failures.DoesNotFit(*r, "b", 100<<20, time.Time{})
		},
		"failing": func(w *service.ClusterState, r *service.Revision, _ *fleet.HostState) {
			w.Failures.Fail(*r, "b", "it crashes", time.Time{})
		},
	} {
		for _, fullOwn := range []bool{false, true} { // then b is the last resort
			w, r := servicetest.TwoHosts(), service.Revision{Name: "hello-00001", Service: "hello"}
			for i := range 3 {
				r.Slots = append(r.Slots, service.Slot{ID: fleet.SlotID(r.Name, i), Host: "a", Zone: "a"})
			}
			a, b := w.Hosts["a"], w.Hosts["b"]
			if w.Failures = new(service.FailureLog); fullOwn {
				a.UnschedulableReason = "the disk is full"
			}
			spoil(w, &r, &b)
			w.Hosts["a"], w.Hosts["b"] = a, b
			if got := SpreadWarnings(r, w); (got != nil) != (name == "") {
				t.Errorf("spare host %q, own host full %t: warnings = %q", name, fullOwn, got)
			}
		}
	}
}

func TestSpreadWarnings_NameSpareHost(t *testing.T) {
	w := servicetest.TwoHosts()
	r := service.Revision{Name: "hello-00001", Service: "hello"}
	for i := range 3 {
		r.Slots = append(r.Slots, service.Slot{ID: fleet.SlotID(r.Name, i), Host: "a", Zone: "a"})
	}
	if got := SpreadWarnings(r, w); len(got) != 1 || !maps.Equal(got[0].Details, map[string]string{"service": "hello", "instances": "3", "total": "3", "host": "a", "spare_host": "b"}) {
		t.Errorf("got %q", got)
	}
	w.Failures = new(service.FailureLog)
	w.Failures.DoesNotFit(r, "b", 100<<20, time.Time{})
	w.Failures.Forget(time.Time{}.Add(2*service.FailureMemory), func(string) bool { return false })
	for _, c := range []struct {
		freeBytes int64
		warnings  int
	}{{101 << 20, 0}, {1 << 30, 1}} {
		b := w.Hosts["b"]
		b.FreeBytes = c.freeBytes
		w.Hosts["b"] = b
		if got := SpreadWarnings(r, w); len(got) != c.warnings {
			t.Errorf("with %d bytes free: warnings = %q, want %d", c.freeBytes, got, c.warnings)
		}
	}
	full := w.Hosts["b"]
	full.UnschedulableReason = "the disk is full"
	w.Hosts["b"] = full
	if got := SpreadWarnings(r, w); got != nil {
		t.Errorf("warnings = %q, want none without a spare host", got)
	}
}

func TestPlacement_SpreadsAcrossZonesThenHosts(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		load := map[string]int{}
		w := &service.ClusterState{Observer: service.ReportsOnly{}, Hosts: map[string]fleet.HostState{}}
		servicetest.Fake(w).OnAssignedSlots = func() map[string]int { return load }
		for i := range rapid.IntRange(1, 6).Draw(t, "hosts") {
			name := fmt.Sprintf("h%d", i)
			w.Hosts[name] = fleet.HostState{Host: fleet.Host{Name: name, Zone: fmt.Sprintf("z%d", rapid.IntRange(0, 2).Draw(t, "zone"))}, Connected: i == 0 || rapid.Bool().Draw(t, "connected")}
			load[name] = rapid.IntRange(0, 3).Draw(t, "load")
		}
		n := rapid.IntRange(0, 9).Draw(t, "n")
		r, err := Grow(service.Revision{Name: "r"}, n, w)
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
		more, err := Grow(r, n+2, w)
		if err != nil || !slices.Equal(more.Slots[:n], r.Slots) {
			t.Fatalf("Grow moved existing slots or failed: %v", err)
		}
		m := rapid.IntRange(0, n).Draw(t, "m")
		less := Shrink(r, m)
		if len(less.Slots) != m || len(less.Leaving) != n-m || len(r.Slots) != n {
			t.Fatalf("Shrink: %+v", less)
		}
	})
	if _, err := Grow((service.Revision{Name: "r"}), 1, &service.ClusterState{Observer: service.ReportsOnly{}}); err == nil {
		t.Error("placed without a host")
	}
}

func TestPlacement_ErrorNamesAnUnreachableHostThatWouldDo(t *testing.T) {
	w := servicetest.HealthyCluster(servicetest.SteadySnapshot())
	w.Hosts["a"] = fleet.HostState{Host: fleet.Host{Name: "a"}, Labels: map[string]string{"disk": "ssd"}}
	w.Hosts["c"] = fleet.HostState{Host: fleet.Host{Name: "c"}}
	_, err := Grow(service.Revision{Template: workload.Template{HostSelector: map[string]string{"disk": "ssd"}}}, 1, w)
	if text := fmt.Sprint(err); !strings.Contains(text, "(a: unreachable; b: ") || strings.Contains(text, "c: ") {
		t.Errorf("Grow = %v", err)
	}
}
