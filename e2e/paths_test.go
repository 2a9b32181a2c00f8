//go:build integration

package e2e

import (
	"net/http"
	"strings"
	"testing"
)

func TestPaths_HoldForCallsByNameAndAtTheGateway(t *testing.T) {
	t.Parallel()
	c := &smallCluster{fixture: newFixture(t)}
	c.control = c.start("control", "--data", c.data, "--api", c.api, "--ops", c.ops, "--min-ready", "100ms")
	c.control.waitFor("control is up")
	c.gw, c.host = c.startGateway("--token", c.token("gateway")), c.startHost("--token", c.token("host"))
	const paths = `paths=[{path: /, methods: [DELETE], callers: [service/ops]}, {path: /env, protection: {basicAuth: [{user: ann, password: secret}]}}]`
	c.must("deploy", "api", "--", testapp)
	if out := c.run("set", "api", paths).all(); !strings.Contains(out, "--mtls") {
		t.Errorf("callers of a plaintext service were not refused: %s", out)
	}
	c.must("deploy", "api", "--mtls")
	web, ops := route{c.deployCaller("web"), "api"}, route{c.deployCaller("ops"), "api"}
	web.waitFor(t, http.StatusOK, "api-00002")
	ops.waitFor(t, http.StatusOK, "api-00002")

	c.must("set", "api", paths)
	awaitDelete := func(caller route, want int) {
		t.Helper()
		eventually(t, "a DELETE gets "+http.StatusText(want), func() bool {
			code, _ := caller.send(http.MethodDelete)
			return code == want
		})
	}
	awaitDelete(web, http.StatusForbidden)
	awaitDelete(ops, http.StatusOK)
	awaitDelete(route{c.gateway, "api.localhost"}, http.StatusForbidden)
	for path, want := range map[string]int{"/": http.StatusOK, "/env": http.StatusUnauthorized} {
		if code, body, _ := c.get("api", path); code != want {
			t.Errorf("%s: got %d %s, want %d", path, code, body, want)
		}
	}
	allowed := web.startLoad(t)
	c.must("restart", "api")
	allowed.waitMore(20)
	allowed.finish()

	t.Log("a revision that cannot tell callers apart is closed to those that a path limits")
	if out := c.run("deploy", "api", "--no-mtls").all(); !strings.Contains(out, "callers of its paths") {
		t.Errorf("a plaintext revision was not refused: %s", out)
	}
	c.must("deploy", "api", "--no-mtls", "--force")
	web.waitFor(t, http.StatusForbidden, "")
	awaitDelete(ops, http.StatusOK)
}
