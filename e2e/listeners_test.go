package e2e

import (
	"strings"
	"testing"
)

func TestSharedNetwork_WarnsOfPrivateProcessOnAllAddresses(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up("--shared-network", "--no-isolate", "--min-ready", "100ms")
	warns := func(name string) bool {
		return strings.Contains(w.must("status", name, "-o", "json").stdout, "ListensOnAllAddresses")
	}
	w.must("deploy", "web", "--", testapp, "-listen", "0.0.0.0:$(PORT)")
	if warns("web") {
		t.Error("a public service has a warning")
	}
	if r := w.must("deploy", "web", "--visibility", "cluster-local"); !strings.Contains(r.stderr, "warning:") || !warns("web") {
		t.Errorf("deploy or status lacks the warning:\n%s", r.all())
	}
	if r := w.must("deploy", "web", "--", testapp, "-listen", "127.0.0.1:$(PORT)"); strings.Contains(r.stderr, "warning:") || warns("web") {
		t.Errorf("the warning remains after the fix:\n%s", r.all())
	}
	w.must("deploy", "workers", "--pool", "--", testapp, "-listen", "0.0.0.0:0")
	eventually(t, "the pool has a warning", func() bool {
		return strings.Contains(w.must("status", "workers", "-o", "json").stdout, "ListensOnAllAddresses")
	})
}

func TestDeploy_WarnsOfRedirectToHTTPSThatNoGatewayServes(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up("--min-ready", "100ms")
	r := w.must("deploy", "web", "--host-name", "shop.example.com", "--readiness-probe", "httpGet.path=/", "--", testapp, "-https-only")
	if !strings.Contains(r.stderr, "warning:") || !strings.Contains(w.must("status", "web", "-o", "json").stdout, "RedirectsToHTTPS") {
		t.Errorf("deploy or status lacks the warning:\n%s", r.all())
	}
}
