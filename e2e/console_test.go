//go:build slow

package e2e

import (
	"encoding/json"
	"maps"
	"net/http"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
	"github.com/fairlead-platform/fairlead/internal/testutil/tlstest"
)

// The tests in Chromium are not parallel, because the browser keeps a CPU busy.

// browse runs a script of testdata/console, which gets the given settings besides those of the fixture.
func (w *fixture) browse(script string, settings map[string]any) {
	w.t.Helper()
	all := map[string]any{"binary": fairlead, "gateway": w.gateway, "api": w.api}
	maps.Copy(all, settings)
	text, err := json.Marshal(all)
	if err != nil {
		w.t.Fatal(err)
	}
	cmd := exec.CommandContext(w.t.Context(), "browser-node", filepath.Join("testdata/console", script), string(text))
	cmd.Env, cmd.Stdout, cmd.Stderr = w.env(), w.t.Output(), w.t.Output()
	if err := cmd.Run(); err != nil {
		w.t.Fatalf("%s: %v", script, err)
	}
}

func TestConsole_IncidentInChromium(t *testing.T) {
	w := newFixture(t)
	up := w.up("--zones", "a,b,c", "--region", "eu", "--min-ready", "1s")
	up.waitFor("console http://" + w.ops + "/console/")
	w.browse("journey.js", map[string]any{"pid": up.cmd.Process.Pid})
}

func TestConsole_CandorInChromium(t *testing.T) {
	w := newFixture(t)
	cert, key := tlstest.Files(t, 48*time.Hour, "shop.localhost")
	up := w.up("--zones", "a,b", "--min-ready", "1s", "--https", porttest.Free(t), "--no-https-redirect", "--tls-cert", cert, "--tls-key", key)
	w.browse("candor.js", map[string]any{"pid": up.cmd.Process.Pid})
}

// TestConsole_NextDayInChromium has three releases fail in different ways, and restarts Fairlead before anyone looks.
func TestConsole_NextDayInChromium(t *testing.T) {
	w := newFixture(t)
	up := w.up("--min-ready", "1s")
	program, err := filepath.Abs("testdata/console/workload.py")
	if err != nil {
		t.Fatal(err)
	}
	user := func(name string) workstation {
		token := strings.TrimSpace(w.must("auth", "add-user", name, "--role", "admin", "--quiet").stdout)
		return workstation{w, []string{"FAIRLEAD_API=" + w.api, "FAIRLEAD_TOKEN=" + token}}
	}
	ann, bob := user("ann"), user("bob")
	for _, service := range []string{"shop", "search", "mail"} {
		ann.expect(0, rev1(service), "deploy", service, "--", "python3", program)
	}
	ann.expect(1, "mail-00002", "deploy", "mail", "--", "sh", "-c", "echo cannot read smtp.conf; exit 3")

	w.releaseBrokenPath(bob, "shop", "/cart")
	w.releaseBrokenPath(bob, "search", "/find?q=shoes") // a request with a query is not rehearsed, so this one goes live

	up.signal(syscall.SIGTERM)
	if err := up.wait(); err != nil {
		t.Fatal(err)
	}
	w.up("--min-ready", "1s")
	w.browse("morning.js", nil)
}

// releaseBrokenPath deploys a second revision that fails the only path that clients request, and waits for its verdict.
func (w *fixture) releaseBrokenPath(author workstation, service, path string) {
	clients := w.startLoad(service, path, 2) // its results are not checked, because the program does not name its revision
	defer clients.stop()
	clients.waitMore(100)
	_ = author.start("", "deploy", service, "--env", "BROKEN_PATH="+path).wait() // it may return before the verdict
	type change struct{ Revision, State string }
	eventually(w.t, rev2(service)+" has failed", func() bool {
		var history struct{ Changes []change }
		err := json.Unmarshal([]byte(w.must("rollout", "history", service, "-o", "json").stdout), &history)
		return err == nil && slices.Contains(history.Changes, change{rev2(service), "failed"})
	})
}

func TestConsole_StandbyInChromium(t *testing.T) {
	c := newHACluster(t)
	c.browse("standby.js", map[string]any{
		"standbyData": c.b.data, "standbyOps": c.b.ops, "leaderPID": c.a.cmd.Process.Pid, "secondHostPID": c.hosts[1].cmd.Process.Pid,
	})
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
