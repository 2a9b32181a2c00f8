package service

import (
	"errors"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// twoHosts returns a ClusterState with two connected, idle hosts, a and b.
func twoHosts() *ClusterState {
	w := &ClusterState{Observer: ReportsOnly{}, Hosts: map[string]fleet.HostState{}, Draining: map[string]bool{}}
	for _, name := range []string{"a", "b"} {
		w.Hosts[name] = fleet.HostState{Host: fleet.Host{Name: name, Zone: name}, Connected: true, Reported: true}
	}
	return w
}

func TestMissingSlots_IgnoresDrainingHost(t *testing.T) {
	w := twoHosts()
	r := Revision{Name: "hello-00001", Slots: []Slot{{ID: "hello-00001.0", Host: "a", Zone: "a"}, {ID: "hello-00001.1", Host: "b", Zone: "b"}}}
	if n := len(r.In(w).MissingSlots()); n != 2 {
		t.Fatalf("%d missing slots, want 2", n)
	}
	w.Draining["b"] = true
	if lost := r.In(w).MissingSlots(); len(lost) != 1 || lost[0].Host != "a" {
		t.Errorf("missing slots = %+v, want only host a's", lost)
	}
	w.Draining["a"] = true // with no other host available, the slots stay where they are
	if n := len(r.In(w).MissingSlots()); n != 2 {
		t.Errorf("%d missing slots with all hosts draining, want 2", n)
	}
	if err := w.CheckCapacity(); !errors.Is(err, ErrNoCapacity) {
		t.Errorf("CheckCapacity = %v, want ErrNoCapacity", err)
	}
}
