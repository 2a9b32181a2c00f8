//go:build integration

package e2e

import (
	"net/http"
	"strings"
	"testing"
	"time"
)

// The release answers 200 to everything, but with a body that its caller does not understand.
func TestRollout_UndoesAReleaseThatBreaksItsCaller(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up("--min-ready", "200ms")
	w.must("deploy", "api", "--env", "LABEL=good", "--", testapp)
	w.must("deploy", "web", "--env", "NEEDS=http://api/label", "--", testapp)
	works := func() bool {
		code, _, _, _ := w.tryGet("web", "/needs")
		return code == http.StatusOK
	}
	eventually(t, "web can call api", works)
	w.startLoad("web", "/needs", 2).waitMore(1000)

	for _, flags := range []string{"--canary 25 --step-duration 10m", "--verify"} {
		began := time.Now()
		r := w.run(append([]string{"deploy", "api", "--env", "LABEL=renamed", "-o", "json"}, strings.Fields(flags)...)...)
		if r.code != 1 || !strings.Contains(r.stdout, `"BreaksCaller"`) || !strings.Contains(r.stdout, "its caller web") {
			t.Fatalf("%s: exit %d, want a rollback that names the caller:\n%s", flags, r.code, r.all())
		}
		t.Logf("%s: the command took %s", flags, time.Since(began).Round(time.Second))
		eventually(t, "web works again", works)
	}
	w.checkHistory("api")
}
