package api

import (
	"slices"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

func TestExec_AuditOmitsThePasswordInASecretURL(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	w.cluster.Store(&service.ClusterState{Observer: service.ReportsOnly{}})
	w.mustApply(webOf("shop", "shop.example.com", "postgres://app:hunter2@db/shop"))
	desired, _, _, err := records.Get(w.ctx, w.st, service.KindDesired, "shop-web")
	if err != nil {
		t.Fatal(err)
	}
	req := &pb.ExecRequest{}
	if err := protojson.Unmarshal([]byte(`{"command": {"arguments": ["login", "hunter2", "db"]}}`), req); err != nil {
		t.Fatal(err)
	}
	shown := (&execAPI{w.api.deps}).withoutSecrets(w.ctx, req, desired.Template).GetCommand().GetArguments()
	if want := []string{"login", "[redacted]", "db"}; !slices.Equal(shown, want) {
		t.Errorf("the audit record has %q, want %q", shown, want)
	}
	if got := req.GetCommand().GetArguments()[1]; got != "hunter2" {
		t.Errorf("the command itself gets %q", got)
	}
}
