package host_test

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/host"
	"github.com/fairlead-platform/fairlead/internal/host/certs"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// fakeIssuer issues certificates in place of the control plane.
type fakeIssuer struct {
	mu       sync.Mutex
	ca       *identity.CA
	down     bool
	requests int
}

func (i *fakeIssuer) issue(_ context.Context, holder certs.Holder, csr []byte) (cert, bundle []byte, err error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.requests++
	if i.down {
		return nil, nil, errors.New("the control plane is unavailable")
	}
	cert, err = i.ca.Sign(csr, identity.ID{TrustDomain: i.ca.TrustDomain(), Role: identity.Service, Name: holder.Service}, identity.ForHost("alpha"))
	return cert, i.ca.Bundle(), err
}

func (i *fakeIssuer) set(down bool, a *identity.CA) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.down, i.ca = down, a
}

func (i *fakeIssuer) bundle() ([]byte, error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.ca.Bundle(), nil
}

func newCA(t *testing.T, lifetime time.Duration) *identity.CA {
	t.Helper()
	a, err := identity.OpenCA(filepath.Join(t.TempDir(), "ca"), identity.CAOptions{Lifetime: lifetime})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = a.Close() })
	return a
}

// instanceCredentials opens the credential directory named in the instance's environment.
func (r *fixture) instanceCredentials(t *testing.T, inst *pb.InstanceReport) *credential.Dir {
	t.Helper()
	for _, line := range strings.Split(get(t, inst.GetAddress(), "/"), "\n") {
		if dir, ok := strings.CutPrefix(line, "FAIRLEAD_IDENTITY="); ok {
			f, err := credential.Open(dir)
			if err != nil && !errors.Is(err, credential.ErrNotFound) {
				t.Fatal(err)
			}
			return f
		}
	}
	t.Fatal("FAIRLEAD_IDENTITY is not set")
	return nil
}

func TestCerts_InstancesStartDuringIssuerOutage(t *testing.T) {
	t.Parallel()
	server := &fakeIssuer{down: true, ca: newCA(t, 0)}
	r := startHostIn(t, filepath.Join(t.TempDir(), "host"), func(c *host.Config) {
		c.Identities = certs.Issuer{Issue: server.issue, Bundle: server.bundle}
		c.ViewServers, c.Zone, c.Timing.CertCheckInterval = []string{"a:1", "b:2"}, "north", 10*time.Millisecond
	})
	r.assign(t, hosttest.TemplateOf(hosttest.Env))
	inst := r.awaitLive(t)
	if env := get(t, inst.GetAddress(), "/"); !strings.Contains(env, "FAIRLEAD_SERVERS=a:1,b:2\n") || !strings.Contains(env, "FAIRLEAD_ZONE=north\n") {
		t.Errorf("servers or zone missing from the environment: %s", env)
	}
	f := r.instanceCredentials(t, inst)
	if f.ID() != "" {
		t.Fatalf("identity = %s, want none while the control plane is down", f.ID())
	}
	server.set(false, server.ca)
	waitFor(t, "a certificate is issued", func() bool { return f.ID() == "spiffe://fairlead/service/hello" })
	if !f.Managed() {
		t.Error("the credentials are not marked as managed")
	}

	// An instance that starts during an outage gets the cached certificate.
	server.set(true, server.ca)
	if err := syscall.Kill(int(inst.GetPid()), syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	next := r.await(t, "the next process", func(x *pb.InstanceReport) bool { return x.GetState() == "live" && x.GetId() != inst.GetId() })
	if f := r.instanceCredentials(t, next); f.ID() != "spiffe://fairlead/service/hello" {
		t.Errorf("the replacement has identity %q", f.ID())
	}
}

func TestCerts_RenewedWhenDueOrCAChanges(t *testing.T) {
	t.Parallel()
	server := &fakeIssuer{ca: newCA(t, 3*time.Minute)} // due for renewal immediately, because certificates are backdated by five minutes
	r := startHostIn(t, filepath.Join(t.TempDir(), "host"), func(c *host.Config) {
		c.Identities = certs.Issuer{Issue: server.issue, Bundle: server.bundle}
		c.Timing.CertCheckInterval = 10 * time.Millisecond
	})
	r.assign(t, hosttest.TemplateOf(hosttest.Env))
	f := r.instanceCredentials(t, r.awaitLive(t))
	waitFor(t, "a certificate is issued", func() bool { return f.ID() != "" })
	server.set(false, newCA(t, 0))
	waitFor(t, "the certificate has the new CA's lifetime", func() bool { return f.NotAfter().After(time.Now().Add(24 * time.Hour)) })
	server.mu.Lock()
	before := server.requests
	server.mu.Unlock()
	time.Sleep(100 * time.Millisecond) // ten check intervals
	server.mu.Lock()
	defer server.mu.Unlock()
	if server.requests > before+1 {
		t.Errorf("a fresh certificate was renewed %d times", server.requests-before)
	}
}

func TestCerts_ReachInstanceThatWasStartingWhenIssued(t *testing.T) {
	defer syscall.Umask(syscall.Umask(0o077))
	server, copies := &fakeIssuer{ca: newCA(t, 0)}, 0
	m := &certs.Manager{
		Issuer: certs.Issuer{Issue: server.issue}, Dir: t.TempDir(), Log: slog.New(slog.DiscardHandler),
		Connected: func() bool { return false },
		Renewed:   func(context.Context, certs.Instance) error { copies++; return nil },
	}
	inst := certs.Instance{ID: "one", Holder: certs.Holder{Service: "hello"}, Dir: t.TempDir()}
	m.Install(t.Context(), inst)
	for _, running := range [][]certs.Instance{nil, {inst}, {inst}} {
		m.Refresh(t.Context(), map[certs.Holder][]certs.Instance{inst.Holder: running})
	}
	if _, err := credential.Load(inst.CertDir()); err != nil || copies != 1 {
		t.Errorf("Load = %v after %d copies, want one valid copy", err, copies)
	}
	if info, err := os.Stat(inst.CertDir()); err != nil || info.Mode().Perm() != 0o711 {
		t.Errorf("Stat = %v, %v; want a directory that the instance's user can traverse", info, err)
	}
}

func TestCerts_DeletedServiceDoesNotGetItsSuccessorsKey(t *testing.T) {
	t.Parallel()
	server := &fakeIssuer{ca: newCA(t, 0)}
	old := certs.Instance{ID: "old", Holder: certs.Holder{Service: "hello", RevisionUID: "A"}, Dir: t.TempDir()}
	successor := certs.Instance{ID: "new", Holder: certs.Holder{Service: "hello", RevisionUID: "B"}, Dir: t.TempDir()}
	m := &certs.Manager{
		Issuer: certs.Issuer{Issue: server.issue}, Dir: t.TempDir(), Log: slog.New(slog.DiscardHandler),
		Connected: func() bool { return true }, Renewed: func(context.Context, certs.Instance) error { return nil },
	}
	m.Install(t.Context(), old)
	m.Install(t.Context(), successor)
	m.Refresh(t.Context(), map[certs.Holder][]certs.Instance{old.Holder: {old}, successor.Holder: {successor}})
	a, errA := credential.Load(old.CertDir())
	b, errB := credential.Load(successor.CertDir())
	if errA != nil || errB != nil || string(a.Key) == string(b.Key) {
		t.Errorf("the instances share a key, or have none: %v, %v", errA, errB)
	}
}
