package manifest

import (
	"bytes"
	"slices"
	"testing"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/testutil/requesttest"
)

func TestExport_KeepsSmokeTestsAndGates(t *testing.T) {
	const (
		smokeTest = `smokeTest: {command: [sh, -c, "curl http://127.0.0.1:$PORT/"], timeout: 1m}`
		gate      = `sum(rate(errors{revision="$revision"}[1m])) < 0.1`
	)
	for kind, tc := range map[string]struct {
		settings string
		gates    []string
	}{
		"Service":    {smokeTest + ", rollout: {canary: [10], gates: ['" + gate + "']}", []string{gate}},
		"WorkerPool": {smokeTest, nil},
	} {
		text := "apiVersion: " + nativeAPIVersion + "\nkind: " + kind + "\nmetadata: {name: web}\n" +
			"spec: {template: {spec: {containers: [{image: 'web:1'}]}}}\nfairlead: {" + tc.settings + "}\n"
		for range 2 { // as written, and as exported
			req, err := mustParse(t, text).Services[0].Request(&fairleadv1.GetServiceResponse{}, "", false)
			if err != nil {
				t.Fatal(err)
			}
			deployed := requesttest.Stated(nil, req)
			deployed.Service = "web"
			template := deployed.GetTemplate()
			if !slices.Equal(template.GetSmokeTest(), []string{"sh", "-c", "curl http://127.0.0.1:$PORT/"}) ||
				template.GetSmokeTestTimeout().AsDuration() != time.Minute || !slices.Equal(deployed.GetStrategy().GetGates(), tc.gates) {
				t.Fatalf("got %v from:\n%s", deployed, text)
			}
			var exported bytes.Buffer
			if err := Export(&exported, deployed, nil); err != nil {
				t.Fatal(err)
			}
			text = exported.String()
		}
	}
}
