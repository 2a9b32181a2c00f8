package identity

import (
	"cmp"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
)

const (
	// fileRoots supersedes the initial key and certificate once the CA has been rotated.
	fileRoots = "roots.json"
	// maxFormerRoots is the number of rotations for which a pinned root can still verify servers.
	maxFormerRoots = 4
)

// Phase is the step that a CA rotation has reached.
type Phase string

// The phases, in the order in which they repeat.
const (
	Stable       Phase = "stable"       // one root is trusted
	Distributing Phase = "distributing" // the new root is trusted too, but the old one signs
	Reissuing    Phase = "reissuing"    // the new root signs, and the old one is still trusted
)

// Roots is the state of a CA at one version: its keys and the roots that are trusted. It is immutable.
type Roots struct {
	Version uint64
	Since   time.Time // when the version began; zero at version zero
	// Trusted starts with the root that signs.
	Trusted []*x509.Certificate

	key     credential.Key // of Trusted[0]
	nextKey credential.Key // of Trusted[1]; set only while Distributing
	// chain links the signing root to its predecessors. Each certificate has the key of one root, newest
	// first, and is signed by the root before it. It is empty until the second root signs.
	chain []*x509.Certificate
}

// Phase returns the phase, which follows from the version.
func (r *Roots) Phase() Phase { return [...]Phase{Stable, Distributing, Reissuing}[r.Version%3] }

// OldestTrustedVersion returns the earliest version whose certificates are still trusted.
func (r *Roots) OldestTrustedVersion() uint64 { return max(r.Version-r.Version%3, 1) - 1 }

// Bundle returns the trusted roots as PEM.
func (r *Roots) Bundle() []byte { return credential.EncodeCerts(r.Trusted...) }

// NextRoots returns the state that follows r. It takes effect only when passed to [CA.Adopt].
func (ca *CA) NextRoots(r *Roots) (*Roots, error) {
	next := &Roots{Version: r.Version + 1, Since: ca.opt.Now(), key: r.key, chain: r.chain}
	signer := r.Trusted[0]
	switch r.Phase() {
	case Stable:
		var err error
		if next.nextKey, err = credential.NewKey(); err != nil {
			return nil, err
		}
		// The names must differ, because some TLS libraries look up an issuer by its name alone.
		root, err := ca.selfSign(next.nextKey, fmt.Sprintf("Fairlead CA %d", r.Version/3+2))
		if err != nil {
			return nil, err
		}
		next.Trusted = []*x509.Certificate{signer, root}
	case Distributing:
		root := r.Trusted[1]
		link, err := signCertificate(root, signer, root.PublicKey, r.key)
		if err != nil {
			return nil, err
		}
		former := r.chain[:min(len(r.chain), maxFormerRoots)]
		if len(former) == 0 {
			former = r.Trusted[:1]
		}
		next.key, next.Trusted = r.nextKey, []*x509.Certificate{root, signer}
		next.chain = append([]*x509.Certificate{link}, former...)
	case Reissuing:
		next.Trusted = r.Trusted[:1:1]
	}
	return next, nil
}

func signCertificate(template, parent *x509.Certificate, publicKey any, signer credential.Key) (*x509.Certificate, error) {
	// CreateCertificate generates a random serial number.
	der, err := x509.CreateCertificate(rand.Reader, template, parent, publicKey, signer.Private)
	if err != nil {
		return nil, fmt.Errorf("cannot sign certificate: %w", err)
	}
	return x509.ParseCertificate(der)
}

// Roots returns the CA's current state.
func (ca *CA) Roots() *Roots { return ca.roots.Load() }

// Changed returns a channel that is closed when the CA's version next changes.
func (ca *CA) Changed() <-chan struct{} { return ca.changed.Wait() }

// Adopt makes r the CA's state unless that is already as recent. It first saves r in the CA's
// directory, if that is writable.
func (ca *CA) Adopt(r *Roots) error {
	ca.adoptMu.Lock()
	defer ca.adoptMu.Unlock()
	if r.Version <= ca.Roots().Version {
		return nil
	}
	if ca.writableDir != "" {
		if err := fsutil.WriteFile(filepath.Join(ca.writableDir, fileRoots), ca.EncodeRoots(r)); err != nil {
			return fmt.Errorf("cannot save the CA's keys: %w", err)
		}
	}
	ca.roots.Store(r)
	ca.changed.Notify()
	return nil
}

// encodedRoots is the stored form of Roots. Keys and certificates are PEM.
type encodedRoots struct {
	Origin  string    `json:"origin"`
	Version uint64    `json:"version"`
	Since   time.Time `json:"since"`
	Trusted string    `json:"trusted"`
	Key     string    `json:"key"`
	NextKey string    `json:"nextKey,omitempty"`
	Chain   string    `json:"chain,omitempty"`
}

// EncodeRoots serializes r, including its private keys.
func (ca *CA) EncodeRoots(r *Roots) []byte {
	content, _ := json.Marshal(encodedRoots{ // cannot fail
		Origin: ca.Origin(), Version: r.Version, Since: r.Since, Trusted: string(r.Bundle()),
		Key: string(r.key.PEM), NextKey: string(r.nextKey.PEM), Chain: string(credential.EncodeCerts(r.chain...)),
	})
	return content
}

// DecodeRoots parses the result of [CA.EncodeRoots].
func (ca *CA) DecodeRoots(content []byte) (*Roots, error) {
	var e encodedRoots
	if err := json.Unmarshal(content, &e); err != nil {
		return nil, err
	}
	if e.Origin != ca.Origin() {
		return nil, fmt.Errorf("it belongs to CA %s", e.Origin)
	}
	r := &Roots{Version: e.Version, Since: e.Since}
	var errs [4]error
	r.Trusted, errs[0] = credential.ParseCerts([]byte(e.Trusted))
	r.key, errs[1] = credential.ParseKey([]byte(e.Key))
	if r.Phase() == Distributing {
		r.nextKey, errs[2] = credential.ParseKey([]byte(e.NextKey))
	}
	if e.Chain != "" {
		r.chain, errs[3] = credential.ParseCerts([]byte(e.Chain))
	}
	if err := cmp.Or(errs[:]...); err != nil {
		return nil, err
	}
	if !r.key.Matches(r.Trusted[0]) || (r.Phase() == Stable) != (len(r.Trusted) == 1) {
		return nil, errors.New("its keys and certificates do not match")
	}
	return r, nil
}

// loadRoots sets the CA's state from its directory. The initial key and certificate must be loaded.
func (ca *CA) loadRoots(dir string, read func(string) ([]byte, error)) error {
	path := filepath.Join(dir, fileRoots)
	content, err := read(path)
	if fsutil.IgnoreNotExist(err) != nil {
		return err
	}
	r := &Roots{Trusted: []*x509.Certificate{ca.cert}, key: ca.key}
	if content != nil {
		if r, err = ca.DecodeRoots(content); err != nil {
			return fmt.Errorf("cannot use %s (%w): restore it from a backup, or remove it to have it recreated from the store", path, err)
		}
	}
	ca.roots.Store(r)
	return nil
}
