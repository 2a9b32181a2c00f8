package host_test

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/host"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// fileProbe returns a probe that passes until the file exists.
func fileProbe(file string) fleet.Probe {
	return fleet.Probe{
		Type: fleet.ProbeExec, Command: []string{"test", "!", "-e", file},
		Period: 20 * time.Millisecond, Timeout: time.Minute, FailureThreshold: 2,
	}
}

func TestLiveness_RestartsAdoptedInstance(t *testing.T) {
	t.Parallel()
	dir, hung := filepath.Join(t.TempDir(), "host"), filepath.Join(t.TempDir(), "hung")
	r := startHostIn(t, dir, func(c *host.Config) { c.KeepInstances = true })
	tmpl := hosttest.TemplateOf(hosttest.Serves)
	tmpl.Probes.Liveness = fileProbe(hung)
	r.assign(t, tmpl)
	first := r.awaitLive(t)
	r.shutdown(t)

	r = startHostIn(t, dir, nil)
	if adopted := r.awaitLive(t); adopted.GetId() != first.GetId() {
		t.Fatalf("%v was replaced by %v", first, adopted)
	}
	if err := os.WriteFile(hung, nil, 0o644); err != nil {
		t.Fatal(err)
	}
	next := r.await(t, "a restart", func(inst *pb.InstanceReport) bool { return inst.GetRestarts() > 0 })
	if next.GetExitReason() != string(fleet.ExitLivenessProbe) || next.GetAddress() != first.GetAddress() {
		t.Errorf("report = %v, want a liveness failure and the address %s", next, first.GetAddress())
	}
}

func TestStartup_FailureBecomesCrashLoop(t *testing.T) {
	t.Parallel()
	r := startHost(t)
	tmpl := hosttest.TemplateOf(hosttest.Serves)
	tmpl.Probes.Startup = fileProbe("/")
	r.assign(t, tmpl)
	inst := r.await(t, "three early exits", func(inst *pb.InstanceReport) bool { return inst.GetEarlyExits() >= 3 })
	if inst.GetExitReason() != string(fleet.ExitStartupProbe) {
		t.Errorf("report = %v, want a startup failure", inst)
	}
}
