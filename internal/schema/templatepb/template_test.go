package templatepb_test

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func TestTemplate_RoundTrip(t *testing.T) {
	for name, tmpl := range map[string]workload.Template{
		"zero": {},
		"all": {
			Command: []string{"serve", "$(PORT)"}, Artifact: "sha256:ab", Env: map[string]string{"A": "b"}, Dir: "/srv",
			Probes: workload.Probes{Readiness: fleet.HTTPProbe("/ready")}, User: "www", Concurrency: 7, RequestTimeout: time.Minute, Drain: 3 * time.Second,
			ReadyTimeout: 1500 * time.Millisecond, Group: "g", Handover: "exclusive", Idempotent: true, SessionAffinity: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			got := templatepb.TemplateFromProto(roundTrip(t, templatepb.TemplateProto(tmpl), new(pb.Template)))
			if diff := cmp.Diff(tmpl, got); diff != "" {
				t.Errorf("round trip mismatch (-want +got):\n%s", diff)
			}
		})
	}
}

func roundTrip[M proto.Message](t interface{ Fatalf(string, ...any) }, m, into M) M {
	b, err := proto.Marshal(m)
	if err != nil {
		t.Fatalf("marshal: %v", err)
	}
	if err := proto.Unmarshal(b, into); err != nil {
		t.Fatalf("unmarshal: %v", err)
	}
	return into
}
