package host_test

import (
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

func TestLogs_FailedRevisionRemainsReadableAfterHostRestart(t *testing.T) {
	dir := t.TempDir()
	r := startHostIn(t, dir, nil)
	a := assignment(service.Template{Command: []string{"sh", "-c", "echo boom; exit 1"}})
	a.RevisionUID = "uid1"
	if err := r.Assign(a); err != nil {
		t.Fatal(err)
	}
	r.await(t, "a restart", func(i *pb.InstanceReport) bool { return i.GetRestarts() > 0 })
	if err := r.Stop(service.Stop{Slot: a.Slot, RevisionUID: a.RevisionUID, KeepLogs: true}); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "the slot is empty", func() bool { return len(r.Reports()) == 0 })
	r.shutdown(t)
	r = startHostIn(t, dir, nil)
	lines, err := r.Logs(&pb.LogRequest{Service: a.Service, Retained: []string{"uid1"}})
	if err != nil || len(lines) == 0 || string(lines[0].GetText()) != "boom" {
		t.Errorf("logs = %v, %v; want boom", lines, err)
	}
	lines, err = r.Logs(&pb.LogRequest{Service: a.Service, Retained: []string{"uid2"}})
	if err != nil || len(lines) > 0 {
		t.Errorf("logs of a recreated service = %v, %v; want none", lines, err)
	}
}
