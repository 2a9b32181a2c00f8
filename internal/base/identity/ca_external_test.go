package identity

import (
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
)

// Helm generates a SEC 1 key, and a certificate without a trust domain.
func TestOpenCA_AcceptsCAFromHelm(t *testing.T) {
	key, err := credential.NewKey()
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{NotBefore: time.Now(), NotAfter: time.Now().Add(time.Hour), IsCA: true, BasicConstraintsValid: true}
	cert, certErr := x509.CreateCertificate(rand.Reader, template, template, key.Private.Public(), key.Private)
	sec1, keyErr := x509.MarshalECPrivateKey(key.Private)
	dir := t.TempDir()
	write := func(name, kind string, der []byte) error {
		return os.WriteFile(filepath.Join(dir, name), pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600)
	}
	if err := errors.Join(certErr, keyErr, write(fileCAKey, "EC PRIVATE KEY", sec1), write(fileCACert, "CERTIFICATE", cert)); err != nil {
		t.Fatal(err)
	}
	ca, err := OpenCA(dir, CAOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer ca.Close()
	if err := WriteOperatorCredential(ca, t.TempDir(), "alice"); err != nil {
		t.Error(err)
	}
}
