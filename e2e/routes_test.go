package e2e

import (
	"io"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

const shopRoute = `
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: edge}]
  hostnames: [shop.example.com]
  rules:
  - matches: [{path: {value: /v2}}]
    backendRefs: [{name: api, port: 8080}]
  - matches: [{path: {value: /admin}}]
    backendRefs: [{name: web}]
    protection: {basicAuth: [{user: ann, password: hunter2}]}
---
apiVersion: fairlead.dev/v1
kind: Service
metadata: {name: front}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: calls}
spec:
  parentRefs: [{name: front, kind: Service, group: ""}]
  rules: [{backendRefs: [{name: api}]}]
`

func TestRoutes_ShareAHostNameAndOutliveControl(t *testing.T) {
	t.Parallel()
	w := newSmallCluster(t)
	// get returns the response's status, and the revision that served it.
	get := func(path string) string {
		req, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+w.gateway+path, nil)
		req.Host = "shop.example.com"
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			return err.Error()
		}
		defer resp.Body.Close()
		body, _ := io.ReadAll(resp.Body)
		revision, _, _ := strings.Cut(string(body), " ")
		return resp.Status[:4] + revision
	}
	expect := func(responses map[string]string) {
		t.Helper()
		for path, want := range responses {
			if got := get(path); !strings.HasPrefix(got, want) {
				t.Errorf("GET %s = %s, want %s", path, got, want)
			}
		}
	}
	w.must("deploy", "web", "--host-name", "shop.example.com", "--", testapp)
	w.must("deploy", "api", "--host-name", "shop.example.com/api/", "--", testapp)
	expect(map[string]string{"/": "200 web", "/api": "200 api", "/api/x": "200 api", "/apix": "200 web", "/v2": "200 web"})

	file := writeProgram(t, "routes.yaml", shopRoute)
	w.must("apply", "-f", file)
	routed := map[string]string{"/": "200 web", "/api/x": "200 api", "/v2/x": "200 api", "/admin": "401"}
	eventually(t, "the gateway has the route", func() bool { return get("/v2") == "200 api-00001" })
	identity := filepath.Join(w.data, "caller")
	w.must("identity", "caller", "batch", "--out", identity)
	call := exec.Command(testcaller, "-state", t.TempDir(), "-service", "front", "-workers", "1") // front has no instances
	call.Env = []string{"FAIRLEAD_SERVERS=" + w.api, "FAIRLEAD_IDENTITY=" + identity}
	caller := w.startCommand(call)
	caller.waitFor("first 200 OK")
	w.must("diff", "-f", file)
	w.must("diff", "-f", writeProgram(t, "exported.yaml", w.must("get", "httproute/shop", "-o", "yaml").stdout))
	if r := w.run("apply", "-f", writeProgram(t, "bad.yaml", strings.ReplaceAll(shopRoute, "name: api", "name: nope"))); r.code == 0 ||
		!strings.Contains(r.stderr, "spec.rules[0].backendRefs[0].name") {
		t.Errorf("a missing back end is not refused by field:\n%s", r.all())
	}
	if out := w.must("explain", "api").stdout; !strings.Contains(out, "httproute/shop") || w.run("delete", "api").code == 0 {
		t.Errorf("api is not known as a back end:\n%s", out)
	}
	expect(routed)

	w.must("traffic", "api", "--tag", "next=LATEST")
	w.must("apply", "-f", writeProgram(t, "tagged.yaml", strings.Replace(shopRoute, "name: api", "name: next---api", 1)))
	if r := w.must("traffic", "api", "--tag", "next-", "--no-wait"); !strings.Contains(r.stderr, "httproute/shop") {
		t.Errorf("the removal of a tag does not mention the route:\n%s", r.all())
	}
	w.must("apply", "-f", file)
	if r := w.run("get", "HTTPRoute/nope"); !strings.Contains(r.stderr, "httproute/nope") || !strings.Contains(r.stderr, "fairlead get httproute") {
		t.Errorf("the error spells the kind differently:\n%s", r.all())
	}
	w.must("get", "httproute")

	for _, args := range [][]string{
		{"delete", "web", "--force"},
		{"deploy", "web", "--host-name", "shop.example.com", "--", testapp},
		{"deploy", "api", "--visibility", "cluster-local", "--host-name", ""},
	} {
		if r := w.must(args...); !strings.Contains(r.stderr, "httproute/shop") {
			t.Errorf("%v does not mention the route:\n%s", args, r.all())
		}
	}
	w.must("deploy", "api", "--visibility", "public", "--host-name", "shop.example.com/api/")
	if code, _, _ := w.get("web", "/admin"); code != http.StatusUnauthorized {
		t.Errorf("the new service's /admin responds with %d", code)
	}

	w.control.kill()
	w.gw.kill()
	w.gw = w.startGateway()
	eventually(t, "the gateway serves from its cache", func() bool { return get("/v2") == "200 api-00001" && strings.HasPrefix(get("/"), "200 web") })
	expect(routed)

	w.control = w.startControl()
	eventually(t, "the route is deleted", func() bool { return w.run("delete", "httproute/shop", "--no-wait").code == 0 })
	eventually(t, "the gateway has dropped it", func() bool { return strings.HasPrefix(get("/admin"), "200 web") })
	eventually(t, "the new leader publishes the view", func() bool { return w.run("resolve", "front").code == 0 })
	w.must("apply", "-f", writeProgram(t, "calls.yaml", strings.Replace(shopRoute, "[{backendRefs:", "[{matches: [{method: PUT}], backendRefs:", 1)))
	caller.waitFor("first 404")
}
