package e2e

import (
	"net/http"
	"strings"
	"testing"
)

func TestExposure_ChangeThatAGatewayLacksIsNoSuccess(t *testing.T) {
	t.Parallel()
	f := newSmallCluster(t)
	f.must("deploy", "hello", "--", testapp)
	f.gw.kill()

	r := f.run("expose", "hello", "--visibility", "cluster-local")
	if r.code != 4 || !strings.Contains(r.stdout, "may still use the previous routes: gw") {
		t.Errorf("expose exited with %d, want 4 and the gateway's name: %s", r.code, r.all())
	}
	if r := f.run("set", "hello", "exposure.clusterLocal=false"); r.code != 4 {
		t.Errorf("set exited with %d, want 4: %s", r.code, r.all())
	}
	f.must("set", "hello", "exposure.clusterLocal=true", "--no-wait")

	f.gw = f.startGateway()
	eventually(t, "the gateway has the change", func() bool {
		code, _, _, err := f.tryGet("hello", "/")
		return err == nil && code == http.StatusNotFound
	})
}
