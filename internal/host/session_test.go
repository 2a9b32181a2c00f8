package host_test

import (
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// An exclusive handover relies on the host's report once a stop is acknowledged, so the report must
// already include any instance that restarted just before.
func TestSession_SendsReportBeforeCommandResult(t *testing.T) {
	t.Parallel()
	r := startHost(t)
	r.assign(t, hosttest.TemplateOf(hosttest.Serves))
	inst := r.awaitLive(t)
	stop := &pb.HostCommand{
		Id: "1", Epoch: &pb.Epoch{Incarnation: "i", Number: 1, Nonce: "n"},
		Command: &pb.HostCommand_Stop{Stop: &pb.StopCommand{Slot: inst.GetSlot()}},
	}
	sent := r.Execute(stop, stop)
	if len(sent) < 3 || !sent[0].GetReport().GetFull() || sent[0].GetReport().GetInstances()[0].GetId() != inst.GetId() || sent[1].GetResult() == nil {
		t.Fatalf("sent %v, want a full report before the result", sent)
	}
	for _, m := range sent[2:] {
		if m.GetReport().GetFull() {
			t.Errorf("sent a second full report: %v", sent)
		}
	}
}
