// Package servicepb converts revision templates to and from protobuf messages.
package servicepb

import (
	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
)

// TemplateProto converts a template to its protobuf form.
func TemplateProto(t service.Template) *pb.Template {
	return &pb.Template{
		Command: t.Command, Artifact: t.Artifact, Env: t.Env, Dir: t.Dir,
		ReadyPath: t.ReadyPath, User: t.User, Concurrency: wire.ClampInt32(t.Concurrency),
		RequestTimeout: wire.DurationProto(t.RequestTimeout), Drain: wire.DurationProto(t.Drain),
		ReadyTimeout: wire.DurationProto(t.ReadyTimeout),
		Group:        t.Group, Handover: t.Handover, Idempotent: t.Idempotent,
	}
}

// TemplateFromProto converts a template from its protobuf form. A nil message yields the zero value.
func TemplateFromProto(p *pb.Template) service.Template {
	t := service.Template{
		Command: wire.NilIfEmpty(p.GetCommand()), Artifact: p.GetArtifact(), Dir: p.GetDir(),
		ReadyPath: p.GetReadyPath(), User: p.GetUser(), Concurrency: int(p.GetConcurrency()),
		RequestTimeout: p.GetRequestTimeout().AsDuration(), Drain: p.GetDrain().AsDuration(),
		ReadyTimeout: p.GetReadyTimeout().AsDuration(),
		Group:        p.GetGroup(), Handover: p.GetHandover(), Idempotent: p.GetIdempotent(),
	}
	if len(p.GetEnv()) > 0 {
		t.Env = p.GetEnv()
	}
	return t
}
