package hosttest

import (
	"context"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

// Hosts is the interface under test, through which the controller manages hosts.
type Hosts interface {
	States() []fleet.HostState
	// Changed returns a channel that is closed when the result of States next changes.
	Changed() <-chan struct{}
	// Prepare asks a host to fetch a revision's artifact and check that its command can run.
	Prepare(ctx context.Context, e view.Epoch, host, revision string, t workload.Template) error
	// Assign asks a host to start the assigned instance and keep it running.
	Assign(ctx context.Context, e view.Epoch, host string, a workload.Assignment) error
	// Stop asks a host to drain and stop a slot's instances.
	Stop(ctx context.Context, e view.Epoch, host string, s workload.Stop) error
	// PermitExit tells a host that is waiting to shut down that it may now exit.
	PermitExit(ctx context.Context, e view.Epoch, host string, r workload.ExitPermission) error
}

// Program names a test workload. Every Harness must support the following programs.
type Program string

const (
	Serves       Program = "serves"        // ready at once, runs until it is stopped
	Exits        Program = "exits"         // serves, and exits after about 200 ms with status 3
	NeverListens Program = "never-listens" // runs and opens no socket
	WrongPort    Program = "wrong-port"    // ignores its assigned port
	Missing      Program = "missing"       // its command does not exist
)

// Harness provides the implementation under test, with at least two hosts and no instances.
type Harness struct {
	Hosts Hosts
	// Names lists the hosts in sorted order.
	Names []string
	// Epoch is the current leader's epoch. Its number must be at least 2.
	Epoch view.Epoch
	// Template returns a template that runs the program.
	Template func(Program) workload.Template
	// Crash kills a host process, and Connect restarts it.
	Crash   func(host string)
	Connect func(host string)
}

// Run runs the conformance suite, calling open once per subtest.
func Run(t *testing.T, open func(t *testing.T) Harness) {
	tests := []struct {
		name string
		run  func(*testing.T, *fixture)
	}{
		{"States_ListsHostsByName", testListsHosts},
		{"Assign_StartsInstance", testAssignStartsInstance},
		{"States_LiveForIncreasesBetweenReports", testLiveForIncreases},
		{"Assign_IsIdempotent", testAssignIsIdempotent},
		{"Stop_RemovesInstance", testStopRemovesInstance},
		{"Stop_UnknownSlotSucceeds", testStopUnknownSlot},
		{"Assign_AfterStop", testAssignAfterStop},
		{"Fence_RejectsOlderEpoch", testOlderEpochRejected},
		{"Fence_RejectsConflictingEpoch", testConflictingEpochRejected},
		{"Fence_AcceptsNewIncarnation", testNewIncarnationAccepted},
		{"Instance_RestartsAfterExit", testRestartAfterExit},
		{"Instance_ReportsPreviousExit", testReportsPreviousExit},
		{"Instance_NotLiveUntilListening", testNotListening},
		{"Instance_ReportsWrongPort", testWrongPort},
		{"Restart_WaitsForReplacement", testRestartWaitsForReplacement},
		{"Restart_ExclusiveStopsOldProcessFirst", testExclusiveRestartStopsOldProcessFirst},
		{"Restart_IgnoresLowerGeneration", testLowerRestartGenerationIsIgnored},
		{"Restart_OvertakesUnfinishedRestart", testRestartOvertakesUnfinishedRestart},
		{"Restart_EndsWithTheKeptProcess", testRestartEndsWithKeptProcess},
		{"Assign_StartsAfterReplacedSlots", testSlotStartsAfterReplacedSlots},
		{"Assign_NewRevisionUIDReplacesProcess", testNewUIDReplacesProcess},
		{"Assign_ExclusiveWaitsForOldRevisionUID", testExclusiveRevisionWaitsForOldProcess},
		{"Stop_IgnoresOtherRevisionUID", testStopIgnoresOtherUID},
		{"Prepare_RejectsMissingCommand", testPrepareMissingCommand},
		{"Prepare_StartsNoProcess", testPrepareStartsNothing},
		{"Assign_UnknownHostFails", testUnknownHost},
		{"Assign_CancelledContextFails", testCancelledContext},
		{"Host_AdoptsInstancesAfterCrash", testAdoptionAfterCrash},
	}
	for _, p := range tests {
		t.Run(p.name, func(t *testing.T) {
			w := open(t)
			if len(w.Names) < 2 || w.Epoch.Number < 2 {
				t.Fatalf("harness has %d hosts and epoch %v, want at least 2 hosts and epoch number 2 or higher", len(w.Names), w.Epoch)
			}
			p.run(t, &fixture{Harness: w, host: w.Names[0]})
		})
	}
}

// fixture is a Harness with a default host for commands.
type fixture struct {
	Harness
	host string
}

func (f *fixture) assignment(p Program, slot string) workload.Assignment {
	return workload.Assignment{
		Slot: slot, Service: "hello", Revision: "hello-00001", Group: "hello-00001", Template: f.Template(p),
		UserNumber: workload.UserNumber{Holder: "test", Index: 1},
	}
}

func (f *fixture) assign(t *testing.T, a workload.Assignment) {
	t.Helper()
	if err := f.Hosts.Assign(t.Context(), f.Epoch, f.host, a); err != nil {
		t.Fatalf("Assign %s: %v", a.Slot, err)
	}
}

func (f *fixture) stop(t *testing.T, slot string) {
	t.Helper()
	if err := f.Hosts.Stop(t.Context(), f.Epoch, f.host, workload.Stop{Slot: slot, Drain: time.Second}); err != nil {
		t.Fatalf("Stop %s: %v", slot, err)
	}
}

// instances returns the instances that the default host reports for a slot.
func (f *fixture) instances(slot string) []fleet.Instance {
	var out []fleet.Instance
	for _, st := range f.Hosts.States() {
		for _, in := range st.Instances {
			if st.Name == f.host && in.Slot == slot {
				out = append(out, *in)
			}
		}
	}
	return out
}

// awaitTimeout is generous, to allow for heavily loaded machines.
const awaitTimeout = 30 * time.Second

// await waits until the slot's instances satisfy condition, and returns them. On timeout it fails the
// test with a message that includes desc.
func (f *fixture) await(t *testing.T, slot, desc string, condition func([]fleet.Instance) bool) []fleet.Instance {
	t.Helper()
	deadline := time.Now().Add(awaitTimeout)
	for {
		changed := f.Hosts.Changed()
		got := f.instances(slot)
		if condition(got) {
			return got
		}
		if time.Now().After(deadline) {
			t.Fatalf("slot %[1]s: timed out after %[3]v waiting for %[2]s; instances: %+[4]v", slot, desc, awaitTimeout, got)
		}
		timer := time.NewTimer(20 * time.Millisecond) // LiveFor grows without a notification
		select {
		case <-changed:
		case <-timer.C:
		}
		timer.Stop()
	}
}

func (f *fixture) awaitLive(t *testing.T, slot string) fleet.Instance {
	t.Helper()
	return f.await(t, slot, "one live instance", func(list []fleet.Instance) bool {
		return len(list) == 1 && list[0].State == fleet.InstanceLive
	})[0]
}

func (f *fixture) awaitEmptySlot(t *testing.T, slot string) {
	t.Helper()
	f.await(t, slot, "empty slot", func(list []fleet.Instance) bool { return len(list) == 0 })
}
