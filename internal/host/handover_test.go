package host_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// The hosts of these tests have no leader.
func TestHandover_KeepsTheAddressAndIsUndoneIfItFails(t *testing.T) {
	for name, c := range map[string]struct {
		successor    hosttest.Program
		readyTimeout time.Duration
		crashed      bool // the old instance
		want         string
	}{
		"ready":             {hosttest.Serves, time.Hour, false, "hello-00002"},
		"after a crash":     {hosttest.Serves, time.Hour, true, "hello-00002"},
		"never ready":       {hosttest.NeverListens, time.Millisecond, false, "hello-00001"},
		"exits at each try": {hosttest.Exits, time.Hour, false, "hello-00001"},
	} {
		t.Run(name, func(t *testing.T) {
			r := startHost(t)
			old, next := assignment(hosttest.TemplateOf(hosttest.Serves)), assignment(hosttest.TemplateOf(c.successor))
			old.Template.Handover, next.Template.Handover = workload.HandoverExclusive, workload.HandoverExclusive
			next.Slot, next.Revision, next.RevisionUID = "hello-00002.0", "hello-00002", "two"
			next.Template.ReadyTimeout, next.MinReady = c.readyTimeout, time.Hour
			next.Replaces = []workload.Stop{{Slot: old.Slot, Reason: workload.StopOnTrial}}
			r.assign(t, old.Template)
			first := r.awaitLive(t)
			if c.crashed {
				crash(t, first)
			}
			if err := r.Assign(next); err != nil {
				t.Fatal(err)
			}
			r.await(t, "the successor", func(i *pb.InstanceReport) bool { return i.GetSlot() == next.Slot })
			got := r.await(t, c.want+" is live", func(i *pb.InstanceReport) bool { return i.GetState() == "live" && i.GetRevision() == c.want })
			if got.GetAddress() != first.GetAddress() || !naming.SameSlot(got.GetId(), first.GetId()) {
				t.Errorf("%v replaced %v, want the same address and slot suffix", got, first)
			}
			if err, undone := r.Assign(next), c.want == old.Revision; errors.Is(err, errcode.Conflict) != undone {
				t.Errorf("repeating the command returned %v; undone = %v", err, undone)
			}
		})
	}
}

func TestHandover_IsNotUndoneAfterAnOrdinaryStop(t *testing.T) {
	t.Parallel()
	t.Run("saved", func(t *testing.T) { testHandoverIsNotUndone(t, false) })
	t.Run("lost on a full disk", func(t *testing.T) { testHandoverIsNotUndone(t, true) })
}

func testHandoverIsNotUndone(t *testing.T, lost bool) {
	r := startHost(t)
	old, next := assignment(hosttest.TemplateOf(hosttest.Serves)), assignment(hosttest.TemplateOf(hosttest.NeverListens))
	next.Slot, next.Revision, next.Template.ReadyTimeout = "hello-00002.0", "hello-00002", time.Hour
	next.Replaces = []workload.Stop{{Slot: old.Slot, Reason: workload.StopOnTrial}}
	r.assign(t, old.Template)
	r.awaitLive(t)
	file := filepath.Join(r.dir, "slots", next.Slot+".json")
	err := r.Assign(next)
	record, readErr := os.ReadFile(file)
	err = errors.Join(err, readErr, r.Stop(workload.Stop{Slot: old.Slot}))
	if r.shutdown(t); err == nil && lost {
		err = os.WriteFile(file, record, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	r = startHostIn(t, r.dir, nil)
	next.Template, next.RestartGeneration = hosttest.TemplateOf(hosttest.Exits), 1
	next.MinReady = time.Hour // or its brief life would complete the handover
	if err := r.Assign(next); err != nil {
		t.Fatal(err)
	}
	r.await(t, "further restarts of the successor", func(i *pb.InstanceReport) bool {
		return i.GetSlot() == next.Slot && i.GetRestarts() > workload.MaxRestartsInRollout+2
	})
}
