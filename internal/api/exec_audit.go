package api

import (
	"context"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/schema/redact"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// auditWithoutSecrets keeps the values of the workload's secrets out of the audit record of a command. Its user may
// read them in the instance, but the readers of the log may not.
func (a *execAPI) auditWithoutSecrets(ctx context.Context, req *pb.ExecRequest, t workload.Template) {
	shown := a.withoutSecrets(ctx, req, t)
	audit.Annotate(ctx, func(r *audit.Record) { r.Request = audit.Redact(withoutCredentials(shown)) })
}

func (a *execAPI) withoutSecrets(ctx context.Context, req *pb.ExecRequest, t workload.Template) *pb.ExecRequest {
	var secrets redact.Redactor
	for _, selector := range t.SecretSelectors() {
		values, _ := a.Secrets.Read(ctx, selector) // a secret that cannot be read must not prevent a diagnosis
		for _, value := range values {
			secrets.Add(string(value))
			secrets.AddAssignedCredentials(string(value))
		}
	}
	shown := proto.CloneOf(req)
	if command := shown.GetCommand(); command != nil {
		command.Arguments = secrets.RedactLines(command.GetArguments())
	}
	return shown
}
