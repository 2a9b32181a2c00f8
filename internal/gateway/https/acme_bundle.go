package https

import (
	"bytes"
	"crypto/tls"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
)

// metadataBlock is the type of the PEM block that holds certmagic's metadata. It is optional.
const metadataBlock = "ACME METADATA"

// bundle is a certificate chain with its private key. They are stored as one value, so that a crash
// cannot leave a certificate with the wrong key.
type bundle struct {
	tls.Certificate
	pem        []byte // the whole value
	key, chain []byte // in PEM format
	metadata   []byte // JSON, with the CA's advice on when to renew
}

func newBundle(host string, key, chain, metadata []byte) (*bundle, error) {
	block := pem.EncodeToMemory(&pem.Block{Type: metadataBlock, Bytes: metadata})
	return parseBundle(host, bytes.Join([][]byte{key, chain, block}, []byte("\n")))
}

func parseBundle(host string, text []byte) (*bundle, error) {
	cert, err := tls.X509KeyPair(text, text)
	if err == nil {
		err = cert.Leaf.VerifyHostname(host)
	}
	if err != nil {
		return nil, fmt.Errorf("invalid certificate: %w", err)
	}
	b := &bundle{Certificate: cert, pem: text, metadata: []byte("{}")}
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		switch block.Type {
		case "CERTIFICATE":
			b.chain = append(b.chain, pem.EncodeToMemory(block)...)
		case metadataBlock:
			b.metadata = block.Bytes
		default:
			b.key = pem.EncodeToMemory(block)
		}
	}
	return b, nil
}

// newerThan reports whether b was issued after other. Either may be nil, which is older than any certificate.
func (b *bundle) newerThan(other *bundle) bool {
	return b != nil && (other == nil || b.Leaf.NotBefore.After(other.Leaf.NotBefore))
}

// sameCertificate reports whether b and other differ at most in their metadata. Neither is the same as nil.
func (b *bundle) sameCertificate(other *bundle) bool {
	return b != nil && other != nil && b.Leaf.Equal(other.Leaf)
}

// diskCache is a directory with one bundle file per host name.
type diskCache string

func (d diskCache) load(host string) (*bundle, error) {
	text, err := os.ReadFile(filepath.Join(string(d), host))
	if err != nil {
		return nil, err
	}
	return parseBundle(host, text)
}

func (d diskCache) save(host string, b *bundle) error {
	if err := os.MkdirAll(string(d), 0o700); err != nil {
		return err
	}
	return fsutil.WriteFile(filepath.Join(string(d), host), b.pem)
}

func (d diskCache) delete(host string) error {
	return fsutil.IgnoreNotExist(os.Remove(filepath.Join(string(d), host)))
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
