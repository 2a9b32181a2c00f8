package e2e

import (
	"regexp"
	"strings"
	"syscall"
	"testing"
)

// TestRequests_AreShownLiveAndAfterARestart uses a program that fails every second request.
func TestRequests_AreShownLiveAndAfterARestart(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	up := w.up("--min-ready", "200ms")
	w.must("deploy", "web", "--env", "FAIL_EVERY=2", "--", testapp)
	tap := w.start("tap", "web", "--status", "5xx", "--count", "1")
	tap.waitFor("waiting for requests")
	for range 10 {
		w.get("web", "/orders/12345?token=hunter2")
	}
	line := tap.waitFor("GET /orders/*")
	if err := tap.wait(); err != nil || !regexp.MustCompile(`500  GET /orders/\* .* caller=gateway/\S+ revision=web-00001 instance=\w+ id=\w+`).MatchString(line) {
		t.Errorf("tap printed %q, and ended with %v", line, err)
	}
	eventually(t, "top has all requests", func() bool {
		return strings.Contains(w.must("top", "web", "--path", "/orders").stdout, "10 requests ended")
	})
	if out := w.must("top", "web", "-o", "json").stdout; strings.Contains(out, "hunter2") || strings.Contains(out, "/12345") {
		t.Errorf("top shows the query or the identifier:\n%s", out)
	}
	eventually(t, "the deploy is in the history", func() bool { return strings.Contains(w.must("top", "web", "--since", "1h").stdout, "done") })

	up.signal(syscall.SIGTERM)
	if err := up.wait(); err != nil {
		t.Fatal(err)
	}
	w.up("--min-ready", "200ms")
	recorded := regexp.MustCompile(`(?s)GET /orders/\* +500 +web-00001 +[1-9].*deploy +web-00001 .*done`)
	eventually(t, "the history has been read", func() bool { return recorded.MatchString(w.run("top", "web", "--since", "1d").stdout) })
	if out := w.must("explain", "web").stdout; !strings.Contains(out, "most often GET /orders/*") {
		t.Errorf("explain printed:\n%s", out)
	}
}
