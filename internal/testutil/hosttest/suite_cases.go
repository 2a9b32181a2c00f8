package hosttest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func testListsHosts(t *testing.T, f *fixture) {
	var names []string
	for _, st := range f.Hosts.States() {
		names = append(names, st.Name)
		if !st.Connected || !st.Reported || st.Zone == "" {
			t.Errorf("host %s: connected %v, reported %v, zone %q", st.Name, st.Connected, st.Reported, st.Zone)
		}
	}
	if !slices.Equal(names, f.Names) || !slices.IsSorted(names) {
		t.Errorf("hosts are %v, want %v in order", names, f.Names)
	}
}

func testAssignStartsInstance(t *testing.T, f *fixture) {
	f.assign(t, f.assignment(Serves, "hello-00001.0"))
	in := f.awaitLive(t, "hello-00001.0")
	if in.ID == "" || in.Pid == 0 || in.Host != f.host || in.Zone == "" || in.Service != "hello" || in.Revision != "hello-00001" {
		t.Errorf("instance is incomplete: %+v", in)
	}
	if _, port, err := net.SplitHostPort(in.Address); err != nil || port == "0" {
		t.Errorf("address = %q, want host:port", in.Address)
	}
	if in.Restarts != 0 || in.Adopted {
		t.Errorf("fresh instance has %d restarts, adopted %v", in.Restarts, in.Adopted)
	}
}

// testLiveForIncreases checks that LiveFor, how long an instance has been able to serve, grows.
func testLiveForIncreases(t *testing.T, f *fixture) {
	f.assign(t, f.assignment(Serves, "hello-00001.0"))
	first := f.awaitLive(t, "hello-00001.0")
	f.await(t, "hello-00001.0", "growing LiveFor", func(list []fleet.Instance) bool {
		return len(list) == 1 && list[0].LiveFor >= first.LiveFor+150*time.Millisecond
	})
}

func testAssignIsIdempotent(t *testing.T, f *fixture) {
	a := f.assignment(Serves, "hello-00001.0")
	f.assign(t, a)
	first := f.awaitLive(t, a.Slot)
	f.assign(t, a)
	f.assign(t, f.assignment(Serves, "hello-00001.1")) // a barrier for the repeated assignment
	f.awaitLive(t, "hello-00001.1")
	if got := f.awaitLive(t, a.Slot); got.ID != first.ID {
		t.Errorf("a repeated assignment replaced instance %s with %s", first.ID, got.ID)
	}
}

func testStopRemovesInstance(t *testing.T, f *fixture) {
	f.assign(t, f.assignment(Serves, "hello-00001.0"))
	f.awaitLive(t, "hello-00001.0")
	f.stop(t, "hello-00001.0")
	f.awaitEmptySlot(t, "hello-00001.0")
	f.stop(t, "hello-00001.0") // Stop is idempotent
}

func testStopUnknownSlot(t *testing.T, f *fixture) { f.stop(t, "unknown-00001.0") }

func testAssignAfterStop(t *testing.T, f *fixture) {
	a := f.assignment(Serves, "hello-00001.0")
	f.assign(t, a)
	first := f.awaitLive(t, a.Slot)
	f.stop(t, a.Slot)
	f.assign(t, a)
	second := f.await(t, a.Slot, "another live instance", func(list []fleet.Instance) bool {
		return len(list) == 1 && list[0].State == fleet.InstanceLive && list[0].ID != first.ID
	})[0]
	if second.Restarts != 0 {
		t.Errorf("Restarts = %d after a new assignment, want 0", second.Restarts)
	}
}

// isFenced reports whether err is a host's rejection of an outdated or conflicting leader epoch.
func isFenced(err error) bool {
	return errors.Is(err, errcode.Superseded) || errors.Is(err, errcode.Conflict)
}

func testOlderEpochRejected(t *testing.T, f *fixture) {
	a := f.assignment(Serves, "hello-00001.0")
	f.assign(t, a)
	f.awaitLive(t, a.Slot)
	older := f.Epoch
	older.Number--
	older.Nonce = "stale"
	for desc, err := range map[string]error{
		"stop":    f.Hosts.Stop(t.Context(), older, f.host, workload.Stop{Slot: a.Slot}),
		"assign":  f.Hosts.Assign(t.Context(), older, f.host, f.assignment(Serves, "hello-00001.1")),
		"prepare": f.Hosts.Prepare(t.Context(), older, f.host, "hello-00001", a.Template),
	} {
		if !isFenced(err) {
			t.Errorf("%s with an older epoch = %v, want a fencing error", desc, err)
		}
	}
	f.assign(t, f.assignment(Serves, "hello-00001.2"))
	f.awaitLive(t, "hello-00001.2")
	if n := len(f.instances("hello-00001.1")); n != 0 {
		t.Errorf("the rejected assignment started %d processes", n)
	}
	f.awaitLive(t, a.Slot)
}

func testConflictingEpochRejected(t *testing.T, f *fixture) {
	f.assign(t, f.assignment(Serves, "hello-00001.0"))
	conflicting := f.Epoch
	conflicting.Nonce += "-other"
	if err := f.Hosts.Stop(t.Context(), conflicting, f.host, workload.Stop{Slot: "hello-00001.0"}); !isFenced(err) {
		t.Errorf("Stop with a conflicting epoch = %v, want a fencing error", err)
	}
	f.awaitLive(t, "hello-00001.0")
}

// testNewIncarnationAccepted checks that a host obeys the first leader of a newly created store.
func testNewIncarnationAccepted(t *testing.T, f *fixture) {
	a := f.assignment(Serves, "hello-00001.0")
	f.assign(t, a)
	f.awaitLive(t, a.Slot)
	old := f.Epoch
	f.Epoch.Incarnation, f.Epoch.Number = "new-incarnation", 1
	f.stop(t, a.Slot)
	f.awaitEmptySlot(t, a.Slot)
	old.Number--
	if err := f.Hosts.Assign(t.Context(), old, f.host, a); !isFenced(err) {
		t.Errorf("Assign with an older epoch of the previous incarnation = %v, want a fencing error", err)
	}
}

func testRestartAfterExit(t *testing.T, f *fixture) {
	f.assign(t, f.assignment(Exits, "hello-00001.0"))
	seen := map[string]bool{}
	f.await(t, "hello-00001.0", "third process", func(list []fleet.Instance) bool {
		for _, in := range list {
			seen[in.ID] = true
			if in.LiveFor > 2*time.Second {
				t.Errorf("instance %s has LiveFor = %v, but it exits after 200ms", in.ID, in.LiveFor)
			}
		}
		return slices.ContainsFunc(list, func(in fleet.Instance) bool { return in.Restarts >= 2 })
	})
	if len(seen) < 2 {
		t.Errorf("restarted processes reused an instance ID: %v", seen)
	}
	f.await(t, "hello-00001.0", "exited instance with its status", func(list []fleet.Instance) bool {
		return slices.ContainsFunc(list, func(in fleet.Instance) bool {
			return in.State == fleet.InstanceExited && in.ExitStatus == "exit status 3"
		})
	})
}

func testReportsPreviousExit(t *testing.T, f *fixture) {
	f.assign(t, f.assignment(Exits, "hello-00001.0"))
	f.await(t, "hello-00001.0", "restarted process that reports the previous exit", func(list []fleet.Instance) bool {
		return slices.ContainsFunc(list, func(in fleet.Instance) bool {
			return in.State != fleet.InstanceExited && strings.Contains(in.Detail, workload.DetailWithPreviousExit("", "exit status 3")) &&
				strings.HasPrefix(in.PreviousExit, "exit status 3")
		})
	})
}

func testNotListening(t *testing.T, f *fixture) {
	f.assign(t, f.assignment(NeverListens, "hello-00001.0"))
	f.await(t, "hello-00001.0", "detail that names the port", func(list []fleet.Instance) bool {
		if len(list) != 1 {
			return false
		}
		_, port, _ := net.SplitHostPort(list[0].Address)
		return list[0].State == fleet.InstanceStarting && strings.Contains(list[0].Detail, port)
	})
}

func testWrongPort(t *testing.T, f *fixture) {
	f.assign(t, f.assignment(WrongPort, "hello-00001.0"))
	f.await(t, "hello-00001.0", "detail that reports the wrong port", func(list []fleet.Instance) bool {
		if len(list) != 1 || list[0].State != fleet.InstanceStarting {
			return false
		}
		_, port, _ := net.SplitHostPort(list[0].Address)
		return strings.Contains(list[0].Detail, "not on its PORT "+port)
	})
}

func testRestartWaitsForReplacement(t *testing.T, f *fixture) {
	a := f.assignment(Serves, "hello-00001.0")
	f.assign(t, a)
	first := f.awaitLive(t, a.Slot)
	a.RestartGeneration, a.MinReady = 1, 300*time.Millisecond
	const transit = 100 * time.Millisecond // the reported LiveFor lags behind the host's
	f.assign(t, a)
	f.await(t, a.Slot, "completed replacement", func(list []fleet.Instance) bool {
		oldServes := slices.ContainsFunc(list, func(in fleet.Instance) bool {
			return in.ID == first.ID && in.State == fleet.InstanceLive
		})
		i := slices.IndexFunc(list, func(in fleet.Instance) bool { return in.RestartGeneration == 1 })
		if !oldServes && (i < 0 || list[i].State != fleet.InstanceLive || list[i].LiveFor < a.MinReady-transit) {
			t.Fatalf("the old process was withdrawn before the new one reached its minimum ready time: %+v", list)
		}
		if len(list) > 2 {
			t.Fatalf("more than two processes in a slot: %+v", list)
		}
		return len(list) == 1 && list[0].RestartGeneration == 1
	})
}

// testLowerRestartGenerationIsIgnored checks that an outdated restart request restarts nothing.
func testLowerRestartGenerationIsIgnored(t *testing.T, f *fixture) {
	a := f.assignment(Serves, "hello-00001.0")
	a.RestartGeneration = 2
	f.assign(t, a)
	first := f.awaitLive(t, a.Slot)
	a.RestartGeneration = 1
	f.assign(t, a)
	f.assign(t, f.assignment(Serves, "hello-00001.1"))
	f.awaitLive(t, "hello-00001.1")
	if got := f.awaitLive(t, a.Slot); got.ID != first.ID || got.RestartGeneration != 2 {
		t.Errorf("instance after a lower restart generation = %+v, want %+v", got, first)
	}
}

func testPrepareMissingCommand(t *testing.T, f *fixture) {
	err := f.Hosts.Prepare(t.Context(), f.Epoch, f.host, "hello-00001", f.Template(Missing))
	if !errors.Is(err, errcode.Invalid) {
		t.Errorf("Prepare with a missing command = %v, want errcode.Invalid", err)
	}
}

func testPrepareStartsNothing(t *testing.T, f *fixture) {
	if err := f.Hosts.Prepare(t.Context(), f.Epoch, f.host, "hello-00001", f.Template(Serves)); err != nil {
		t.Fatal(err)
	}
	for _, st := range f.Hosts.States() {
		if len(st.Instances) != 0 {
			t.Errorf("host %s runs %+v", st.Name, st.Instances)
		}
	}
}

func testUnknownHost(t *testing.T, f *fixture) {
	err := f.Hosts.Assign(t.Context(), f.Epoch, "nowhere", f.assignment(Serves, "hello-00001.0"))
	if !errors.Is(err, errcode.Unavailable) {
		t.Errorf("Assign to an unknown host: %v, want unavailable", err)
	}
}

func testCancelledContext(t *testing.T, f *fixture) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := f.Hosts.Assign(ctx, f.Epoch, f.host, f.assignment(Serves, "hello-00001.0")); err == nil {
		t.Error("Assign with a cancelled context succeeded")
	}
}

// testAdoptionAfterCrash checks that a restarted host takes over its still-running instances.
func testAdoptionAfterCrash(t *testing.T, f *fixture) {
	var before []fleet.Instance
	for i := range 2 {
		slot := fmt.Sprintf("hello-00001.%d", i)
		f.assign(t, f.assignment(Serves, slot))
		before = append(before, f.awaitLive(t, slot))
	}
	f.Crash(f.host)
	f.Connect(f.host)
	for _, old := range before {
		now := f.await(t, old.Slot, "adopted instance", func(list []fleet.Instance) bool {
			return len(list) == 1 && list[0].State == fleet.InstanceLive && list[0].Adopted
		})[0]
		if now.ID != old.ID || now.Pid != old.Pid || now.Address != old.Address {
			t.Errorf("adopted instance = %+v, want the ID, PID and address of %+v", now, old)
		}
	}
}
