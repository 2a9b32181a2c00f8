package credential_test

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
)

func newCA(t *testing.T, opt identity.CAOptions) *identity.CA {
	t.Helper()
	a, err := identity.OpenCA(filepath.Join(t.TempDir(), "ca"), opt)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = a.Close() })
	return a
}

func idOf(a *identity.CA, role identity.Role, name string) identity.ID {
	return identity.ID{TrustDomain: a.TrustDomain(), Role: role, Name: name}
}

// issue returns a matching key, certificate and CA bundle.
func issue(t *testing.T, a *identity.CA, id identity.ID) credential.Files {
	t.Helper()
	key, err := credential.NewKey()
	if err != nil {
		t.Fatal(err)
	}
	csr, err := key.NewCSR()
	if err != nil {
		t.Fatal(err)
	}
	cert, err := a.Sign(csr, id)
	if err != nil {
		t.Fatal(err)
	}
	return credential.Files{Key: key.PEM, Cert: cert, Bundle: a.Bundle()}
}

func mustWrite(t *testing.T, w credential.Files) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "identity")
	if err := w.Write(dir); err != nil {
		t.Fatal(err)
	}
	return dir
}

func mustOpen(t *testing.T, dir string) *credential.Dir {
	t.Helper()
	f, err := credential.Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	return f
}

func TestDir_StoresIdentityPrivately(t *testing.T) {
	a := newCA(t, identity.CAOptions{})
	dir := mustWrite(t, issue(t, a, idOf(a, identity.Caller, "batch")))
	for _, name := range []string{"key.pem", "cert.pem", "bundle.pem"} {
		info, err := os.Stat(filepath.Join(dir, name))
		if err != nil || info.Mode().Perm() != 0o600 {
			t.Errorf("%s: %v, %v", name, info, err)
		}
	}
	f := mustOpen(t, dir)
	if f.ID() != "spiffe://fairlead/caller/batch" || f.Role() != "caller" || f.Name() != "batch" || f.Managed() {
		t.Errorf("unexpected identity %s (%s, %s), managed %v", f.ID(), f.Role(), f.Name(), f.Managed())
	}
	if third := f.RenewAt().Sub(f.NotAfter().Add(-30 * 24 * time.Hour)); third < 9*24*time.Hour || third > 11*24*time.Hour {
		t.Errorf("renewal is due after %s, want about 10 days", third)
	}
	if err := os.Chmod(filepath.Join(dir, "key.pem"), 0o640); err != nil {
		t.Fatal(err)
	}
	if _, err := credential.Open(dir); err == nil || !strings.Contains(err.Error(), "chmod 600") {
		t.Errorf("Open with a group-readable key = %v, want a chmod hint", err)
	}
}

func TestWrite_RejectsMismatchedFiles(t *testing.T) {
	a, b := newCA(t, identity.CAOptions{}), newCA(t, identity.CAOptions{})
	good := issue(t, a, idOf(a, identity.Caller, "batch"))
	other := issue(t, a, idOf(a, identity.Caller, "batch"))
	dir := mustWrite(t, good)
	for name, bad := range map[string]credential.Files{
		"another key's certificate": {Key: good.Key, Cert: other.Cert, Bundle: good.Bundle},
		"different CA":              {Key: good.Key, Cert: good.Cert, Bundle: b.Bundle()},
		"leaf as the CA":            {Key: good.Key, Cert: good.Cert, Bundle: good.Cert},
		"no key":                    {Cert: good.Cert, Bundle: good.Bundle},
		"CA as the leaf":            {Key: good.Key, Cert: a.Bundle(), Bundle: a.Bundle()},
	} {
		if err := bad.Write(dir); err == nil {
			t.Errorf("%s was written", name)
		}
	}
	if f := mustOpen(t, dir); f.ID() != "spiffe://fairlead/caller/batch" {
		t.Errorf("ID changed to %s", f.ID())
	}
}

func TestDir_ReloadsChangedFiles(t *testing.T) {
	a := newCA(t, identity.CAOptions{})
	dir := filepath.Join(t.TempDir(), "later")
	f, err := credential.Open(dir)
	if !errors.Is(err, credential.ErrNotFound) || f.ID() != "" {
		t.Fatalf("missing directory: got %q, %v; want ErrNotFound", f.ID(), err)
	}
	if err := issue(t, a, idOf(a, identity.Service, "web")).Write(dir); err != nil {
		t.Fatal(err)
	}
	if f.ID() != "spiffe://fairlead/service/web" {
		t.Fatalf("after Write: ID = %q, Reload = %v", f.ID(), f.Reload())
	}
	if err := os.WriteFile(filepath.Join(dir, "cert.pem"), []byte("torn"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := f.Reload(); err == nil || f.ID() != "spiffe://fairlead/service/web" {
		t.Errorf("corrupt certificate: Reload = %v, ID = %q; want an error and the previous ID", err, f.ID())
	}
}

func TestDir_RenewsAtOneThirdAndAfterExpiry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newCA(t, identity.CAOptions{})
		id := idOf(a, identity.Caller, "batch")
		f := mustOpen(t, mustWrite(t, issue(t, a, id)))
		start, renewed := time.Now(), make(chan time.Time, 1)
		var available atomic.Bool
		var failures atomic.Int64
		call := func(_ context.Context, csr []byte) (cert, bundle []byte, err error) {
			if !available.Load() {
				return nil, nil, errors.New("control plane unavailable")
			}
			cert, err = a.Sign(csr, id)
			renewed <- time.Now()
			return cert, a.Bundle(), err
		}
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() {
			defer close(done)
			f.Run(ctx, call, func(error) { failures.Add(1) })
		}()
		time.Sleep(9 * 24 * time.Hour)
		synctest.Wait()
		if n := failures.Load(); n != 0 {
			t.Errorf("%d renewal attempts before a third of the lifetime", n)
		}
		time.Sleep(31*24*time.Hour - time.Since(start)) // the certificate expires during the outage
		synctest.Wait()
		if failures.Load() == 0 || time.Now().Before(f.NotAfter()) {
			t.Errorf("%d failures, NotAfter = %s; want failures and an expired certificate", failures.Load(), f.NotAfter())
		}
		available.Store(true)
		if at := <-renewed; at.Sub(start) > 31*24*time.Hour+time.Minute {
			t.Errorf("renewed after %s, want within 1m of recovery", at.Sub(start))
		}
		synctest.Wait()
		if !f.NotAfter().After(time.Now().Add(29 * 24 * time.Hour)) {
			t.Errorf("NotAfter = %s, want 30 days from now", f.NotAfter())
		}
		cancel()
		<-done
	})
}

func TestRenew_RejectsDifferentIdentity(t *testing.T) {
	a := newCA(t, identity.CAOptions{})
	f := mustOpen(t, mustWrite(t, issue(t, a, idOf(a, identity.Caller, "batch"))))
	err := credential.Renew(t.Context(), f, func(_ context.Context, csr []byte) (cert, bundle []byte, err error) {
		cert, err = a.Sign(csr, idOf(a, identity.Caller, "other"))
		return cert, a.Bundle(), err
	})
	if err == nil || f.ID() != "spiffe://fairlead/caller/batch" {
		t.Errorf("Renew = %v, ID = %s; want an error and the original ID", err, f.ID())
	}
}

func TestDir_DoesNotRenewManagedIdentity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newCA(t, identity.CAOptions{})
		w := issue(t, a, idOf(a, identity.Service, "web"))
		w.Managed = true
		f := mustOpen(t, mustWrite(t, w))
		ctx, cancel := context.WithTimeout(t.Context(), 40*24*time.Hour)
		defer cancel()
		f.Run(ctx, func(context.Context, []byte) ([]byte, []byte, error) {
			t.Error("a managed identity requested renewal")
			return nil, nil, errors.New("no")
		}, nil)
	})
}

func TestTLS_VerifiesServerRoleAndCA(t *testing.T) {
	a, b := newCA(t, identity.CAOptions{}), newCA(t, identity.CAOptions{})
	f := mustOpen(t, mustWrite(t, issue(t, a, idOf(a, identity.Caller, "batch"))))
	for _, c := range []struct {
		ca      *identity.CA
		role    identity.Role
		wantErr string
	}{
		{a, identity.Control, ""},
		{a, identity.Relay, ""},
		{a, identity.Gateway, "expected a server with role control or relay, got spiffe://fairlead/gateway/x"},
		{b, identity.Control, "signed by a different CA"},
	} {
		clientID, err := handshake(t, c.ca, c.role, f)
		if c.wantErr == "" && (err != nil || clientID != "spiffe://fairlead/caller/batch") {
			t.Errorf("%s: handshake = %q, %v", c.role, clientID, err)
		}
		if c.wantErr != "" && (err == nil || !strings.Contains(err.Error(), c.wantErr)) {
			t.Errorf("%s: %v", c.role, err)
		}
	}
}

// handshake connects to a server with the given role and returns the client ID that the server saw.
func handshake(t *testing.T, a *identity.CA, role identity.Role, f *credential.Dir) (clientID string, err error) {
	t.Helper()
	keys, err := identity.OpenKeystore(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	if err := a.Issue(keys, idOf(a, role, "x")); err != nil {
		t.Fatal(err)
	}
	client, server := net.Pipe()
	defer client.Close()
	peers := make(chan string, 1)
	go func() {
		conn := tls.Server(server, keys.ServerTLS(identity.ServerOptions{}))
		defer conn.Close()
		if conn.Handshake() != nil {
			peers <- ""
			return
		}
		p, _ := identity.PeerOf(conn.ConnectionState())
		peers <- p.String()
	}()
	err = tls.Client(client, f.TLS()).Handshake()
	_ = client.Close()
	return <-peers, err
}

func TestOpen_WaitsForReplacementInProgress(t *testing.T) {
	a := newCA(t, identity.CAOptions{})
	dir := mustWrite(t, issue(t, a, idOf(a, identity.Caller, "batch")))
	next := issue(t, a, idOf(a, identity.Caller, "next"))
	replace := func(name string, content []byte) error {
		file := filepath.Join(dir, name)
		return errors.Join(os.WriteFile(file+".tmp", content, 0o600), os.Rename(file+".tmp", file))
	}
	if err := replace(credential.FileCert, next.Cert); err != nil {
		t.Fatal(err)
	}
	if _, err := credential.Open(dir); err == nil || !strings.Contains(err.Error(), "issued for a different key") {
		t.Fatalf("Open with only the certificate replaced = %v, want a key mismatch", err)
	}
	written := make(chan error, 1)
	time.AfterFunc(20*time.Millisecond, func() {
		written <- replace(credential.FileKey, next.Key)
	})
	if f, err := credential.Open(dir); err != nil || f.Name() != "next" {
		t.Errorf("Open = %q, %v; want the new identity", f.Name(), err)
	}
	if err := <-written; err != nil {
		t.Fatal(err)
	}
}

// The layout is that of the kubelet, which swaps all files at once.
func TestDir_FollowsPodVolume(t *testing.T) {
	ca, dir := newCA(t, identity.CAOptions{}), t.TempDir()
	d, _ := credential.Open(dir)
	for _, name := range []string{"first", "second"} {
		err := errors.Join(issue(t, ca, idOf(ca, identity.Service, name)).Write(filepath.Join(dir, name)),
			os.Chmod(filepath.Join(dir, name, credential.FileKey), 0o444),
			os.Symlink(name, filepath.Join(dir, "next")), os.Rename(filepath.Join(dir, "next"), filepath.Join(dir, "..data")))
		if err != nil {
			t.Fatal(err)
		}
		for _, file := range []string{credential.FileKey, credential.FileCert, credential.FileBundle} {
			_ = os.Symlink("..data/"+file, filepath.Join(dir, file)) // it exists the second time
		}
		if d.Name() != name {
			t.Errorf("got %q, %v; want %s", d.Name(), d.Reload(), name)
		}
		if _, err := credential.Load(filepath.Join(dir, name)); err == nil {
			t.Error("loaded an ordinary key that others can read")
		}
	}
}
