package e2e

import (
	"net/http"
	"testing"
)

func TestAssets_OutliveTheirRelease(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up("--min-ready", "100ms")
	const first, second, third = "app.1a1a1a1a.js", "app.2b2b2b2b.js", "app.3c3c3c3c.js"
	const fourth, fifth, sixth = "app.4d4d4d4d.js", "app.5e5e5e5e.js", "app.6f6f6f6f.js"
	canary := func(asset string) []string {
		return []string{
			"deploy", "shop-web", "--env", "ASSET=" + asset,
			"--canary", "10", "--pause-at", "10", "--step-duration", "5s", "--step-timeout", "5s", "--on-inconclusive", "promote",
		}
	}
	w.must("deploy", "shop-web", "--app", "shop", "--env", "ASSET="+first, "--", testapp)
	for _, step := range []struct {
		command []string
		assets  [2]string // of the revision that has the traffic, and of the one that had it
	}{
		{[]string{"deploy", "shop-web", "--env", "ASSET=" + second}, [2]string{second, first}},
		{[]string{"rollback", "--app", "shop"}, [2]string{first, second}},
		{[]string{"deploy", "shop-web", "--env", "ASSET=" + third, "--no-auto-rollback"}, [2]string{third, first}},
		{[]string{"rollback", "shop-web"}, [2]string{first, third}},
		{canary(fourth), [2]string{fourth, first}},
		{[]string{"abort", "shop-web"}, [2]string{first, fourth}},
		{canary(fifth), [2]string{fifth, first}},
		{[]string{"rollback", "shop-web"}, [2]string{first, fifth}},
		{canary(sixth), [2]string{sixth, first}},
		{[]string{"rollback", "--app", "shop"}, [2]string{first, sixth}},
	} {
		w.must(step.command...)
		for _, name := range step.assets {
			if code, body, _ := w.get("shop-web", "/assets/"+name); code != http.StatusOK {
				t.Errorf("after %v, %s got %d: %s", step.command, name, code, body)
			}
		}
	}
}
