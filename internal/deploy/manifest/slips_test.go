package manifest

import (
	"fmt"
	"strings"
	"testing"
)

func TestParse_RefusesSlipsThatWouldBeIgnored(t *testing.T) {
	const (
		route  = "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {name: a}\nspec:\n"
		job    = "apiVersion: run.googleapis.com/v1\nkind: Job\nmetadata:\n  name: a\n"
		secret = "apiVersion: v1\nkind: Secret\nmetadata: {name: a}\nstringData:\n"
	)
	for _, c := range []struct{ text, want string }{
		{secret + "  A: !Passw0rd", "f:5: error: YAML reads text that begins with !"},
		{secret + "  A: !reset", "f:5: error: YAML reads text that begins with !"},

		{route + "  protection:\n    allowFrom:\n    # - 10.0.0.0/8", "f:6: error: spec.protection.allowFrom: is empty"},
		{route + "  protection:\n    # allowFrom: [10.0.0.0/8]", "f:5: error: spec.protection: is empty"},
		{route + "  protection: {forwardAuth: ~}", "f:5: error: spec.protection.forwardAuth: is empty"},
		{route + "  protection: {rateLimit: ~}", "f:5: error: spec.protection.rateLimit: is empty"},
		{route + "  rules: [{protection: {basicAuth: null}}]", "f:5: error: spec.rules[0].protection.basicAuth: is empty"},
		{minimal + "fairlead: {policy: {allowedCallers: }}", "f:5: error: fairlead.policy.allowedCallers: is empty"},
		{minimal + "fairlead: {allPorts: true, allPortsCallers: }", "f:5: error: fairlead.allPortsCallers: is empty"},
		{minimal + "fairlead: {exposure: {clusterLocal: }}", "f:5: error: fairlead.exposure.clusterLocal: is empty"},
		{minimal + "fairlead: {paths: }", "f:5: error: fairlead.paths: is empty"},
		{minimal + "fairlead: {paths: [{path: /a, open: true, callers: }]}", "f:5: error: fairlead.paths[0].callers: is empty"},
		{minimal + "fairlead: {paths: [{path: /a, open: true, callers: []}]}", "f:5: error: fairlead.paths[0].callers: is empty"},
		{minimal + "fairlead: {mtls: }", "f:5: error: fairlead.mtls: is empty"},

		{job + "  annotations: {fairlaed.dev/schedule: '@daily'}", "f:5: error: metadata.annotations[fairlaed.dev/schedule]: unknown key; did you mean fairlead.dev/schedule?"},
		{job + "  annotations: {fairlead.io/overlap: skip}", "did you mean fairlead.dev/overlap?"},
		{replace("name: web", "name: web, labels: {farlead.dev/namespace: a}"), "did you mean fairlead.dev/namespace?"},
		{replace("kind: Service", "kind: service"), "did you mean Service?"},
		{replace("kind: Service", "kind: HttpRoute"), "did you mean HTTPRoute?"},
		{"{apiVersion: batch/v1, kind: Job}", "use a Service of Knative"},
	} {
		f, problems := parseOne([]byte(c.text))
		var got strings.Builder
		for _, p := range problems {
			fmt.Fprintln(&got, p.Describe("f"))
		}
		if f != nil || !strings.Contains(got.String(), c.want) {
			t.Errorf("%s\ngot  %swant %s", c.text, &got, c.want)
		}
	}
	mustParse(t, annotated("fairlead.example.com/team: a, fairwinds.dev/team: a")+"fairlead: {hostNames: , policy: {allowedCallers: []}}")
}
