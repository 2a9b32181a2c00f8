package service

import (
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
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
		w := &ClusterState{Observer: ReportsOnly{}, Hosts: map[string]fleet.HostState{}}
		for _, h := range strings.Fields(c.hosts) {
			w.Hosts[h] = fleet.HostState{Host: fleet.Host{Name: h, Zone: h[:1]}, Connected: true, Reported: true}
		}
		r := Revision{Name: "hello-00001", Service: "hello"}
		for i, h := range strings.Fields(c.slots) {
			r.Slots = append(r.Slots, Slot{ID: fmt.Sprintf("hello-00001.%d", i), Host: h, Zone: h[:1]})
		}
		var from []string
		for s, to, ok := r.NextMove(w); ok; s, to, ok = r.NextMove(w) {
			from = append(from, s.Host)
			r.Slots = append(SlotsExcept(r.Slots, []Slot{s}), Slot{ID: s.ID, Host: to.Name, Zone: to.Zone})
		}
		if got := strings.Join(from, " "); got != c.moves {
			t.Errorf("%s: moved slots from %q, want %q", name, got, c.moves)
		}
	}
}

func TestSpreadWarnings_OmitUnsuitableHost(t *testing.T) {
	for name, spoil := range map[string]func(*ClusterState, *Revision, *fleet.HostState){
		"":     func(*ClusterState, *Revision, *fleet.HostState) {},
		"full": func(_ *ClusterState, _ *Revision, b *fleet.HostState) { b.UnschedulableReason = "the disk is full" },
		"memory": func(_ *ClusterState, r *Revision, b *fleet.HostState) {
			r.Template.Resources.MemoryBytes, b.MemoryBytes = 2<<30, 1<<30
		},
		"CPU": func(_ *ClusterState, r *Revision, b *fleet.HostState) {
			r.Template.Resources.MilliCPURequest, b.MilliCPU = 2000, 1000
		},
		"too small": func(w *ClusterState, r *Revision, _ *fleet.HostState) {
			w.Failures.DoesNotFit(*r, "b", 100<<20, time.Time{})
		},
		"failing": func(w *ClusterState, r *Revision, _ *fleet.HostState) {
			w.Failures.Fail(*r, "b", "it crashes", time.Time{})
		},
	} {
		for _, fullOwn := range []bool{false, true} { // then b is the last resort
			w, r := twoHosts(), Revision{Name: "hello-00001", Service: "hello"}
			for i := range 3 {
				r.Slots = append(r.Slots, Slot{ID: fleet.SlotID(r.Name, i), Host: "a", Zone: "a"})
			}
			a, b := w.Hosts["a"], w.Hosts["b"]
			if w.Failures = new(FailureLog); fullOwn {
				a.UnschedulableReason = "the disk is full"
			}
			spoil(w, &r, &b)
			w.Hosts["a"], w.Hosts["b"] = a, b
			if got := r.SpreadWarnings(w); (got != nil) != (name == "") {
				t.Errorf("spare host %q, own host full %t: warnings = %q", name, fullOwn, got)
			}
		}
	}
}

func TestSpreadWarnings_NameSpareHost(t *testing.T) {
	w := twoHosts()
	r := Revision{Name: "hello-00001", Service: "hello"}
	for i := range 3 {
		r.Slots = append(r.Slots, Slot{ID: fleet.SlotID(r.Name, i), Host: "a", Zone: "a"})
	}
	if got := r.SpreadWarnings(w); len(got) != 1 || !maps.Equal(got[0].Details, map[string]string{"service": "hello", "instances": "3", "total": "3", "host": "a", "spare_host": "b"}) {
		t.Errorf("got %q", got)
	}
	w.Failures = new(FailureLog)
	w.Failures.DoesNotFit(r, "b", 100<<20, time.Time{})
	w.Failures.Forget(time.Time{}.Add(2*FailureMemory), func(string) bool { return false })
	for _, c := range []struct {
		freeBytes int64
		warnings  int
	}{{101 << 20, 0}, {1 << 30, 1}} {
		b := w.Hosts["b"]
		b.FreeBytes = c.freeBytes
		w.Hosts["b"] = b
		if got := r.SpreadWarnings(w); len(got) != c.warnings {
			t.Errorf("with %d bytes free: warnings = %q, want %d", c.freeBytes, got, c.warnings)
		}
	}
	full := w.Hosts["b"]
	full.UnschedulableReason = "the disk is full"
	w.Hosts["b"] = full
	if got := r.SpreadWarnings(w); got != nil {
		t.Errorf("warnings = %q, want none without a spare host", got)
	}
}
