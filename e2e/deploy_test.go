package e2e

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

func TestDeploy_PrintsStepsAndURL(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up()
	out := w.must("deploy", "hello", "--", testapp).stdout
	at := 0
	for _, step := range []string{"queue", "install", "instances", "ready", "routes", "finalize"} {
		i := strings.Index(out[at:], step)
		if i < 0 {
			t.Fatalf("step %s is missing or out of order:\n%s", step, out)
		}
		at += i
	}
	for _, want := range []string{"http://hello.localhost:", "curl -H 'Host: hello.localhost' http://" + w.gateway + "/"} {
		if !strings.Contains(out, want) {
			t.Errorf("deploy output lacks %q:\n%s", want, out)
		}
	}
	if code, body, _ := w.get("hello", "/"); code != 200 || !strings.Contains(body, "hello-00001") {
		t.Errorf("response = %d %q, want 200 from hello-00001", code, body)
	}
}

func TestDeploy_NewRevisionLosesNoRequest(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up()
	w.must("deploy", "hello", "--instances", "2", "--", testapp)
	l := w.startLoad("hello", "/", 8)
	l.waitMore(100)
	w.must("deploy", "hello", "--env", "GREETING=hi")
	l.waitMore(100)
	seen := l.finish()
	if seen["hello-00001"] == 0 || seen["hello-00002"] == 0 {
		t.Errorf("responses = %v, want some from both revisions", seen)
	}
	s := w.status("hello")
	if s.serving() != "hello-00002" || s.Generation != 2 || s.ObservedGeneration != 2 {
		t.Errorf("status = %+v, want hello-00002 serving at generation 2", s)
	}
}

func TestDeploy_CrashingRevisionIsNotPromoted(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up()
	w.must("deploy", "hello", "--", testapp)
	l := w.startLoad("hello", "/", 2)
	r := w.run("deploy", "hello", "--ready-timeout", "8s", "--", testapp, "-exit-after", "1500ms")
	if r.code != 1 {
		t.Fatalf("exit %d, want 1:\n%s", r.code, r.all())
	}
	for _, want := range []string{"ready", "exit status 7", "testapp exiting: -exit-after elapsed", "hello-00001"} {
		if !strings.Contains(r.all(), want) {
			t.Errorf("deploy output lacks %q:\n%s", want, r.all())
		}
	}
	seen := l.finish()
	if len(seen) != 1 {
		t.Errorf("responses = %v, want only hello-00001", seen)
	}
	s := w.status("hello")
	if s.serving() != "hello-00001" || s.Deployment.Error == "" || s.Deployment.RetryAt != "" {
		t.Errorf("status = %+v, want hello-00001 serving, a deploy error and no retry", s)
	}
}

func TestDeploy_ReportsWrongListenAddress(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ listen, want string }{
		"another port": {"127.0.0.1:9", "127.0.0.1:"},
		"::1 only":     {"[::1]:$(PORT)", "::1"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newFixture(t)
			w.up()
			if c.listen == "127.0.0.1:9" {
				c.listen = porttest.Free(t)
				c.want = c.listen
			}
			r := w.run("deploy", "hello", "--ready-timeout", "4s", "--", testapp, "-listen", c.listen)
			if r.code != 1 || !strings.Contains(r.all(), c.want) {
				t.Errorf("exit %d, want 1 and %q:\n%s", r.code, c.want, r.all())
			}
		})
	}
}

func TestDeploy_RebuiltBinaryCreatesRevision(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up()
	w.must("deploy", "hello", "--", testapp)
	if r := w.must("deploy", "hello", "--", testapp); !strings.Contains(r.all(), "hello-00001") {
		t.Errorf("redeploying the same file did not report hello-00001:\n%s", r.all())
	}
	w.must("deploy", "hello", "--", testapp2)
	if _, body, _ := w.get("hello", "/"); !strings.HasPrefix(body, "hello-00002") || !strings.HasSuffix(body, " 2\n") {
		t.Errorf("response = %q, want version 2 from hello-00002", body)
	}
}

func TestDeploy_NoTrafficIsReachableByTag(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up()
	w.must("deploy", "hello", "--", testapp)
	w.must("deploy", "hello", "--no-traffic", "--tag", "next", "--env", "A=b")
	if _, body, _ := w.get("hello", "/"); !strings.HasPrefix(body, "hello-00001") {
		t.Errorf("untagged response = %q, want hello-00001", body)
	}
	if _, body, _ := w.get("next---hello", "/"); !strings.HasPrefix(body, "hello-00002") {
		t.Errorf("tagged response = %q, want hello-00002", body)
	}
}

func TestScaleAndRestart_LoseNoRequest(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up("--zones", "a,b,c")
	w.must("deploy", "hello", "--", testapp)
	l := w.startLoad("hello", "/", 4)
	w.must("scale", "hello", "3")
	s := w.status("hello")
	zones := map[string]bool{}
	before := map[string]bool{}
	for _, i := range s.Instances {
		if i.State == "live" {
			zones[i.Zone], before[i.ID] = true, true
		}
	}
	if len(zones) != 3 {
		t.Errorf("instances = %+v, want one in each of three zones", s.Instances)
	}
	w.must("restart", "hello")
	live := 0
	for _, i := range w.status("hello").Instances {
		if i.State != "live" {
			continue
		}
		live++
		if before[i.ID] {
			t.Errorf("%s was not restarted", i.ID)
		}
		if i.Revision != "hello-00001" {
			t.Errorf("restart changed the revision: %+v", i)
		}
	}
	if live != 3 {
		t.Errorf("%d live instances after the restart, want 3", live)
	}
	w.must("scale", "hello", "1")
	l.waitMore(50)
	l.finish()
}

func TestDelete_StopsServiceAndFreesName(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up()
	w.must("deploy", "hello", "--", testapp)
	pid := w.status("hello").Instances[0].Pid
	w.must("delete", "hello")
	if code, _, _ := w.get("hello", "/"); code != http.StatusNotFound {
		t.Errorf("status code after deletion = %d, want 404", code)
	}
	if r := w.run("status", "hello"); r.code != 2 && r.code != 1 || !strings.Contains(r.all(), "hello") {
		t.Errorf("exit %d:\n%s", r.code, r.all())
	}
	if alive(pid) {
		t.Errorf("process %d still runs", pid)
	}
	out := w.must("deploy", "hello", "--", testapp).stdout
	for _, step := range []string{"queue", "install", "instances", "ready", "routes", "finalize"} {
		if !strings.Contains(out, step) {
			t.Errorf("step %s was not run:\n%s", step, out)
		}
	}
	if _, body, _ := w.get("hello", "/"); !strings.HasPrefix(body, "hello-00001") {
		t.Errorf("response of the recreated service = %q, want hello-00001", body)
	}
}

func TestLogs_Follow(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up()
	w.must("deploy", "hello", "--", testapp)
	logs := w.start("logs", "hello", "-f")
	logs.waitFor("testapp 1 starting")
	w.get("hello", "/headers")
	logs.waitFor("GET /headers")
}

func TestLogs_SurviveInstanceCrash(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up()
	w.must("deploy", "hello", "--", testapp, "-exit-after", "5s") // ready by then
	eventually(t, "the instance is restarted", func() bool {
		s := w.status("hello")
		return len(s.Instances) > 0 && s.Instances[0].Restarts > 0 && s.Instances[0].State == "live"
	})

	out := w.must("logs", "hello").stdout
	for _, want := range []string{"testapp exiting: -exit-after elapsed", "process exited: exit status 7"} {
		if !strings.Contains(out, want) {
			t.Errorf("logs lack %q:\n%s", want, out)
		}
	}
}

func TestGateway_SetsForwardingHeaders(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up()
	w.must("deploy", "hello", "--host-name", "shop.example.com", "--", testapp)
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+w.gateway+"/headers", nil)
	if err != nil {
		t.Fatal(err)
	}
	req.Host = "shop.example.com"
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"X-Forwarded-For: 127.0.0.1", "X-Forwarded-Host: shop.example.com", "X-Forwarded-Proto: http", "X-Request-Id: "} {
		if !strings.Contains(strings.ToLower(string(body)), strings.ToLower(want)) {
			t.Errorf("forwarded headers lack %q:\n%s", want, body)
		}
	}
	if code, body, _ := w.get("missing", "/"); code != 404 || !strings.Contains(body, "fairlead get") {
		t.Errorf("response = %d %q, want a 404 with advice", code, body)
	}
}

func TestDelete_ReportsForcedKill(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up()
	w.must("deploy", "hello", "--grace-period", "1s", "--", "sh", "-c", `trap "" TERM; "$0"; sleep 700`, testapp)
	if r := w.must("delete", "hello"); !strings.Contains(r.stdout+r.stderr, "1 had to be killed") {
		t.Errorf("delete did not report the forced kill:\n%s%s", r.stdout, r.stderr)
	}
}
