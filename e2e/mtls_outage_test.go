//go:build integration

package e2e

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
)

func TestMTLS_OutlastsAnOutageOfAYear(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	openCA := func(yearsAgo int) *identity.CA {
		ca, err := identity.OpenCA(filepath.Join(w.data, "ca"), identity.CAOptions{Now: func() time.Time { return time.Now().AddDate(-yearsAgo, 0, 0) }})
		check(err)
		return ca
	}
	openCA(2).Close()
	control := w.startControl()
	gateway, host := w.startGateway("--token", w.token("gateway")), w.startHost("--token", w.token("host"), "--drain-timeout", "0s")
	received := filepath.Join(w.data, "received")
	w.must("deploy", "db", "--mtls", "--", testapp)
	w.must("deploy", "worker", "--pool", "--", "sh", "-c", "while sleep 0.2; do "+testapp+" -get http://db >>"+received+"; done")
	w.must("deploy", "web", "--mtls", "--concurrency", "5", "--", testapp) // a gateway then needs its host's credits
	w.must("set", "db", "policy.allowedCallers=service/worker", "--force")
	expectCalls := func(when string) {
		check(os.WriteFile(received, nil, 0o600))
		eventually(t, "a call by name "+when, func() bool {
			content, _ := os.ReadFile(received)
			return strings.Contains(string(content), "db-00001")
		})
	}
	expectCalls("before the outage")

	control.kill()
	gateway.kill()
	host.signal(syscall.SIGTERM)
	check(host.wait())

	t.Log("every certificate is replaced with one that was issued a year ago")
	ca := openCA(1)
	defer ca.Close()
	dirs, _ := filepath.Glob(filepath.Join(w.data, "host", "h1", "identities", "*"))
	if len(dirs) != 3 {
		t.Fatalf("the host has the certificates %v, want those of all workloads", dirs)
	}
	for _, dir := range dirs {
		name, _, _ := strings.Cut(filepath.Base(dir), ".")
		id := identity.ID{TrustDomain: ca.TrustDomain(), Role: identity.Service, Name: name}
		files, err := credential.Issue(t.Context(), func(_ context.Context, csr []byte) (cert, bundle []byte, err error) {
			cert, err = ca.Sign(csr, id, identity.ForHost("h1"), identity.ForWorkload(name))
			return cert, ca.Bundle(), err
		})
		check(err)
		check(files.Write(dir))
	}
	for role, name := range map[identity.Role]string{identity.Host: "h1", identity.Gateway: "gw"} {
		keys, err := identity.OpenKeystore(filepath.Join(w.data, string(role), name), identity.WithClock(func() time.Time { return time.Now().AddDate(-1, 0, 0) }))
		check(err)
		check(ca.Issue(keys, identity.ID{TrustDomain: ca.TrustDomain(), Role: role, Name: name}))
	}

	w.startHost()
	expectCalls("after the host and its instances have restarted")
	w.startGateway()
	eventually(t, "the gateway to reach web", func() bool {
		_, body, _, _ := w.tryGet("web", "/")
		return strings.HasPrefix(body, "web-00001")
	})
}
