package identity

import (
	"bufio"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
)

const lockEnv = "IDENTITY_TEST_LOCK_DIR"

// takeLockAndWait holds the CA open until stdin closes, if this is a child process. It reports
// whether it is one.
func takeLockAndWait() bool {
	dir := os.Getenv(lockEnv)
	if dir == "" {
		return false
	}
	a, err := OpenCA(dir, CAOptions{})
	fmt.Println("opened:", err)
	if err == nil {
		_, err = bufio.NewReader(os.Stdin).ReadString('\n')
		fmt.Println(err, a.Close())
	}
	return true
}

func TestOpenCA_RejectsSecondProcess(t *testing.T) {
	dir := t.TempDir()
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), lockEnv+"="+dir)
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	line, err := bufio.NewReader(out).ReadString('\n')
	if err != nil || line != "opened: <nil>\n" {
		t.Fatalf("%q, %v", line, err)
	}
	if _, err := OpenCA(dir, CAOptions{}); !errors.Is(err, fsutil.ErrLocked) {
		t.Errorf("second OpenCA = %v, want ErrLocked", err)
	}
	if err := errors.Join(in.Close(), cmd.Wait()); err != nil {
		t.Error(err)
	}
	a, err := OpenCA(dir, CAOptions{Now: time.Now})
	if err != nil {
		t.Fatalf("OpenCA after the other process exited: %v", err)
	}
	if err := a.Close(); err != nil {
		t.Error(err)
	}
}

func TestOpenCA_SharedDirectoryHasOneCA(t *testing.T) {
	dir := t.TempDir()
	shared := CAOptions{Shared: true}
	opened := make(chan *CA, 8)
	for range cap(opened) { // flock is per open file, so goroutines can simulate processes
		go func() {
			a, err := OpenCA(dir, shared)
			if err != nil {
				t.Error(err)
			}
			opened <- a
		}()
	}
	fingerprints := map[string]bool{}
	for range cap(opened) {
		a := <-opened
		if a == nil {
			t.Fatal("a shared OpenCA failed")
		}
		defer a.Close()
		fingerprints[a.Fingerprint()] = true
	}
	if len(fingerprints) != 1 {
		t.Errorf("got %d CAs, want 1", len(fingerprints))
	}
	if _, err := OpenCA(dir, CAOptions{}); !errors.Is(err, fsutil.ErrLocked) {
		t.Errorf("exclusive OpenCA = %v, want ErrLocked", err)
	}
}

func openClose(t *testing.T, dir string, opt CAOptions) (*CA, error) {
	t.Helper()
	a, err := OpenCA(dir, opt)
	if err == nil {
		if cerr := a.Close(); cerr != nil {
			t.Error(cerr)
		}
	}
	return a, err
}

func TestOpenCA_ReusesExistingCA(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "ca")
	first := must[*CA](t)(openClose(t, dir, CAOptions{}))
	second := must[*CA](t)(openClose(t, dir, CAOptions{}))
	if first.Fingerprint() != second.Fingerprint() || len(first.Fingerprint()) != 64 || string(first.Bundle()) != string(second.Bundle()) {
		t.Errorf("%s became %s", first.Fingerprint(), second.Fingerprint())
	}
	if years := time.Until(first.cert.NotAfter).Hours() / 24 / 365; years < 9.99 || years > 10.01 {
		t.Errorf("CA lifetime = %.2f years, want 10", years)
	}
	if got := must[*CA](t)(openClose(t, dir, CAOptions{TrustDomain: "other"})).TrustDomain(); got != first.TrustDomain() {
		t.Errorf("the trust domain of an existing CA changed to %q", got)
	}
}

func TestOpenCA_FilesArePrivate(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "ca")
	must[*CA](t)(openClose(t, dir, CAOptions{}))
	checkPrivate(t, dir)
	if err := os.Chmod(filepath.Join(dir, fileCACert), 0o644); err != nil { // as openssl creates it
		t.Fatal(err)
	}
	must[*CA](t)(openClose(t, dir, CAOptions{}))
	if err := os.Chmod(filepath.Join(dir, fileCAKey), 0o640); err != nil {
		t.Fatal(err)
	}
	if _, err := openClose(t, dir, CAOptions{}); err == nil || !strings.Contains(err.Error(), "chmod 600") {
		t.Errorf("OpenCA with a group-readable key = %v, want a chmod hint", err)
	}
}

func checkPrivate(t *testing.T, dir string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, e os.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := e.Info()
		want := os.FileMode(0o600)
		if e.IsDir() {
			want = 0o700
		}
		if err == nil && info.Mode().Perm() != want {
			t.Errorf("%s has mode %v", path, info.Mode())
		}
		return err
	})
	if err != nil {
		t.Error(err)
	}
}

func TestOpenCA_RecoversFromInterruptedCreation(t *testing.T) {
	dir := t.TempDir()
	first := must[*CA](t)(openClose(t, dir, CAOptions{}))
	if err := os.Remove(filepath.Join(dir, fileCACert)); err != nil { // as if only the key had been written
		t.Fatal(err)
	}
	second := must[*CA](t)(openClose(t, dir, CAOptions{}))
	if first.Fingerprint() != second.Fingerprint() {
		t.Error("the CA changed")
	}
}

func TestOpenCA_ExplainsCorruptFiles(t *testing.T) {
	for name, corrupt := range map[string]func(dir string) error{
		"empty key":    func(dir string) error { return os.WriteFile(filepath.Join(dir, fileCAKey), nil, 0o600) },
		"no key":       func(dir string) error { return os.Remove(filepath.Join(dir, fileCAKey)) },
		"invalid cert": func(dir string) error { return os.WriteFile(filepath.Join(dir, fileCACert), []byte("x"), 0o600) },
		"other cert": func(dir string) error {
			return os.WriteFile(filepath.Join(dir, fileCACert), newCA(t, time.Now).Bundle(), 0o600)
		},
	} {
		dir := t.TempDir()
		must[*CA](t)(openClose(t, dir, CAOptions{}))
		if err := corrupt(dir); err != nil {
			t.Fatal(err)
		}
		if _, err := openClose(t, dir, CAOptions{}); err == nil || !strings.Contains(err.Error(), "restore it from a backup") {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestSign_IgnoresRequestedNames(t *testing.T) {
	a := newCA(t, time.Now)
	key, err := credential.NewKey()
	if err != nil {
		t.Fatal(err)
	}
	der := must[[]byte](t)(x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{
		Subject: pkix.Name{CommonName: "king"}, DNSNames: []string{"king.example"},
		URIs: []*url.URL{{Scheme: "spiffe", Host: "fairlead", Path: "/control/king"}},
	}, key.Private))
	csr := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE REQUEST", Bytes: der})
	id := ID{DefaultTrustDomain, Host, "h"}
	certs := must[[]*x509.Certificate](t)(credential.ParseCerts(must[[]byte](t)(a.Sign(csr, id))))
	leaf := certs[0]
	if len(leaf.URIs) != 1 || leaf.URIs[0].String() != id.String() || leaf.DNSNames != nil || leaf.IPAddresses != nil || leaf.Subject.CommonName != "host h" || leaf.IsCA {
		t.Errorf("%v %v %v %v", leaf.URIs, leaf.DNSNames, leaf.IPAddresses, leaf.Subject)
	}
	if d := time.Until(leaf.NotAfter); d > DefaultLifetime || d < DefaultLifetime-time.Minute {
		t.Errorf("lifetime = %v, want DefaultLifetime", d)
	}
	der[len(der)-1] ^= 1 // the signature
	forged := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE REQUEST", Bytes: der})
	if _, err := a.Sign(forged, id); err == nil {
		t.Error("signed a request with an invalid signature")
	}
	for _, bad := range []ID{{DefaultTrustDomain, "king", "h"}, {DefaultTrustDomain, Host, ""}, {DefaultTrustDomain, Host, "a/b"}, {}} {
		if _, err := a.Sign(csr, bad); err == nil {
			t.Errorf("signed %+v", bad)
		}
	}
	if _, err := a.Sign(csr, id, WithAltNames("example.com")); err == nil {
		t.Error("a host's certificate carries a host name")
	}
}

func TestIssue_CertificateDoesNotOutliveCA(t *testing.T) {
	c := newClock()
	a := newCA(t, c.now)
	c.add(caLifetime - 24*time.Hour)
	k := newRole(t, a, Host, "h", c.now)
	if !k.current.Leaf.NotAfter.Equal(a.cert.NotAfter) {
		t.Errorf("%v, %v", k.current.Leaf.NotAfter, a.cert.NotAfter)
	}
	c.add(48 * time.Hour)
	var clock *credential.ClockError
	if err := a.Issue(k, ID{DefaultTrustDomain, Host, "h"}); !errors.As(err, &clock) {
		t.Errorf("Issue by an expired CA = %v, want ClockError", err)
	}
}
