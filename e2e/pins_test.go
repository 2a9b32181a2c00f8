package e2e

import (
	"strings"
	"testing"
)

func (w *fixture) wantServing(host, revision string) {
	w.t.Helper()
	if _, body, _ := w.get(host, "/"); !strings.HasPrefix(body, revision) {
		w.t.Fatalf("%s answers %q, want %s", host, body, revision)
	}
}

func TestRelease_ServesUnlessItIsRefusedOrAskedNotTo(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up()
	deploy := func(version string, flags ...string) result {
		return w.run(append([]string{"deploy", "web", "--env", "V=" + version, "--release", "echo migrated to $V"}, flags...)...)
	}
	want := func(r result, code int, migrated string) {
		t.Helper()
		_, rest, _ := strings.Cut(r.all(), "| migrated to ")
		if got, _, _ := strings.Cut(rest, "\n"); r.code != code || got != migrated {
			t.Fatalf("exit code %d and migration %q, want %d and %q:\n%s", r.code, got, code, migrated, r.all())
		}
	}
	w.must("deploy", "web", "--", testapp)
	want(deploy("bad"), 0, "bad")
	w.must("rollback", "web")
	w.wantServing("web", "web-00001")
	want(deploy("fix"), 0, "fix")
	w.wantServing("web", "web-00003")

	w.must("traffic", "web", "web-00003=100")
	want(deploy("refused"), 2, "")
	w.must("traffic", "web", "LATEST=100")

	want(deploy("preview", "--no-traffic", "--tag", "pr12"), 0, "")
	w.wantServing("pr12---web", "web-00004")
	w.must("traffic", "web", "--tag", "pr12-")
	w.wantServing("web", "web-00003")
	want(deploy("main"), 0, "main")
	w.wantServing("web", "web-00005")
	if logs := w.run("logs", "web").stdout; strings.Contains(logs, "migrated to preview") {
		t.Errorf("the preview has run its release command:\n%s", logs)
	}

	want(w.run("deploy", "web", "--no-traffic", "--release", "echo migrated to nowhere; exit 1"), 0, "")
	want(w.run("traffic", "web", "LATEST=100"), 1, "nowhere")
	want(w.run("retry", "web"), 1, "nowhere")
	w.wantServing("web", "web-00005")
	want(deploy("staged", "--no-traffic"), 0, "")
	want(w.run("traffic", "web", "LATEST=100"), 0, "staged")
	w.wantServing("web", "web-00007")
	w.checkHistory("web")
}
