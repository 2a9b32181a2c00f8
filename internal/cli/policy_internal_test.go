package cli

import (
	"strings"
	"testing"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

func TestDefaultAccess_AnonymousClientsGetAWarningAndNoCommand(t *testing.T) {
	var out strings.Builder
	printDefaultAccess(&printer{Writer: &out, format: "table"}, &fairleadv1.DefaultAccessSpec{Mode: "deny"}, &fairleadv1.DefaultAccessStatus{Services: []*fairleadv1.AffectedService{
		{Service: "admin", Expose: "cluster-local", Callers: []*fairleadv1.UnlistedCaller{{Caller: "gateway/g", Anonymous: true}}},
		{Service: "db", Allow: []string{"service/web"}, Callers: []*fairleadv1.UnlistedCaller{{Caller: "dns/r", Anonymous: true}, {Caller: "service/web"}}},
	}})
	const want = "  fairlead expose admin --visibility cluster-local\n  fairlead set db policy.allowedCallers+=service/web\n\nWarning: clients without an identity looked up db."
	if !strings.Contains(out.String(), want) {
		t.Errorf("the report lacks %q:\n%s", want, &out)
	}
}
