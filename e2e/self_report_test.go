//go:build slow

package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// selfReportingApp is a Python server that reports its database as degraded on request, using only
// the standard library.
const selfReportingApp = `
import http.server, json, os, urllib.request

def report(degraded):
    body = {"dependencies": {"database": {"degraded": degraded, "detail": "pool exhausted"}}}
    urllib.request.urlopen(urllib.request.Request(
        os.environ["FAIRLEAD_SELF_URL"], method="PUT", data=json.dumps(body).encode(),
        headers={"Authorization": "Bearer " + os.environ["FAIRLEAD_SELF_TOKEN"]}))

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path.startswith("/database/"):
            report(float(self.path[len("/database/"):]))
        self.send_response(200)
        self.end_headers()
        self.wfile.write(os.environ["FAIRLEAD_INSTANCE"].encode())
    def log_message(self, *args): pass

http.server.ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
`

func TestSelfReport_DegradedDependencyLowersWeight(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up()
	dir := t.TempDir()
	for name, text := range map[string]string{"app.py": selfReportingApp, "contract.yaml": "dependencies:\n- name: database\n"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	w.must("deploy", "shop", "--instances", "2", "--dir", dir, "--", "python3", "app.py")
	w.must("set", "shop", "health=@"+filepath.Join(dir, "contract.yaml"))
	code, id, _ := w.get("shop", "/database/0.6")
	if code != 200 {
		t.Fatalf("response = %d %q, want 200", code, id)
	}
	eventually(t, "the self-report degrades the instance", func() bool {
		s := w.instances("shop")[id]
		return s.Verdict == "degraded" && s.Rule == "dependency-degraded"
	})

	explanation := w.must("explain", "shop/"+id).stdout
	for _, want := range []string{"dependency database as 60% degraded", "database degraded by 60.0% (pool exhausted); configured effect: weight"} {
		if !strings.Contains(explanation, want) {
			t.Errorf("explain output lacks %q:\n%s", want, explanation)
		}
	}
	for other, s := range w.instances("shop") {
		if other != id && s.Verdict != "eligible" {
			t.Errorf("other instance = %+v, want eligible", s)
		}
	}
	eventually(t, "the instance reports a healthy database", func() bool {
		_, answered, _ := w.get("shop", "/database/0")
		return answered == id
	})

	eventually(t, "the instance is eligible again", func() bool { return w.instances("shop")[id].Verdict == "eligible" })
}
