package host_test

import (
	"encoding/json"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/host"
	"github.com/fairlead-platform/fairlead/internal/host/process"
	"github.com/fairlead-platform/fairlead/internal/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// PIDs are reused, with or without a reboot.
func TestAdopt_IgnoresReusedPID(t *testing.T) {
	for name, edit := range map[string]func(record map[string]any){
		"same boot":      func(map[string]any) {},
		"different boot": func(r map[string]any) { r["boot"] = "another" },
	} {
		t.Run(name, func(t *testing.T) {
			dir, old := killedHost(t)
			if err := syscall.Kill(int(old.GetPid()), syscall.SIGKILL); err != nil {
				t.Fatal(err)
			}
			waitFor(t, "the instance exits", func() bool { return len(host.InstancePIDs(old.GetId())) == 0 })
			other := exec.Command("sleep", "600")
			if err := other.Start(); err != nil {
				t.Fatal(err)
			}
			gone := make(chan struct{})
			go func() { _ = other.Wait(); close(gone) }()
			t.Cleanup(func() { _ = other.Process.Kill(); <-gone })

			file := filepath.Join(dir, "instances", old.GetId()+".json")
			b, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			record := map[string]any{}
			if err := json.Unmarshal(b, &record); err != nil {
				t.Fatal(err)
			}
			delete(record, "sum")
			record["pid"] = other.Process.Pid
			edit(record)
			state := statedir.Dir{Root: filepath.Dir(file), WriteFile: fsutil.WriteFile}
			if err := state.Write(filepath.Base(file), record); err != nil {
				t.Fatal(err)
			}

			r := startHostIn(t, dir, nil)
			r.await(t, "replacement instance", func(inst *pb.InstanceReport) bool {
				return inst.GetState() == "live" && inst.GetSlot() == old.GetSlot() && inst.GetPid() != int32(other.Process.Pid)
			})
			for _, inst := range r.Reports() {
				if inst.GetPid() == int32(other.Process.Pid) && inst.GetState() != "exited" {
					t.Errorf("the unrelated process was adopted: %v", inst)
				}
			}
			select {
			case <-gone:
				t.Error("the unrelated process was killed")
			default:
			}
		})
	}
}

func TestAdopt_KillsInstancesOfADeletedDirectory(t *testing.T) {
	t.Parallel()
	dir, old := killedHost(t)
	otherDir, other := killedHost(t)
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	startHostIn(t, dir+"-renamed", nil)
	if pids := host.InstancePIDs(old.GetId()); len(pids) > 0 {
		t.Errorf("processes %v still run, and nothing can stop them", pids)
	}
	if got := startHostIn(t, otherDir, nil).awaitLive(t); got.GetPid() != other.GetPid() {
		t.Errorf("another host's instance = %v, want it to keep PID %d", got, other.GetPid())
	}
}

func TestAdopt_KillsInstancesOfAMovedDirectoryUnlessItIsInUse(t *testing.T) {
	t.Parallel()
	for name, inUse := range map[string]bool{"in use": true, "abandoned": false} {
		t.Run(name, func(t *testing.T) {
			dir, old := killedHost(t)
			moved := filepath.Join(t.TempDir(), "host")
			if err := os.Rename(dir, moved); err != nil {
				t.Fatal(err)
			}
			if inUse {
				lock, err := statedir.Open(moved, slog.New(slog.DiscardHandler))
				if err != nil {
					t.Fatal(err)
				}
				defer lock.Close()
			}
			startHostIn(t, dir, nil)
			if pids := host.InstancePIDs(old.GetId()); (len(pids) > 0) != inUse {
				t.Errorf("the instance has the processes %v", pids)
			}
		})
	}
}

func TestAdopt_ReplacesInstancesOfAMovedDirectory(t *testing.T) {
	dir, old := killedHost(t)
	moved := filepath.Join(t.TempDir(), "host")
	if err := os.Rename(dir, moved); err != nil {
		t.Fatal(err)
	}
	r := startHostIn(t, moved, nil)
	r.await(t, "the replacement to be the only instance", func(inst *pb.InstanceReport) bool {
		return inst.GetState() == "live" && inst.GetId() != old.GetId() && len(host.InstancePIDs(old.GetId())) == 0
	})
}

func TestAdopt_DoesNotBlameAProgramThatDiedWithItsHostAndShim(t *testing.T) {
	dir, old := killedHost(t)
	program, err := process.Stat(int(old.GetPid()))
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(syscall.Kill(program.Parent, syscall.SIGKILL), syscall.Kill(program.PID, syscall.SIGKILL)); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "the program exits", func() bool { return len(host.InstancePIDs(old.GetId())) == 0 })
	r := startHostIn(t, dir, nil)
	if got := r.awaitLive(t); got.GetId() == old.GetId() || got.GetRestarts() != 0 || len(r.Reports()) != 1 {
		t.Errorf("reports = %v, want a new instance and no exit", r.Reports())
	}
}

func TestAdopt_ReportsExitDuringHostDowntime(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "host")
	r := startHostIn(t, dir, func(c *host.Config) { c.KeepInstances = true })
	server := hosttest.TemplateOf(hosttest.Serves).Command
	r.assign(t, workload.Template{Command: append([]string{"sh", "-c", `trap "echo fatal; exit 7" USR1; "$@" & wait`, "sh"}, server...)})
	pid := int(r.awaitLive(t).GetPid())
	shim := host.ShimOf(pid)
	r.shutdown(t)
	if err := syscall.Kill(pid, syscall.SIGUSR1); err != nil {
		t.Fatal(err)
	}
	if _, err := syscall.Wait4(shim, nil, 0, nil); err != nil {
		t.Fatal(err)
	}
	r = startHostIn(t, dir, nil)
	if next := r.awaitLive(t); next.GetRestarts() != 1 || !strings.HasPrefix(next.GetPreviousExit(), "exit status 7") {
		t.Errorf("successor = %v, want one restart after exit status 7", next)
	}
	lines, err := r.Logs(&pb.LogRequest{Service: "hello", Previous: true, Retained: []string{assignment(workload.Template{}).RevisionUID}})
	if err != nil || len(lines) == 0 || string(lines[0].GetText()) != "fatal" {
		t.Errorf("previous log = %v, %v; want fatal", lines, err)
	}
}

func TestAdopt_AtANewAddress(t *testing.T) {
	for name, portTaken := range map[string]bool{"keeps the instance": false, "replaces an instance whose port is taken there": true} {
		t.Run(name, func(t *testing.T) {
			dir, ip := filepath.Join(t.TempDir(), "host"), netip.MustParseAddr("127.0.0.9")
			r := startHostIn(t, dir, func(c *host.Config) { c.KeepInstances = true })
			r.assign(t, hosttest.TemplateOf(hosttest.Serves)) // it listens only on 127.0.0.1
			old := r.awaitLive(t)
			want, moved := get(t, old.GetAddress(), "/"), strings.Replace(old.GetAddress(), "127.0.0.1", ip.String(), 1)
			r.shutdown(t)
			if portTaken {
				other, err := net.Listen("tcp", moved)
				if err != nil {
					t.Fatal(err)
				}
				defer other.Close()
				r = startHostIn(t, dir, func(c *host.Config) { c.Advertise = ip })
				r.await(t, "another instance at the new address", func(inst *pb.InstanceReport) bool {
					return inst.GetId() != old.GetId() && strings.HasPrefix(inst.GetAddress(), "127.0.0.9:") && inst.GetRestarts() == 0
				})
				return
			}
			for _, keep := range []bool{true, false} {
				r = startHostIn(t, dir, func(c *host.Config) { c.Advertise, c.KeepInstances = ip, keep })
				if inst := r.awaitLive(t); inst.GetId() != old.GetId() || inst.GetAddress() != moved {
					t.Fatalf("instance = %v, want %s at %s", inst, old.GetId(), moved)
				}
				if keep {
					r.shutdown(t) // connections do not depend on the host
				}
				if got := get(t, moved, "/"); got != want {
					t.Errorf("response = %q, want %q", got, want)
				}
			}
		})
	}
}

func TestReadiness_IgnoresAnotherProgramOnThePort(t *testing.T) {
	t.Parallel()
	r := startHost(t)
	r.assign(t, hosttest.TemplateOf(hosttest.NeverListens))
	inst := r.await(t, "an instance", func(inst *pb.InstanceReport) bool { return inst.GetPid() != 0 })
	other, err := net.Listen("tcp", inst.GetAddress())
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	for end := time.Now().Add(500 * time.Millisecond); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		if inst := r.await(t, "a report", func(*pb.InstanceReport) bool { return true }); inst.GetState() != "starting" {
			t.Fatalf("instance = %v, want it to be starting", inst)
		}
	}
}
