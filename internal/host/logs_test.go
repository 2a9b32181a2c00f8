package host_test

import (
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/host"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

func TestLogs_OutliveTheirRevisionAndTheHostProcess(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	r := startHostIn(t, dir, nil)
	a := assignment(workload.Template{Command: []string{"sh", "-c", "echo boom $DB_PASSWORD; exit 1"}, Env: map[string]string{"DB_PASSWORD": "plumtree"}})
	a.RevisionUID, a.UserNumber.WorkloadUID = "uid1", "first"
	if err := r.Assign(a); err != nil {
		t.Fatal(err)
	}
	r.await(t, "a restart", func(i *pb.InstanceReport) bool { return i.GetRestarts() > 0 })
	if err := r.Stop(workload.Stop{Slot: a.Slot, RevisionUID: a.RevisionUID}); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "the slot is empty", func() bool { return len(r.Reports()) == 0 })
	r.shutdown(t)
	r = startHostIn(t, dir, nil)
	lines, err := r.Logs(&pb.LogRequest{Service: a.Service, Revision: a.Revision, WorkloadUid: "first"})
	if err != nil || len(lines) < 2 {
		t.Fatalf("logs = %v, %v", lines, err)
	}
	if string(lines[0].GetText()) != "boom [redacted]" || !strings.Contains(string(lines[1].GetText()), "exit status 1") {
		t.Errorf("logs = %v, want the output and the exit status", lines)
	}
	lines, err = r.Logs(&pb.LogRequest{Service: a.Service, Revision: a.Revision, WorkloadUid: "second", Retained: []string{"uid2"}})
	if err != nil || len(lines) > 0 {
		t.Errorf("logs of a recreated service = %v, %v; want none", lines, err)
	}
}

func TestLogs_FloodIsCompressedAndDeleted(t *testing.T) {
	t.Parallel()
	r := startHostIn(t, filepath.Join(t.TempDir(), "host"), func(c *host.Config) { c.Logs.MaxBytes = 1 << 20 })
	r.assign(t, hosttest.TemplateOf(hosttest.FloodsLog))
	inst := r.awaitLive(t)
	waitFor(t, "the start of the log is deleted", func() bool {
		lines, err := r.Logs(&pb.LogRequest{Service: "hello", Grep: "^$", Since: &timestamppb.Timestamp{Seconds: 1}, TailLines: 1 << 30})
		return err == nil && len(lines) > 0 && strings.HasSuffix(string(lines[0].GetText()), "the host keeps at most 1 MiB of logs")
	})
	if got := get(t, inst.GetAddress(), "/"); !strings.Contains(got, "hello") {
		t.Errorf("response = %q, want hello", got)
	}
}
