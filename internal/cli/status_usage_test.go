package cli

import (
	"strings"
	"testing"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

func TestStatus_ShowsUsageOnlyWhereItIsKnown(t *testing.T) {
	var out strings.Builder
	usage := &fairleadv1.ResourceUsage{MemoryBytes: 300 << 10}
	printStatus(&printer{Writer: &out, format: "table"}, &fairleadv1.GetStatusResponse{
		Service: "mailer", Kind: "pool", Usage: usage,
		Instances: []*fairleadv1.InstanceStatus{{Id: "i1", Host: "h1", Usage: usage}, {Id: "i2", Host: "h2", Detail: "lost"}},
	})
	got := strings.Join(strings.Fields(out.String()), " ")
	for _, want := range []string{"usage 0m CPU, 1Mi memory", "HOST/ZONE CPU MEMORY DETAIL", "h1/ 0m 1Mi i2", "h2/ - - lost"} {
		if !strings.Contains(got, want) {
			t.Errorf("status lacks %q:\n%s", want, &out)
		}
	}
}
