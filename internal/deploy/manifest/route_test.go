package manifest

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
)

const routeFromKubernetes = `
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop, namespace: shop, labels: {a: b}, uid: 1f0c, resourceVersion: "77", generation: 2}
spec:
  parentRefs: [{name: edge, namespace: infra, group: gateway.networking.k8s.io, kind: Gateway}]
  hostnames: ["*.example.com"]
  protection:
    maxBodyBytes: 10Mi
    basicAuth: [{user: ann, password: a}, {user: bob, password: b}]
  rules:
  - matches: [{path: {type: PathPrefix, value: /api}, headers: [{name: version, value: 2}]}]
    filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: ""}}}, {type: RequestMirror, requestMirror: {backendRef: {name: next, port: 80}, percent: 0}}]
    backendRefs: [{group: "", kind: Service, name: api, port: 8080, weight: 0}, web]
    timeouts: {request: 0s}
    retry: {}
    protection: {maintenance: false}
status: {parents: []}
`

func TestRoute_SurvivesExport(t *testing.T) {
	original := mustParse(t, routeFromKubernetes).Resources[0]
	var text strings.Builder
	if err := ExportResource(&text, original); err != nil || original.Version != nil {
		t.Fatal(err, original)
	}
	again := mustParse(t, text.String()).Resources[0]
	passwords, variables := apikind.Credentials(original.GetHttpRoute()), map[string]bool{}
	apikind.EditCredentials(again.GetHttpRoute(), func(path, value string) string {
		if scheme, name := ParseReference(value); scheme == "env" {
			variables[name] = true
		}
		return passwords[path]
	})
	if !proto.Equal(again, original) || len(variables) != 2 {
		t.Errorf("exported as:\n%s", text.String())
	}
}

func TestRoute_ProblemsHaveLines(t *testing.T) {
	for _, tc := range []struct {
		old, new, path string
		line           int
	}{
		{"type: URLRewrite, urlRewrite", "type: CORS, cors", "spec.rules[0].filters[0].type", 17},
		{"maintenance: false", "allowFrom: []", "spec.rules[0].protection.allowFrom", 21},
		{"retry: {}", "sessionPersistence: {idleTimeout: 1m}", "spec.rules[0].sessionPersistence.idleTimeout", 20},
	} {
		f, problems := parseOne([]byte(strings.Replace(routeFromKubernetes, tc.old, tc.new, 1)))
		if last := problems[len(problems)-1]; f != nil || last.Path != tc.path || last.Line != tc.line {
			t.Errorf("%s: %v", tc.new, problems)
		}
	}
}
