//go:build cloud

package e2e

import (
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

func TestGate_WithPrometheus(t *testing.T) {
	t.Parallel()
	w, address := newFixture(t), porttest.Free(t)
	w.up("--min-ready", "200ms", "--prometheus-url", "http://"+address)
	w.must("deploy", "web", "--", testapp)
	w.startLoad("web", "/", 2)
	release := func(label, gate string) result {
		return w.run("deploy", "web", "--env", "LABEL="+label, "--gate", gate, "-o", "json",
			"--canary", "50", "--step-duration", "5s", "--warm-up", "1s", "--min-requests", "1", "--on-inconclusive", "promote")
	}
	want := func(r result, code int, texts ...string) {
		t.Helper()
		for _, text := range texts {
			if r.code != code || !strings.Contains(r.stdout, text) {
				t.Fatalf("exit %d, want %d with %q:\n%s", r.code, code, text, r.all())
			}
		}
	}
	const served = `sum(fairlead_gateway_requests_total{service="$service",revision="$revision"})`

	want(release("a", served+" > 0"), 1, "GateUnavailable", "cannot reach Prometheus")
	w.startPrometheus(address)
	eventually(t, "the held canary passes", func() bool { return w.status("web").serving() == "web-00002" })

	want(release("b", served+" < 1"), 1, "GateFailed", `revision=\"web-00003\"`)
	want(release("c", "no_such_metric < 1"), 1, "GateUnavailable", "no result")
	w.must("abort", "web")
	want(release("d", "no_such_function(up) < 1"), 1, "GateUnavailable", "the query is invalid")
}
