package cli

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

func TestDecodeErrorText(t *testing.T) {
	for input, want := range map[string]string{
		`{"typo":1}`:          `unknown field "typo"`,
		`{"service":1}`:       `service must be a quoted string, got 1`,
		`{"generation":"2s"}`: `generation must be a whole number without a unit, got "2s"`,
		`{"hostNames":"a"}`:   `a field has the wrong type near "a"`,
	} {
		err := protojson.Unmarshal([]byte(input), &fairleadv1.GetStatusResponse{})
		if got := decodeErrorText(err); got != want {
			t.Errorf("%s: got %q, want %q", input, got, want)
		}
	}
}

func TestDefaultAccess_AnonymousClientsGetAWarningAndNoCommand(t *testing.T) {
	var out strings.Builder
	printDefaultAccess(&printer{Writer: &out, format: "table"}, &fairleadv1.GetDefaultAccessResponse{Mode: "deny", Services: []*fairleadv1.AffectedService{
		{Service: "admin", Expose: "cluster-local", Callers: []*fairleadv1.UnlistedCaller{{Caller: "gateway/g", Anonymous: true}}},
		{Service: "db", Allow: []string{"service/web"}, Callers: []*fairleadv1.UnlistedCaller{{Caller: "dns/r", Anonymous: true}, {Caller: "service/web"}}},
	}})
	const want = "  fairlead expose admin --visibility cluster-local\n  fairlead policy allow db service/web\n\nWarning: clients without an identity looked up db."
	if !strings.Contains(out.String(), want) {
		t.Errorf("the report lacks %q:\n%s", want, &out)
	}
}
