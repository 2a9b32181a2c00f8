package identity

import (
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
)

const (
	fileKey      = "identity.key"
	fileIdentity = "identity.pem"
	damagedExt   = ".damaged" // appended to the names of corrupt files
)

// keystoreFileNames puts the CA certificates in the same file as the leaf certificate, so that
// switching to a new CA replaces both atomically.
var keystoreFileNames = credential.FileNames{Key: fileKey, Cert: fileIdentity}

// ErrNotJoined reports that the keystore has no certificate yet.
var ErrNotJoined = errors.New("waiting to join the cluster")

// KeystoreOption configures [OpenKeystore].
type KeystoreOption func(*Keystore)

// WithClock sets the clock. The default is time.Now.
func WithClock(now func() time.Time) KeystoreOption {
	return func(k *Keystore) { k.now = now }
}

// ForRole restricts a keystore to one role: it refuses to install a certificate for any other.
func ForRole(role Role) KeystoreOption {
	return func(k *Keystore) { k.role = role }
}

// ResetIfCorrupt makes OpenKeystore rename corrupt files, call onCorrupt and start empty. It is for
// processes that can obtain a new identity without an operator.
func ResetIfCorrupt(onCorrupt func(error)) KeystoreOption {
	return func(k *Keystore) { k.onCorrupt = onCorrupt }
}

// Keystore holds the key and certificate of a Fairlead process, such as a host. The key is generated
// once and survives renewals. It is safe for concurrent use, but only by a single process.
type Keystore struct {
	credential.ServerVersions
	dir       string
	now       func() time.Time
	role      Role        // the role that certificates must have; empty accepts any
	onCorrupt func(error) // if nil, corrupt files are an error
	sessions  sessionCache
	conns     sync.Map // the keys are the *peerConns that were authenticated with this keystore
	departed  sync.Map // the keys are the *Peers of third-party connections that closed within reconnectWait

	mu      sync.Mutex
	key     credential.Key         // zero until the first NewCSR
	current *credential.Credential // nil until the first Install
}

// ReadKeystore loads the credential of the keystore in dir, even if it has expired. It changes nothing.
func ReadKeystore(dir string) (*credential.Credential, error) { return keystoreFileNames.Read(dir) }

// OpenKeystore opens or creates the keystore in dir.
func OpenKeystore(dir string, opts ...KeystoreOption) (*Keystore, error) {
	k := &Keystore{dir: dir, now: time.Now}
	for _, o := range opts {
		o(k)
	}
	err := k.load()
	if errors.Is(err, credential.ErrInvalid) {
		err = k.discardCorrupt(err)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot open keystore in %s: %w", dir, err)
	}
	return k, nil
}

func (k *Keystore) load() error {
	if err := makePrivateDir(k.dir); err != nil {
		return err
	}
	content, err := credential.ReadPrivate(filepath.Join(k.dir, fileKey))
	if errors.Is(err, fs.ErrNotExist) {
		if _, err := os.Stat(filepath.Join(k.dir, fileIdentity)); err != nil {
			return fsutil.IgnoreNotExist(err)
		}
		return fmt.Errorf("%w: %s is missing", credential.ErrInvalid, fileKey)
	}
	if err != nil {
		return err
	}
	if k.key, err = credential.ParseKey(content); err != nil {
		return fmt.Errorf("%w: %s: %w", credential.ErrInvalid, fileKey, err)
	}
	if k.current, err = keystoreFileNames.Read(k.dir); errors.Is(err, credential.ErrNotFound) {
		return nil // an earlier join did not finish
	}
	return err
}

// discardCorrupt moves corrupt files aside if ResetIfCorrupt is set, or else fails with cause.
func (k *Keystore) discardCorrupt(cause error) (err error) {
	if k.onCorrupt == nil {
		return fmt.Errorf("%w: restore it from a backup, or remove %s and %s and join again with a new token",
			cause, fileKey, fileIdentity)
	}
	k.onCorrupt(fmt.Errorf("%w: renamed the identity files in %s to *%s", cause, k.dir, damagedExt))
	k.key = credential.Key{}
	for _, name := range []string{fileKey, fileIdentity} {
		path := filepath.Join(k.dir, name)
		err = errors.Join(err, fsutil.IgnoreNotExist(os.Rename(path, path+damagedExt)))
	}
	return err
}

// makePrivateDir creates dir if necessary and restricts it to its owner.
func makePrivateDir(dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	return os.Chmod(dir, 0o700)
}

// Current returns the stored credential, even if it has expired, or ErrNotJoined if there is none.
func (k *Keystore) Current() (*credential.Credential, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.current == nil {
		return nil, ErrNotJoined
	}
	return k.current, nil
}

// Joined reports whether the keystore has a certificate, which it gets by joining the cluster.
func (k *Keystore) Joined() bool {
	_, err := k.Current()
	return err == nil
}

// ID returns the identity in the stored certificate, or ErrNotJoined if there is none.
func (k *Keystore) ID() (ID, error) {
	c, err := k.Current()
	if err != nil {
		return ID{}, err
	}
	return ParseID(c.ID())
}

// Bundle returns the trusted CA certificates as PEM.
func (k *Keystore) Bundle() ([]byte, error) {
	c, err := k.Current()
	if err != nil {
		return nil, err
	}
	return credential.EncodeCerts(c.Bundle...), nil
}

// NewCSR returns a certificate signing request for the keystore's key. If there is no key yet, it
// generates and saves one, so that a join retried after a crash uses the same key.
func (k *Keystore) NewCSR() (_ []byte, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.key.Private == nil {
		if k.key, err = createKey(filepath.Join(k.dir, fileKey)); err != nil {
			return nil, err
		}
	}
	return k.key.NewCSR()
}

// createKey generates a key and returns it only after it is stored at path.
func createKey(path string) (credential.Key, error) {
	key, err := credential.NewKey()
	if err == nil {
		err = fsutil.WriteFile(path, key.PEM)
	}
	if err != nil {
		return credential.Key{}, err
	}
	return key, nil
}

// Install stores a certificate and its CA bundle. It changes nothing unless the certificate is
// currently valid and matches the keystore's key, role and previous identity.
func (k *Keystore) Install(certPEM, bundlePEM []byte) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	chain, certErr := credential.ParseCerts(certPEM)
	bundle, bundleErr := credential.ParseCerts(bundlePEM)
	if err := cmp.Or(certErr, bundleErr); err != nil {
		return fmt.Errorf("cannot install certificate: %w", err)
	}
	content := credential.Combine(chain, bundle)
	c, err := keystoreFileNames.Parse(credential.Files{Key: k.key.PEM, Cert: content})
	if err == nil {
		err = k.validateCredentialLocked(c)
	}
	if err != nil {
		return fmt.Errorf("cannot install certificate: %w", err)
	}
	if err := fsutil.WriteFile(filepath.Join(k.dir, fileIdentity), content); err != nil {
		return err
	}
	if version := credential.CAVersion(c.Leaf); k.current != nil && version != credential.CAVersion(k.current.Leaf) {
		time.AfterFunc(sweepDelay, func() { k.sweep(version) })
	}
	k.current = c
	k.sessions.reset() // a resumed session would keep using the old certificate
	return nil
}

// validateCredentialLocked checks that c is currently valid and has the keystore's role and identity.
func (k *Keystore) validateCredentialLocked(c *credential.Credential) error {
	switch id, err := ParseID(c.ID()); {
	case err != nil:
		return err
	case k.role != "" && id.Role != k.role:
		return fmt.Errorf("%w: got %s, but this process is a %s: the token was for another role", credential.ErrWrongRole, id, k.role)
	case k.current != nil && k.current.ID() != c.ID():
		return fmt.Errorf("%w: got %s, but the keystore belongs to %s: use another directory", credential.ErrWrongRole, id, k.current.ID())
	}
	return checkValidityPeriod(c.Leaf, k.now())
}

func checkValidityPeriod(cert *x509.Certificate, now time.Time) error {
	if now.Before(cert.NotBefore) || now.After(cert.NotAfter) {
		return &credential.ClockError{Cert: cert, Now: now}
	}
	return nil
}
