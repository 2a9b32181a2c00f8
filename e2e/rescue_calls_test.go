//go:build integration

package e2e

import (
	"net/http"
	"strings"
	"testing"
)

func TestRescue_ProtectsAServiceThatIsOnlyCalledByName(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up("--min-ready", "100ms")
	for name, c := range map[string]struct {
		url, flag, want string
	}{
		"rescued":   {"/label?user=1", "--verify", "answered"},
		"rehearsed": {"/label", "--wait=2m", "failed its rehearsal"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := *w
			w.t = t
			api, web := name+"-api", name+"-web"
			w.must("deploy", api, "--visibility", "cluster-local", "--instances", "2", "--env", "LABEL=good", "--", testapp)
			w.must("deploy", web, "--env", "NEEDS=http://"+api+c.url, "--", testapp)
			eventually(t, "the caller works", func() bool {
				code, _, _, _ := w.tryGet(web, "/needs")
				return code == http.StatusOK
			})
			users := w.startClients("GET", web, "/needs")
			eventually(t, "the call is familiar", func() bool { return users.sent.Load() > 100 })
			r := w.run("deploy", api, "--env", "FAIL_EVERY=1", c.flag)
			t.Logf("%d of %d requests failed\n%s", users.failed.Load(), users.sent.Load(), r.all())
			if r.code != 1 || w.status(api).serving() != api+"-00001" || users.failed.Load() > 0 {
				t.Errorf("exit %d, and %s serves", r.code, w.status(api).serving())
			}
			for _, want := range []string{"GET /label got 500 where " + api + "-00001 answers 200", c.want} {
				if !strings.Contains(r.all(), want) {
					t.Errorf("the output lacks %q", want)
				}
			}
		})
	}
}
