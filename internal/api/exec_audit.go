package api

import (
	"context"
	"strings"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// minAuditedSecretBytes is the length below which a secret's value is too likely to occur in a command by chance.
const minAuditedSecretBytes = 6

// auditWithoutSecrets keeps the values of the workload's secrets out of the audit record of a command. Its user may
// read them in the instance, but the readers of the log may not.
func (a *execAPI) auditWithoutSecrets(ctx context.Context, req *pb.ExecRequest, t workload.Template) {
	shown := proto.CloneOf(req)
	arguments := shown.GetCommand().GetArguments()
	for _, selector := range t.SecretSelectors() {
		values, _ := a.Secrets.Read(ctx, selector) // a secret that cannot be read must not prevent a diagnosis
		for _, value := range values {
			text := strings.TrimSpace(string(value))
			for i := range arguments {
				if len(text) >= minAuditedSecretBytes {
					arguments[i] = strings.ReplaceAll(arguments[i], text, workload.HiddenText)
				}
			}
		}
	}
	audit.Annotate(ctx, func(r *audit.Record) { r.Request = audit.Redact(withoutCredentials(shown)) })
}
