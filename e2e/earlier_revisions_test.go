package e2e

import (
	"net"
	"strings"
	"testing"
)

func TestMTLS_ClosesThePortOfThePreviousRevision(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up("--min-ready", "100ms")
	w.must("deploy", "shop-web", "--app", "shop", "--", testapp)
	plaintext := w.status("shop-web").Instances[0].Address
	w.must("deploy", "shop-web", "--mtls", "--visibility", "cluster-local")
	if r := w.run("rollback", "--app", "shop"); r.code == 0 || !strings.Contains(r.stdout, "has no mutual TLS") {
		t.Errorf("a rollback of the application exited with %d: %s", r.code, r.all())
	}
	eventually(t, "the plaintext port is closed", func() bool {
		conn, err := net.Dial("tcp", plaintext)
		if err == nil {
			conn.Close()
		}
		return err != nil
	})
}

func TestRollback_OfAnApplicationSkipsItsPreview(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up("--min-ready", "100ms")
	w.must("deploy", "shop-web", "--app", "shop", "--env", "LABEL=good", "--", testapp)
	w.must("deploy", "shop-web", "--env", "LABEL=bad")
	w.must("deploy", "shop-web", "--env", "LABEL=branch", "--no-traffic", "--tag", "pr1")
	w.must("rollback", "--app", "shop")
	for service, want := range map[string]string{"shop-web": "good", "pr1---shop-web": "branch"} {
		if _, body, _ := w.get(service, "/label"); !strings.HasPrefix(body, want) {
			t.Errorf("%s answers %q, want %q", service, body, want)
		}
	}
}
