//go:build integration

package e2e

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
)

// deployShell deploys a service that runs script before it serves.
func (w *fixture) deployShell(name, script string, flags ...string) {
	w.t.Helper()
	w.must(append(append([]string{"deploy", name}, flags...), "--", "sh", "-c", script+"; exec "+testapp)...)
}

// awaitLogs waits until the output of a logs command has text exactly n times.
func (w *fixture) awaitLogs(n int, text string, args ...string) {
	w.t.Helper()
	eventually(w.t, strconv.Itoa(n)+" times "+text+" in the logs of "+strings.Join(args, " "), func() bool {
		return strings.Count(w.must(append([]string{"logs"}, args...)...).stdout, text) == n
	})
}

func TestLogs_OutliveInstancesRevisionsAndSecrets(t *testing.T) {
	t.Parallel()
	w, exported := newFixture(t), newOutputBuffer()
	collector := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { _, _ = io.Copy(exported, r.Body) }))
	t.Cleanup(collector.Close)
	flags := []string{"--min-ready", "100ms", "--otlp-logs-endpoint", collector.URL}
	server := w.up(flags...)
	w.must("secret", "set", "key", "--from-file", writeProgram(t, "key", "quince"))
	w.deployShell("web", "echo one timeout $KEY", "--secret", "KEY=key")
	w.must("restart", "web")
	w.awaitLogs(2, "one timeout [redacted]", "web", "--since", "1h")

	w.must("secret", "set", "key", "--from-file", writeProgram(t, "key", "medlar"))
	w.deployShell("web", "echo two timeout $KEY", "--secret", "KEY=key")
	w.deployShell("web", "echo three")
	w.must("rollback", "web")
	w.awaitLogs(1, "three", "web", "--revision", rev3("web"))
	eventually(t, "the first revision can be deleted", func() bool { return w.run("delete", "web", "--revision", rev1("web")).code == 0 })
	server.signal(os.Interrupt)
	if err := server.wait(); err != nil {
		t.Fatal(err)
	}
	w.up(flags...)
	eventually(t, "the host has connected", func() bool { return w.run("logs", "web").code == 0 })

	w.awaitLogs(2, "one timeout [redacted]", "web", "--revision", rev1("web"))
	found := w.must("logs", "web", "--since", "3d", "--grep", "timeout").stdout
	if !strings.Contains(found, "one timeout") || !strings.Contains(found, "two timeout") || strings.Contains(found, "testapp") {
		t.Errorf("the search found:\n%s", found)
	}
	if r := w.must("logs", "web", "--grep", "quin|medl"); r.stdout != "" || !strings.Contains(r.stderr, "no log lines of web") {
		t.Errorf("a search for secrets gave:\n%s", r.all())
	}
	eventually(t, "the collector has the lines", func() bool { return strings.Contains(exported.String(), "two timeout [redacted]") })
	if all := exported.String(); strings.Contains(all, "quince") || strings.Contains(all, "medlar") {
		t.Error("the collector received a secret")
	}
	for want, args := range map[string][]string{
		"invalid pattern":          {"logs", "web", "--grep", "("},
		"and no host has its logs": {"logs", "web", "--revision", "web-00099"},
	} {
		if r := w.run(args...); r.code != 2 || !strings.Contains(r.stderr, want) {
			t.Errorf("%v: exit %d\n%s", args, r.code, r.all())
		}
	}

	w.must("delete", "web")
	w.deployShell("web", "echo successor")
	for _, selection := range []string{"--since=3d", "--grep=.", "--revision=" + rev1("web"), "--revision=" + rev2("web")} {
		if out := w.run("logs", "web", selection).stdout; strings.Contains(out, "timeout") {
			t.Errorf("with %s, the logs of the deleted service passed to its successor:\n%s", selection, out)
		}
	}
}

func TestLogs_OutliveAJobsHistory(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up()
	w.must("job", "deploy", "report", "--history-limit", "1", "--", "sh", "-c", "echo timeout in $FAIRLEAD_RUN; echo other")
	first := w.jobRun(0, "run", "report", "--wait").GetName()
	w.jobRun(0, "run", "report", "--wait")
	w.jobRun(0, "run", "report", "--wait")
	eventually(t, "the first run is forgotten", func() bool { return w.run("status", first).code != 0 })
	w.awaitLogs(1, "timeout in "+first, first)
	w.awaitLogs(3, "[task 0]", "report", "--since", "3d", "--grep", "timeout")
	w.awaitLogs(1, "timeout", "report")
	if r := w.run("logs", "report-00099"); r.code != 2 {
		t.Errorf("logs of a run that never was: exit %d\n%s", r.code, r.all())
	}
}

func TestLogs_KeepLongLinesAndBursts(t *testing.T) {
	t.Parallel()
	const count = 600_000
	w, dir := newFixture(t), t.TempDir()
	w.up("--log-max-size", "1Gi")
	long, _ := json.Marshal(map[string]string{"body": strings.Repeat("x", 100_000)})
	filler := strings.Repeat("y", 80)
	w.must("deploy", "burst", "--", "sh", "-c", "(cat "+writeProgram(t, "long", string(long)+"\n")+
		"; until [ -e "+dir+"/go ]; do sleep 0.1; done; seq -f '%.0f "+filler+"' "+strconv.Itoa(count)+") & exec "+testapp+" >/dev/null 2>&1")
	w.awaitLogs(1, "\n"+string(long)+"\n", "burst")

	follower := w.start("logs", "burst", "--follow")
	follower.waitFor(`{"body"`)
	if err := os.WriteFile(filepath.Join(dir, "go"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the last line has arrived", func() bool { return strings.Contains(follower.out.tail(1), strconv.Itoa(count)+" y") })
	next := 1
	for line := range strings.Lines(follower.out.String()) {
		if line == strconv.Itoa(next)+" "+filler+"\n" {
			next++
		}
	}
	if next != count+1 {
		t.Errorf("line %d is missing", next)
	}
}
