package gateway_test

import (
	"fmt"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// withdrawn leaves the old revision of a [trialRoute] only its assets.
func withdrawn(r *routing.Route) {
	r.Splits[0], r.Splits[1].Baseline = r.Splits[0].ReducedTo(routing.Assets), ""
}

func TestAssets_HideTheErrorsOfAFormerRevision(t *testing.T) {
	t.Parallel()
	r, _, _ := startTrial(t, withdrawn)
	for path, want := range map[string]string{"/app.3f2a1b4c.js?new=404&old=500": "404 new rescue", "/?new=500": "500 new"} {
		if got := <-r.inBackground("GET", path, ""); got != want {
			t.Errorf("%s got %q, want %q", path, got, want)
		}
	}
}

func TestAssets_CountAsMissingOnlyIfNoRevisionHasThem(t *testing.T) {
	t.Parallel()
	r, _, _ := startTrial(t, withdrawn)
	w := r.startReporting(sameAddress)
	for _, query := range []string{"new=404", "new=404", "new=404", "new=404&old=404"} {
		r.get("hello.localhost", "/app.3f2a1b4c.js?"+query)
	}
	until(t, "the reports", func() bool { return w.counts("old")[0] == 4 && w.counts("new")[0] > 0 })
	w.mu.Lock()
	defer w.mu.Unlock()
	if got := w.sums["new"].GetClientErrors(); got != 1 {
		t.Errorf("the new revision is charged with %d client errors, want 1", got)
	}
}

func TestAssets_ComeFromAnyRunningRevision(t *testing.T) {
	t.Parallel()
	for name, edit := range map[string]func(*routing.Route){
		"a trial":           nil,
		"a standby":         func(r *routing.Route) { r.Splits[1].Baseline = "" },
		"a former revision": withdrawn,
		"a split":           func(r *routing.Route) { *r = canary("hello", 50) },
	} {
		r, revisionSide, baselineSide := startTrial(t, edit)
		answer := func(host, path string) string {
			resp, body := r.get(host+"hello.localhost", path)
			return fmt.Sprint(resp.StatusCode, " ", body[:3])
		}
		const rounds = 20
		for range rounds {
			for path, want := range map[string]string{"/app.3f2a1b4c.js?new=404": "200 old", "/app.3f2a1b4c.js?old=404": "200 new"} {
				if got := answer("", path); got != want {
					t.Fatalf("%s: %s got %q, want %q", name, path, got, want)
				}
			}
		}
		for request, want := range map[[2]string]int64{
			{"", "/app.3f2a1b4c.js?new=404&old=404"}:            2,
			{"", "/report.pdf?new=404&old=404"}:                 1,
			{"", "/_next/static/../../removed?new=404&old=404"}: 1,
			{"next---", "/app.3f2a1b4c.js?new=404"}:             1,
		} {
			before := revisionSide.requests.Load() + baselineSide.requests.Load()
			got := answer(request[0], request[1])
			if n := revisionSide.requests.Load() + baselineSide.requests.Load() - before; got[:3] != "404" || n != want {
				t.Errorf("%s: %v got %q after %d attempts, want 404 after %d", name, request, got, n, want)
			}
		}
	}
}

func TestAssets_DoNotWaitForABusyRevision(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	h := r.host("h1")
	h.offer(instance{ID: "old", Service: "hello", Revision: revision("hello", 1), Address: r.backend(named("old"))}, 0)
	h.offer(instance{ID: "new", Service: "hello", Revision: revision("hello", 2), Address: r.backend(&side{name: "new"})}, 4)
	r.tables.publish(1, trialRoute())
	h.synced()
	if got := <-r.inBackground("GET", "/app.3f2a1b4c.js?new=404", ""); got != "404 new rescue" {
		t.Errorf("got %q", got)
	}
}
