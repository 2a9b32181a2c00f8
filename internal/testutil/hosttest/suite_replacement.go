package hosttest

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func withRevisionUID(uid string, a workload.Assignment) workload.Assignment {
	a.RevisionUID = uid
	return a
}

// testNewUIDReplacesProcess checks that a host stops a deleted service's process when a recreated
// service reuses its slot with a new revision UID.
func testNewUIDReplacesProcess(t *testing.T, f *fixture) {
	old := withRevisionUID("old", f.assignment(Serves, "hello-00001.0"))
	old.RestartGeneration = 3 // higher than the replacement's, which also never becomes ready
	f.assign(t, old)
	first := f.awaitLive(t, old.Slot)
	if first.RevisionUID != "old" {
		t.Errorf("revision UID = %q, want old", first.RevisionUID)
	}
	f.assign(t, withRevisionUID("new", f.assignment(NeverListens, old.Slot)))
	f.await(t, old.Slot, "sole process with the new revision UID", func(list []fleet.Instance) bool {
		return len(list) == 1 && list[0].ID != first.ID && list[0].RevisionUID == "new" && list[0].RestartGeneration == 0
	})
}

func testExclusiveRevisionWaitsForOldProcess(t *testing.T, f *fixture) {
	old := withRevisionUID("old", f.assignment(Serves, "hello-00001.0"))
	f.assign(t, old)
	f.awaitLive(t, old.Slot)
	next := withRevisionUID("new", f.assignment(Serves, old.Slot))
	next.Template.Handover = workload.HandoverExclusive
	f.assign(t, next)
	f.await(t, old.Slot, "live process with the new revision UID", func(list []fleet.Instance) bool {
		run := slices.DeleteFunc(list, func(i fleet.Instance) bool { return i.State == fleet.InstanceExited })
		if len(run) > 1 {
			t.Fatalf("processes with different revision UIDs overlap: %+v", run)
		}
		return len(run) == 1 && run[0].RevisionUID == "new" && run[0].State == fleet.InstanceLive
	})
}

func testExclusiveRestartStopsOldProcessFirst(t *testing.T, f *fixture) {
	a := f.assignment(Serves, "hello-00001.0")
	a.Template.Handover = workload.HandoverExclusive
	f.assign(t, a)
	f.awaitLive(t, a.Slot)
	a.RestartGeneration, a.MinReady = 1, time.Hour
	f.assign(t, a)
	f.await(t, a.Slot, "live replacement", func(list []fleet.Instance) bool {
		run := slices.DeleteFunc(list, func(i fleet.Instance) bool { return i.State == fleet.InstanceExited })
		if len(run) > 1 {
			t.Fatalf("old and new processes overlap: %+v", run)
		}
		return len(run) == 1 && run[0].RestartGeneration == 1 && run[0].State == fleet.InstanceLive
	})
}

// testStopIgnoresOtherUID checks that a host ignores a stop command with the wrong revision UID.
func testStopIgnoresOtherUID(t *testing.T, f *fixture) {
	a := withRevisionUID("new", f.assignment(Serves, "hello-00001.0"))
	f.assign(t, a)
	first := f.awaitLive(t, a.Slot)
	if err := f.Hosts.Stop(t.Context(), f.Epoch, f.host, workload.Stop{Slot: a.Slot, RevisionUID: "old", Drain: time.Second}); err != nil {
		t.Fatal(err)
	}
	f.assign(t, f.assignment(Serves, "hello-00001.1")) // a barrier for the preceding stop
	f.awaitLive(t, "hello-00001.1")
	if got := f.awaitLive(t, a.Slot); got.ID != first.ID {
		t.Errorf("a stop for another revision UID replaced instance %s with %s", first.ID, got.ID)
	}
	if err := f.Hosts.Stop(t.Context(), f.Epoch, f.host, workload.Stop{Slot: a.Slot, RevisionUID: "new", Drain: time.Second}); err != nil {
		t.Fatal(err)
	}
	f.awaitEmptySlot(t, a.Slot)
}

// beginRestart starts a slot, and then a replacement that runs p beside its process. It returns the second
// assignment and the first process.
func (f *fixture) beginRestart(t *testing.T, slot string, p Program) (workload.Assignment, fleet.Instance) {
	f.assign(t, f.assignment(Serves, slot))
	first := f.awaitLive(t, slot)
	a := f.assignment(p, slot)
	a.RestartGeneration, a.MinReady = 1, time.Hour
	f.assign(t, a)
	f.await(t, slot, "a replacement", func(list []fleet.Instance) bool { return len(list) > 1 })
	return a, first
}

func testRestartOvertakesUnfinishedRestart(t *testing.T, f *fixture) {
	for i, tc := range []struct {
		program Program
		live    []int32 // the restart generations of the live processes before the second restart
	}{{Serves, []int32{0, 1}}, {NeverListens, []int32{0}}} {
		a, _ := f.beginRestart(t, fleet.SlotID("hello-00001", i), tc.program)
		awaitLive := func(total int, want ...int32) {
			f.await(t, a.Slot, fmt.Sprint("live processes of the restarts ", want), func(list []fleet.Instance) bool {
				var live []int32
				for _, i := range list {
					if i.State == fleet.InstanceLive {
						live = append(live, i.RestartGeneration)
					}
				}
				slices.Sort(live)
				return len(list) == total && slices.Equal(live, want)
			})
		}
		awaitLive(2, tc.live...)
		a.Template, a.RestartGeneration = f.Template(Serves), 2
		f.assign(t, a)
		awaitLive(len(tc.live)+1, append(tc.live, 2)...) // only the controller knows when clients have left a live one
		a.MinReady = time.Millisecond
		f.assign(t, a)
		awaitLive(1, 2)
	}
}

func testRestartEndsWithKeptProcess(t *testing.T, f *fixture) {
	for i, p := range []Program{Serves, NeverListens, Exits} {
		a, first := f.beginRestart(t, fleet.SlotID("hello-00001", i), p)
		a.KeepInstance = first.ID
		f.assign(t, a)
		if got := f.awaitLive(t, a.Slot); got.ID != first.ID {
			t.Errorf("replacement %s: the slot runs %s, want %s", p, got.ID, first.ID)
		}
	}
}

func testSlotStartsAfterReplacedSlots(t *testing.T, f *fixture) {
	old, next := f.assignment(Serves, "hello-00001.0"), f.assignment(Serves, "hello-00001.1")
	f.assign(t, old)
	f.awaitLive(t, old.Slot)
	next.Replaces = []workload.Stop{{Slot: old.Slot, Drain: time.Second}, {Slot: "hello-00001.7"}}
	f.assign(t, next)
	f.assign(t, old) // a late copy of the first command
	f.await(t, next.Slot, "a live successor", func(list []fleet.Instance) bool {
		if len(list) > 0 && slices.ContainsFunc(f.instances(old.Slot), func(i fleet.Instance) bool { return i.State.HasProcess() }) {
			t.Fatalf("the successor %+v runs beside %+v", list, f.instances(old.Slot))
		}
		return len(list) == 1 && list[0].State == fleet.InstanceLive
	})
	f.awaitEmptySlot(t, old.Slot)
}
