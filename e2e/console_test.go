//go:build slow

package e2e

import (
	"encoding/json"
	"net/http"
	"os/exec"
	"strconv"
	"strings"
	"testing"
)

func TestConsole_IncidentInChromium(t *testing.T) {
	w := newFixture(t) // not parallel, because the browser keeps a CPU busy
	up := w.up("--zones", "a,b,c", "--region", "eu", "--min-ready", "1s")
	up.waitFor("console http://" + w.ops + "/console/")
	journey := exec.CommandContext(t.Context(), "browser-node", "testdata/console/journey.js", fairlead, w.gateway, w.api, strconv.Itoa(up.cmd.Process.Pid))
	journey.Env = w.env()
	if out, err := journey.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
}

func TestConsole_ServedByTheCLI(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	up := w.up()
	token := strings.TrimSpace(w.must("auth", "add-user", "guest", "--role", "viewer", "--quiet").stdout)
	cmd := exec.Command(fairlead, "cluster", "console", "--api", w.api, "--listen", "127.0.0.1:0", "--print-url")
	cmd.Env = append(w.env(), "FAIRLEAD_TOKEN="+token)
	session := signIn(t, w.startCommand(cmd).waitFor("/console/#"))

	var reply struct{ Name, Code string }
	if session.call(t, "UserAPIService/WhoAmI", &reply); reply.Name != "guest" {
		t.Errorf("WhoAmI = %+v, want guest", reply)
	}
	if session.call(t, "FailoverAPIService/ConfirmFailover", &reply); reply.Code != "permission_denied" {
		t.Errorf("a viewer's change got code %q, want permission_denied", reply.Code)
	}
	up.kill()
	if session.call(t, "UserAPIService/WhoAmI", &reply); reply.Code != "unavailable" {
		t.Errorf("without a control plane: code %q, want unavailable", reply.Code)
	}
	w.up()
	reply.Name = ""
	if session.call(t, "UserAPIService/WhoAmI", &reply); reply.Name != "guest" {
		t.Errorf("after a restart of the control plane: %+v, want guest", reply)
	}
}

// consoleSession calls the API as the console's pages do.
type consoleSession struct{ url, Token string }

func signIn(t *testing.T, link string) consoleSession {
	t.Helper()
	base, code, _ := strings.Cut(strings.TrimSpace(link), "#/?code=")
	session := consoleSession{url: base}
	consoleSession{base, code}.post(t, "session", &session)
	return session
}

func (s consoleSession) call(t *testing.T, procedure string, reply any) {
	t.Helper()
	s.post(t, "api/"+procedure, reply)
}

func (s consoleSession) post(t *testing.T, path string, reply any) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, s.url+path, strings.NewReader("{}"))
	if err != nil {
		t.Fatal(err)
	}
	req.Header = http.Header{"Authorization": {"Bearer " + s.Token}, "Content-Type": {"application/json"}}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if err := json.NewDecoder(resp.Body).Decode(reply); err != nil {
		t.Fatalf("%s: %s: %v", path, resp.Status, err)
	}
}
