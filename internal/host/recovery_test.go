package host_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/host"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// killedHost kills a host with one running instance, and returns its state directory and that
// instance.
func killedHost(t *testing.T) (dir string, old *pb.InstanceReport) {
	t.Helper()
	dir = filepath.Join(t.TempDir(), "host")
	r := startHostIn(t, dir, nil)
	r.assign(t, hosttest.TemplateOf(hosttest.Serves))
	r.awaitLive(t)
	r.shutdown(t) // the assignment is persisted
	c := startHostProcess(t, dir)
	waitFor(t, "the instance responds", func() bool {
		records := host.InstanceRecords(dir)
		return len(records) == 1 && records[0].Announced && responds("127.0.0.1:"+strconv.Itoa(records[0].Port))
	})
	kill(t, c)
	records := host.InstanceRecords(dir)[0]
	t.Cleanup(func() { // in case the test fails before a host adopts it
		for _, pid := range host.InstancePIDs(records.ID) {
			_ = syscall.Kill(pid, syscall.SIGKILL)
		}
	})
	return dir, &pb.InstanceReport{Id: records.ID, Slot: records.Assignment.Slot, Pid: int32(records.Pid)}
}

// truncateHalf simulates a crash during an unsynced write.
func truncateHalf(t *testing.T, file string) {
	t.Helper()
	st, err := os.Stat(file)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(file, st.Size()/2); err != nil {
		t.Fatal(err)
	}
}

func truncateAll(t *testing.T, file string) {
	t.Helper()
	if err := os.Truncate(file, 0); err != nil {
		t.Fatal(err)
	}
}

func nullify(t *testing.T, file string) {
	t.Helper()
	if err := os.WriteFile(file, []byte("null"), 0o600); err != nil {
		t.Fatal(err)
	}
}

func replaceInFile(t *testing.T, file, from, to string) {
	t.Helper()
	b, err := os.ReadFile(file)
	if err != nil || !bytes.Contains(b, []byte(from)) {
		t.Fatalf("no %q in %s, %v", from, b, err)
	}
	if err := os.WriteFile(file, bytes.Replace(b, []byte(from), []byte(to), 1), 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestRecovery_CorruptRecordKeepsInstanceRunning(t *testing.T) {
	for name, damage := range map[string]func(t *testing.T, instance, slot string){
		"truncated instance record": func(t *testing.T, i, _ string) { truncateHalf(t, i) },
		"empty instance record":     func(t *testing.T, i, _ string) { truncateAll(t, i) },
		"null instance record":      func(t *testing.T, i, _ string) { nullify(t, i) },
		"wrong PID":                 func(t *testing.T, i, _ string) { replaceInFile(t, i, `"pid":`, `"pid":1`) },
		"truncated slot record":     func(t *testing.T, _, s string) { truncateHalf(t, s) },
		"empty slot record":         func(t *testing.T, _, s string) { truncateAll(t, s) },
		"both":                      func(t *testing.T, i, s string) { truncateAll(t, i); truncateHalf(t, s) },
	} {
		t.Run(name, func(t *testing.T) {
			dir, old := killedHost(t)
			damage(t, filepath.Join(dir, "instances", old.GetId()+".json"), filepath.Join(dir, "slots", old.GetSlot()+".json"))
			r := startHostIn(t, dir, nil)
			inst := r.awaitLive(t)
			if inst.GetId() != old.GetId() || inst.GetPid() != old.GetPid() || !inst.GetAdopted() || len(r.Reports()) != 1 {
				t.Fatalf("reports = %v, want %v adopted", r.Reports(), old)
			}
			if records := host.InstanceRecords(dir); len(records) != 1 || records[0].Pid != int(old.GetPid()) || records[0].Port != portOf(t, inst) {
				t.Errorf("wrong records after recovery: %+v", records)
			}
			if err := syscall.Kill(int(old.GetPid()), syscall.SIGKILL); err != nil {
				t.Fatal(err)
			}
			r.await(t, "replacement instance", func(inst *pb.InstanceReport) bool {
				return inst.GetId() != old.GetId() && inst.GetState() == "live" && inst.GetSlot() == old.GetSlot()
			})
		})
	}
}

func TestRecovery_DrainsStrayBeforeStopping(t *testing.T) {
	dir, old := killedHost(t)
	for _, file := range []string{"instances/" + old.GetId(), "slots/" + old.GetSlot()} { // missing records, unlike corrupt ones, make the process a stray
		if err := os.Remove(filepath.Join(dir, file+".json")); err != nil {
			t.Fatal(err)
		}
	}
	g := startGateway(t, "one")
	keep := startHostIn(t, filepath.Join(t.TempDir(), "other"), nil)
	keep.setGateways(t, g)
	copyFile(t, filepath.Join(keep.dir, "gateways.json"), filepath.Join(dir, "gateways.json"))
	keep.shutdown(t)
	g.mu.Lock()
	g.messages, g.balances[old.GetId()], g.busy[old.GetId()] = nil, 1, 1
	g.mu.Unlock()
	r := startHostIn(t, dir, nil)
	waitFor(t, "the instance is withdrawn", func() bool { return g.received("terminating") })
	if got := r.Reports(); len(got) != 1 || got[0].GetId() != old.GetId() || got[0].GetState() != "draining" {
		t.Fatalf("reports = %v, want the stray draining", got)
	}
	if !responds(r.Reports()[0].GetAddress()) {
		t.Error("the stray stopped serving with a request in flight")
	}
	g.mu.Lock()
	g.busy[old.GetId()] = 0
	err := g.returnLocked(old.GetId(), 1)
	g.mu.Unlock()
	if err != nil {
		t.Fatal(err)
	}
	waitFor(t, "the instance exits", func() bool { return len(r.Reports()) == 0 && len(host.InstancePIDs(old.GetId())) == 0 })
}

func copyFile(t *testing.T, from, to string) {
	t.Helper()
	b, err := os.ReadFile(from)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(to, b, 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestRecovery_ToleratesCorruptMarker(t *testing.T) {
	for name, files := range map[string][]string{"once": {"marker.json"}, "twice": {"marker.json", "marker.json.1"}} {
		t.Run(name, func(t *testing.T) {
			dir, old := killedHost(t)
			for _, f := range files {
				truncateHalf(t, filepath.Join(dir, f))
			}
			r := startHostIn(t, dir, nil)
			if inst := r.awaitLive(t); inst.GetPid() != old.GetPid() {
				t.Errorf("adopted %v, want %v", inst, old)
			}
			if _, err := os.Stat(filepath.Join(dir, "marker.json.bad")); err != nil {
				t.Error(err)
			}
		})
	}
}

func TestRecovery_ToleratesCorruptGatewayList(t *testing.T) {
	t.Parallel()
	for name, files := range map[string][]string{"once": {"gateways.json"}, "twice": {"gateways.json", "gateways.json.1"}} {
		t.Run(name, func(t *testing.T) {
			dir := filepath.Join(t.TempDir(), "host")
			g := startGateway(t, "one")
			r := startHostIn(t, dir, nil)
			r.setGateways(t, g)
			r.shutdown(t)
			for _, f := range files {
				truncateHalf(t, filepath.Join(dir, f))
			}
			restarted := startHostIn(t, dir, nil)
			if len(files) == 2 { // the control plane resends the list
				restarted.setGateways(t, g)
			}
			restarted.assign(t, tenCreditTemplate())
			id := restarted.awaitLive(t).GetId()
			waitFor(t, "credits", func() bool { return g.balance(id) == 10 })
			if _, err := os.Stat(filepath.Join(dir, "gateways.json.bad")); err != nil {
				t.Error(err)
			}
		})
	}
}

func TestFence_SurvivesOneCorruptCopy(t *testing.T) {
	t.Parallel()
	for _, file := range []string{"fence.json", "fence.json.1"} {
		t.Run(file, func(t *testing.T) {
			dir := filepath.Join(t.TempDir(), "host")
			r := startHostIn(t, dir, nil)
			if err := r.ApplyGateways(&pb.GatewayList{Epoch: &pb.Epoch{Incarnation: "world", Number: 7, Nonce: "n"}}); err != nil {
				t.Fatal(err)
			}
			r.shutdown(t)
			replaceInFile(t, filepath.Join(dir, file), `"number":7`, `"number":1`) // still valid JSON
			restarted := startHostIn(t, dir, nil)
			err := restarted.ApplyGateways(&pb.GatewayList{Epoch: &pb.Epoch{Incarnation: "world", Number: 6, Nonce: "n"}})
			if !errors.Is(err, errcode.Superseded) {
				t.Errorf("old epoch: got %v, want Superseded", err)
			}
			if err := restarted.ApplyGateways(&pb.GatewayList{Epoch: &pb.Epoch{Incarnation: "world", Number: 7, Nonce: "n"}}); err != nil {
				t.Errorf("current epoch: %v", err)
			}
		})
	}
}

func TestFence_TwoCorruptCopiesNeedOperator(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "host")
	r := startHostIn(t, dir, nil)
	if err := r.ApplyGateways(&pb.GatewayList{Epoch: &pb.Epoch{Incarnation: "world", Number: 7, Nonce: "n"}}); err != nil {
		t.Fatal(err)
	}
	r.shutdown(t)
	for _, f := range []string{"fence.json", "fence.json.1"} {
		truncateHalf(t, filepath.Join(dir, f))
	}
	for range 2 { // a retry must fail the same way
		_, err := host.New(config(dir))
		if !errors.Is(err, errcode.NeedsOperator) || !bytes.Contains([]byte(err.Error()), []byte(filepath.Join(dir, "fence.json.1"))) {
			t.Errorf("New: %v", err)
		}
	}
}

func TestRecovery_StopRemovesCorruptSlotRecord(t *testing.T) {
	t.Parallel()
	dir, old := killedHost(t)
	file := filepath.Join(dir, "slots", old.GetSlot()+".json")
	truncateHalf(t, file)
	r := startHostIn(t, dir, nil)
	r.awaitLive(t)
	if err := r.Stop(workload.Stop{Slot: old.GetSlot()}); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "the slot's files are removed", func() bool {
		left, err := os.ReadDir(filepath.Dir(file))
		return err == nil && len(left) == 0
	})
}
