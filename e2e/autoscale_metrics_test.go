//go:build slow

package e2e

import "testing"

func TestAutoscale_ByRequestRateAndCPU(t *testing.T) {
	t.Parallel()
	// One client at a time needs only one instance by concurrency. The targets are low enough for any machine to exceed.
	for _, target := range []string{"--target-rps", "--target-cpu"} {
		t.Run(target, func(t *testing.T) {
			t.Parallel()
			w := newFixture(t)
			w.up("--min-ready", "250ms")
			awaitLive := func(description string, want int) {
				eventually(t, description, func() bool {
					live := 0
					for _, i := range w.status("hello").Instances {
						if i.State == "live" {
							live++
						}
					}
					return live == want
				})
			}
			w.must("deploy", "hello", target, "1", "--max-instances", "2", "--idle-timeout", "2s", "--", testapp)
			awaitLive("the idle service sleeps", 0)
			load := w.startLoad("hello", "/spin", 1)
			awaitLive("a request wakes it, and it grows", 2)
			load.waitMore(10)
			load.finish()
			awaitLive("it shrinks, and sleeps again", 0)
		})
	}
}
