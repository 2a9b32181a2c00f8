package e2e

import (
	"strings"
	"testing"
)

func TestAutoscale_UpAndDown(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up("--min-ready", "250ms")
	live := func(revision string) (n int) {
		for _, i := range w.status("hello").Instances {
			if i.State == "live" && i.Revision == revision {
				n++
			}
		}
		return n
	}
	// Each instance takes two requests at a time, so most of the first ones are queued.
	w.must("deploy", "hello", "--min-instances", "0", "--max-instances", "4", "--concurrency", "2", "--idle-timeout", "2s", "--", testapp)
	eventually(t, "the service sleeps", func() bool { return live("hello-00001") == 0 })
	load := w.startLoad("hello", "/sleep?for=100ms", 12)
	eventually(t, "the service is at its maximum", func() bool {
		return live("hello-00001") == 4 && strings.Contains(w.must("explain", "hello", "-o", "json").stdout, `"AtMaximum"`)
	})
	if out := w.must("deploy", "hello", "--env", "N=2").stdout; !strings.Contains(out, "4 instances") {
		t.Errorf("the new revision did not start at the current count:\n%s", out)
	}
	load.waitMore(20)
	load.finish()
	eventually(t, "the service sleeps again", func() bool { return live("hello-00002") == 0 })
	if got := w.status("hello").Generation; got != 2 {
		t.Errorf("generation = %d, want 2", got)
	}
	w.must("scale", "hello", "2")
	if out := w.must("status", "hello").stdout; live("hello-00002") != 2 || strings.Contains(out, "autoscaling") {
		t.Errorf("a fixed count did not turn autoscaling off:\n%s", out)
	}
}
