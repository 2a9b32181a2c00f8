package hostrpc

import (
	"encoding/json"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// PlainSigner uses the payload as the token.
type PlainSigner struct{}

func (PlainSigner) SignAssignment(payload []byte) (string, error)     { return string(payload), nil }
func (PlainSigner) VerifyAssignment(token string) ([]byte, error)     { return []byte(token), nil }
func (PlainSigner) VerifyPastAssignment(token string) ([]byte, error) { return []byte(token), nil }

func TestLogFilter_DropsUnassignedOutput(t *testing.T) {
	line := func(host, name string) *pb.LogLine {
		p := fleet.Placement{Host: host, Service: name, Revision: name + "-00001", Slot: name + "-00001.0"}
		token, err := json.Marshal(p)
		if err != nil {
			t.Fatal(err)
		}
		id := fleet.InstanceID("0000000000000000", host, p.Slot, "")
		return &pb.LogLine{Instance: id, Revision: p.Revision, AssignmentToken: string(token)}
	}
	own := line("h1", "web")
	m := &pb.SendLogRequest{Error: "failed", Lines: []*pb.LogLine{
		{}, own, {Instance: own.GetInstance(), Revision: "web-00002"}, line("h2", "web"), line("h1", "pay"),
	}}
	filter := logFilter{server: New(Config{Signer: PlainSigner{}}), host: "h1"}
	filter.apply("web", m)
	if len(m.GetLines()) != 1 || m.GetLines()[0] != own || m.GetError() != "" {
		t.Errorf("filtered message = %v, want only the host's own line", m)
	}
}
