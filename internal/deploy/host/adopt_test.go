package host_test

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/host"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/platform/fsutil"
)

// The number of a process comes to mean another one, and after a start of the
// machine its start time may, too.
func TestAProcessThatHasTheNumberOfAnInstanceIsNotTakenForIt(t *testing.T) {
	for name, same := range map[string]func(record map[string]any, start uint64){
		"it began at another time":      func(map[string]any, uint64) {},
		"it is of another machine life": func(r map[string]any, start uint64) { r["start"], r["boot"] = start, "another" },
	} {
		t.Run(name, func(t *testing.T) {
			dir, was := killedHost(t)
			if err := syscall.Kill(int(was.GetPid()), syscall.SIGKILL); err != nil {
				t.Fatal(err)
			}
			until(t, "the instance has ended", func() bool { return len(host.Carriers(was.GetId())) == 0 })
			other := exec.Command("sleep", "600")
			if err := other.Start(); err != nil {
				t.Fatal(err)
			}
			gone := make(chan struct{})
			go func() { _ = other.Wait(); close(gone) }()
			t.Cleanup(func() { _ = other.Process.Kill(); <-gone })

			file := filepath.Join(dir, "instances", was.GetId()+".json")
			b, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			record := map[string]any{} // :: field → value
			if err := json.Unmarshal(b, &record); err != nil {
				t.Fatal(err)
			}
			delete(record, "sum")
			record["pid"] = other.Process.Pid
			same(record, host.StartOf(other.Process.Pid))
			state := statedir.Dir{Root: filepath.Dir(file), WriteFile: fsutil.WriteFile}
			if err := state.Write(filepath.Base(file), record); err != nil {
				t.Fatal(err)
			}

			r := startIn(t, dir, nil)
			r.await(t, "a new process of the slot", func(in *pb.InstanceReport) bool {
				return in.GetState() == "live" && in.GetSlot() == was.GetSlot() && in.GetPid() != int32(other.Process.Pid)
			})
			for _, in := range r.Reports() {
				if in.GetPid() == int32(other.Process.Pid) {
					t.Errorf("it is reported as %v", in)
				}
			}
			select {
			case <-gone:
				t.Error("it was ended")
			default:
			}
		})
	}
}
