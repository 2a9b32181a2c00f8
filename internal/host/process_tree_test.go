package host_test

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/host"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

func TestProcessTree_ReportsExitStatusDespiteChild(t *testing.T) {
	t.Parallel()
	r := startHost(t)
	r.assign(t, workload.Template{Command: []string{"sh", "-c", `setsid sleep 600 & sleep 0.1; exit 3`}})
	r.awaitDetail(t, "exit status 3")
}

func TestProcessTree_KillsDetachedDescendant(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(*testing.T, *fixture, *pb.InstanceReport){
		"stopped": func(t *testing.T, r *fixture, inst *pb.InstanceReport) {
			if err := r.Stop(workload.Stop{Slot: inst.GetSlot()}); err != nil {
				t.Fatal(err)
			}
		},
		"killed": func(t *testing.T, _ *fixture, inst *pb.InstanceReport) {
			if err := syscall.Kill(int(inst.GetPid()), syscall.SIGKILL); err != nil {
				t.Fatal(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := startHost(t)
			file := filepath.Join(t.TempDir(), "pid")
			inner := strings.Join(hosttest.TemplateOf(hosttest.Serves).Command[:3], " ")
			r.assign(t, workload.Template{Command: []string{
				"sh", "-c", `setsid env -i sh -c 'echo $$$$ >` + file + `.new; mv ` + file + `.new ` + file + `; sleep 600; true' & ` + inner + ` "$PORT"; true`,
			}})
			inst := r.awaitLive(t)
			waitFor(t, "the detached process starts", func() bool { _, err := os.Stat(file); return err == nil })
			hidden := readPID(t, file)
			end(t, r, inst)
			waitFor(t, "the detached process exits", func() bool { return syscall.Kill(hidden, 0) != nil || host.Exited(hidden) })
		})
	}
}

func readPID(t *testing.T, file string) int {
	t.Helper()
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(b)))
	if err != nil {
		t.Fatal(err)
	}
	return pid
}
