//go:build integration

package e2e

import (
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func TestCredentials_StayOutOfUploadsAndLogs(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up()
	env := writeProgram(t, ".env", "PASS=plumtree\nURL=amqp://u:${PASS}@b/\n")
	site := filepath.Dir(env)
	for name, content := range map[string]string{".gitignore": ".env\ndeploy.key\nbuilt.js\n", "deploy.key": "x", "built.js": "x"} {
		if err := os.WriteFile(filepath.Join(site, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	w.must("secret", "set", "key", "--from-file", writeProgram(t, "key", "quince"))
	w.must("deploy", "site", "--source", site, "--env-file", env, "--secret", "A=key", "--",
		"sh", "-c", "echo $URL >url; echo have $PASS and $A; echo token $FAIRLEAD_SELF_TOKEN; exec python3 -m http.server $PORT")
	for path, want := range map[string]int{"/.env": http.StatusNotFound, "/deploy.key": http.StatusNotFound, "/built.js": http.StatusOK} {
		if code, _, _ := w.get("site", path); code != want {
			t.Errorf("GET %s = %d, want %d", path, code, want)
		}
	}
	if _, body, _ := w.get("site", "/url"); body != "amqp://u:plumtree@b/\n" {
		t.Errorf("URL = %q", body)
	}
	eventually(t, "the logs have the redacted line", func() bool {
		logs := w.must("logs", "site").stdout
		return strings.Contains(logs, "have [redacted] and [redacted]") && strings.Contains(logs, ".[redacted]\n")
	})
}

func TestCredentials_AViewerSeesNoneInARoute(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up()
	w.must("deploy", "web", "--", testapp)
	w.must("apply", "-f", writeProgram(t, "route.yaml", `
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec:
  parentRefs: [{name: fairlead}]
  hostnames: [api.example.com]
  rules:
    - matches: [{headers: [{name: X-Api-Key, value: plum}, {name: X-Color, value: mauve}]}]
      filters: [{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: Authorization, value: Bearer plum}]}}]
      backendRefs: [{name: web}]
`))
	token := strings.TrimSpace(w.must("auth", "add-user", "guest", "--role", "viewer", "--quiet").stdout)
	for _, what := range []string{"httproute/web", "httproutes"} {
		viewer := exec.Command(fairlead, "get", what, "-o", "yaml", "--api", w.api)
		viewer.Env = append(w.env(), "FAIRLEAD_TOKEN="+token)
		export, err := viewer.Output()
		if err != nil || strings.Contains(string(export), "plum") || !strings.Contains(string(export), "mauve") {
			t.Fatalf("a viewer gets %v:\n%s", err, export)
		}
		if r := w.run("apply", "-f", writeProgram(t, "export.yaml", string(export))); r.code != 2 {
			t.Errorf("applying a viewer's export: %+v", r)
		}
	}
	if own := w.must("get", "httproute/web", "-o", "yaml").stdout; strings.Count(own, "plum") != 2 {
		t.Errorf("an administrator gets:\n%s", own)
	}
}

func TestRollback_KeepsRotatedSecrets(t *testing.T) {
	t.Parallel()
	for name, target := range map[string][]string{"service": {"shop-web"}, "application": {"--app", "shop"}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w, migrations := newFixture(t), writeProgram(t, "migrations", "")
			w.up()
			set := func(value string) { w.must("secret", "set", "key", "--from-file", writeProgram(t, "key", value)) }
			deploy := func(version string) {
				w.must("deploy", "shop-web", "--app", "shop", "--source", filepath.Dir(writeProgram(t, "version", version)),
					"--secret", "A=key", "--secret", "B=key:1", "--release", "cat version >>"+migrations, "--",
					"sh", "-c", "echo $(cat version) $A $B >index.html; exec python3 -m http.server $PORT")
			}
			serves := func(want string) {
				t.Helper()
				if _, body, _ := w.get("shop-web", "/"); body != want+"\n" {
					t.Fatalf("the service answers %q, want %q", body, want)
				}
			}
			rollback := append([]string{"rollback"}, target...)
			set("old")
			deploy("1")
			deploy("2")
			set("new")
			deploy("3")
			w.must(rollback...)
			serves("2 new old")
			w.must(rollback...)
			serves("1 new old")
			deploy("4")
			serves("4 new old")
			set("wrong")
			w.must("deploy", "shop-web")
			if r := w.run(rollback...); r.code != 2 {
				t.Errorf("a rollback that would change nothing: %+v", r)
			}
			w.must(append(rollback, "--old-secrets")...)
			serves("4 new old")
			if ran, err := os.ReadFile(migrations); string(ran) != "12344" {
				t.Errorf("the release commands that ran are %q, %v; want none for a rollback", ran, err)
			}
		})
	}
}
