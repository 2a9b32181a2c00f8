package https

import (
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
)

// bundle is a certificate chain with its private key. They are stored as one value, so that a crash
// cannot leave a certificate with the wrong key.
type bundle struct {
	tls.Certificate
	pem []byte
}

func parseBundle(host string, pem []byte) (*bundle, error) {
	cert, err := tls.X509KeyPair(pem, pem)
	if err == nil {
		err = cert.Leaf.VerifyHostname(host)
	}
	if err != nil {
		return nil, fmt.Errorf("invalid certificate: %w", err)
	}
	return &bundle{cert, pem}, nil
}

// renewAt returns the start of the last third of the certificate's lifetime, or zero if b is nil.
func (b *bundle) renewAt() time.Time {
	if b == nil {
		return time.Time{}
	}
	return b.Leaf.NotAfter.Add(-b.Leaf.NotAfter.Sub(b.Leaf.NotBefore) / 3)
}

// due reports whether b is nil or should be renewed.
func (b *bundle) due() bool { return !time.Now().Before(b.renewAt()) }

// diskCache is a directory with one bundle file per host name.
type diskCache string

func (d diskCache) load(host string) (*bundle, error) {
	pem, err := os.ReadFile(filepath.Join(string(d), host))
	if err != nil {
		return nil, err
	}
	return parseBundle(host, pem)
}

func (d diskCache) save(host string, b *bundle) error {
	if err := os.MkdirAll(string(d), 0o700); err != nil {
		return err
	}
	return fsutil.WriteFile(filepath.Join(string(d), host), b.pem)
}

func (d diskCache) deleteExpired() error {
	files, err := os.ReadDir(string(d))
	errs := []error{fsutil.IgnoreNotExist(err)}
	for _, f := range files {
		if b, err := d.load(f.Name()); err == nil && time.Now().After(b.Leaf.NotAfter) {
			errs = append(errs, os.Remove(filepath.Join(string(d), f.Name())))
		}
	}
	return errors.Join(errs...)
}
