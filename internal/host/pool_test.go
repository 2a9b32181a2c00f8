package host_test

import (
	"os"
	"path/filepath"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/host"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func TestPool_RunsWithoutPort(t *testing.T) {
	t.Parallel()
	dir, env := filepath.Join(t.TempDir(), "host"), filepath.Join(t.TempDir(), "env")
	r := startHostIn(t, dir, func(c *host.Config) { c.KeepInstances = true })
	gateway := startGateway(t, "g1")
	r.setGateways(t, gateway)
	script := `echo "${PORT-unset} $FAIRLEAD_POOL $CLOUD_RUN_WORKER_POOL $CLOUD_RUN_REVISION" > "$0"; exec sleep 600`
	r.assign(t, workload.Template{
		Kind: workload.PoolWorkload, Command: []string{"sh", "-c", script, env},
		Probes: workload.Probes{Liveness: fileProbe(env + ".hung")},
	})
	first := r.awaitLive(t)
	waitFor(t, "the worker's environment", func() bool {
		got, _ := os.ReadFile(env)
		return string(got) == "unset hello hello hello-00001\n"
	})
	if first.GetAddress() != "" || gateway.balance(first.GetId()) != 0 {
		t.Errorf("report = %v with %d credits, want no address or credits", first, gateway.balance(first.GetId()))
	}
	r.shutdown(t)

	r = startHostIn(t, dir, nil)
	if adopted := r.awaitLive(t); adopted.GetId() != first.GetId() {
		t.Fatalf("%v was replaced by %v", first, adopted)
	}
	if err := os.WriteFile(env+".hung", nil, 0o644); err != nil {
		t.Fatal(err)
	}
	r.await(t, "a restart", func(inst *pb.InstanceReport) bool { return inst.GetRestarts() > 0 })
	if err := r.Stop(workload.Stop{Slot: first.GetSlot()}); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "the worker to stop", func() bool { return len(r.Reports()) == 0 })
}
