//go:build privileged

package cgroup

import (
	"crypto/rand"
	"os"
	"os/exec"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// The test covers whichever cgroup version the machine uses.
func TestGroup_KernelEnforcesLimits(t *testing.T) {
	h, err := Detect()
	if err != nil {
		t.Fatal(err)
	}
	const (
		join      = `for dir; do echo $$ >$dir/cgroup.procs || exit; done; `
		allocate  = "dd if=/dev/zero of=/dev/null bs=64M count=1"
		fork      = "(/bin/true; true); true | true"
		throttled = `for i in $(seq 5000); do for dir; do grep -qs '^nr_throttled [1-9]' $dir/cpu.stat && exit; done; done`
	)
	for name, c := range map[string]struct {
		limits      workload.Resources
		script      string
		fails, ooms bool
	}{
		"within limits": {limits: workload.Resources{MemoryBytes: 256 << 20, MaxProcesses: 9}, script: allocate + "&&" + fork},
		"memory":        {limits: workload.Resources{MemoryBytes: 16 << 20}, script: allocate, fails: true, ooms: true},
		"processes":     {limits: workload.Resources{MaxProcesses: 1}, script: fork, fails: true},
		"survivor":      {script: "setsid env -i sleep 60 >/dev/null 2>&1 &"},
		"cpu":           {limits: workload.Resources{MilliCPU: 20}, script: throttled},
	} {
		g := h.Group(rand.Text())
		if err := h.Create(g, c.limits); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		out, err := exec.Command("sh", append([]string{"-c", join + c.script, "sh"}, g...)...).CombinedOutput()
		if (err != nil) != c.fails || g.OOMKilled() != c.ooms {
			t.Errorf("%s: error = %v, out of memory = %v; output: %s", name, err, g.OOMKilled(), out)
		}
		if err := g.Remove(); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if _, err := os.Stat(g[0]); err == nil {
			t.Errorf("%s: %s was not removed", name, g[0])
		}
	}
}

func TestWorkingSet_CountsSharedMemoryFiles(t *testing.T) {
	h, err := Detect()
	if err != nil {
		t.Fatal(err)
	}
	g, file := h.Group(rand.Text()), "/dev/shm/"+rand.Text()
	defer os.Remove(file)
	if err := h.Create(g, workload.Resources{MemoryBytes: 64 << 20}); err != nil {
		t.Error(err)
	}
	const script = `echo $$ >$1/cgroup.procs && dd if=/dev/zero of=$2 bs=1M count=16 && { sleep 60 >/dev/null 2>&1 & }`
	if out, err := exec.Command("sh", "-c", script, "sh", g[0], file).CombinedOutput(); err != nil {
		t.Errorf("%v: %s", err, out)
	}
	if bytes, pids := g.WorkingSet(); bytes < 16<<20 || bytes > 64<<20 || len(pids) != 1 {
		t.Errorf("WorkingSet = %d, %v; want 16 to 64 MiB and one process", bytes, pids)
	}
	if err := g.Remove(); err != nil {
		t.Error(err)
	}
	if bytes, pids := g.WorkingSet(); bytes != 0 || pids != nil {
		t.Errorf("WorkingSet of a removed group = %d, %v; want nothing", bytes, pids)
	}
}
