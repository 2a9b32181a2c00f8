package credential

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"
)

// replaceTimeout is how long Open waits for another process to finish replacing the credential's
// files. They are replaced one by one, so they may briefly not match each other.
const replaceTimeout = time.Second

// Dir is a directory that holds an application's TLS key and certificates. It reloads the files when
// they change. Its accessors return zero values until a credential is loaded. It is safe for
// concurrent use.
type Dir struct {
	ServerVersions
	dir string

	mu     sync.Mutex
	loaded *Credential   // the latest valid credential, or nil
	stats  []os.FileInfo // file metadata at the latest read; nil entries are missing files
	err    error         // the error from the latest read
}

// Open loads the credential in dir. The Dir is usable even after an error such as [ErrNotFound]: it
// picks up a credential that is written later.
func Open(dir string) (*Dir, error) {
	d := &Dir{dir: dir}
	for deadline := time.Now().Add(replaceTimeout); ; time.Sleep(replaceTimeout / 100) {
		if err := d.Reload(); !errors.Is(err, errMismatch) || time.Now().After(deadline) {
			return d, err
		}
	}
}

// Reload reads the files if they changed. After an error the previous credential stays in use.
func (d *Dir) Reload() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	stats := make([]os.FileInfo, 3)
	for i, name := range []string{FileKey, FileCert, FileBundle} {
		stats[i], _ = os.Stat(filepath.Join(d.dir, name)) // Read reports the error
	}
	if slices.EqualFunc(stats, d.stats, fileUnchanged) {
		return d.err
	}
	d.stats = stats
	switch c, err := defaultFileNames.Read(d.dir); {
	case errors.Is(err, ErrInvalid):
		d.err = fmt.Errorf("cannot use the identity in %s: %w: reissue it with "+
			"`fairlead identity caller NAME --out DIR --force --reissue`", d.dir, err)
	case errors.Is(err, ErrNotFound):
		d.err = fmt.Errorf("cannot use the identity in %s: %w; expected a directory written by "+
			"`fairlead identity` (hosts, gateways and probers manage their own identities)", d.dir, err)
	case err != nil:
		d.stats = nil // read again: a host grants a container access to new files just after writing them
		d.err = fmt.Errorf("cannot use the identity in %s: %w", d.dir, err)
	default:
		d.loaded, d.err = c, nil
	}
	return d.err
}

func fileUnchanged(a, b os.FileInfo) bool {
	if a == nil || b == nil {
		return a == b
	}
	return os.SameFile(a, b) && a.Size() == b.Size() && a.ModTime().Equal(b.ModTime())
}

// Current reloads the files if necessary and returns the last credential that loaded successfully.
func (d *Dir) Current() (*Credential, error) {
	err := d.Reload()
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.loaded == nil {
		return nil, err
	}
	return d.loaded, nil
}

// Install stores a renewed certificate. It rejects a certificate for a different identity.
func (d *Dir) Install(certPEM, bundlePEM []byte) error {
	old, err := d.Current()
	if err != nil {
		return err
	}
	// Use the key on disk, so that a credential that is being replaced is not overwritten.
	key, err := ReadPrivate(filepath.Join(d.dir, FileKey))
	if err != nil {
		return err
	}
	c, err := defaultFileNames.Parse(Files{Key: key, Cert: certPEM, Bundle: bundlePEM})
	if err != nil {
		return err
	}
	if c.ID() != old.ID() {
		return fmt.Errorf("%w: the new certificate is for %s", ErrWrongRole, c.ID())
	}
	if err := c.files.Write(d.dir); err != nil {
		return err
	}
	return d.Reload()
}

// credentialField returns the value that get extracts from d's credential, or zero if none is loaded.
func credentialField[T any](d *Dir, get func(*Credential) T) (value T) {
	if c, err := d.Current(); err == nil {
		value = get(c)
	}
	return value
}

// ID returns the SPIFFE ID.
func (d *Dir) ID() string { return credentialField(d, (*Credential).ID) }

// Role returns the role in the SPIFFE ID: caller, service or agent.
func (d *Dir) Role() string {
	return credentialField(d, func(c *Credential) string { return subjectOf(c.Leaf).role })
}

// Name returns the name in the SPIFFE ID.
func (d *Dir) Name() string {
	return credentialField(d, func(c *Credential) string { return subjectOf(c.Leaf).name })
}

// NotAfter returns the certificate's expiry time.
func (d *Dir) NotAfter() time.Time {
	return credentialField(d, func(c *Credential) time.Time { return c.Leaf.NotAfter })
}

// RenewAt returns the time at which renewal is due.
func (d *Dir) RenewAt() time.Time { return credentialField(d, (*Credential).RenewAt) }

// Due reports whether the credential should be renewed now, because of its age or a CA rotation.
// A rotation counts once for each TLS handshake that shows it.
func (d *Dir) Due() bool {
	c, err := d.Current()
	highest, _ := d.get()
	d.forget(highest)
	return err != nil || c.UntilRenewal(time.Now()) == 0 || highest > CAVersion(c.Leaf)
}

// Managed reports whether another process, such as a host, renews the credential.
func (d *Dir) Managed() bool {
	_, err := os.Stat(filepath.Join(d.dir, FileManaged))
	return err == nil
}

// TLS returns a client configuration that presents this credential and accepts only servers that have
// one of the given roles. If none are given, it accepts the control plane and relays.
func (d *Dir) TLS(roles ...string) *tls.Config {
	if len(roles) == 0 {
		roles = []string{"control", "relay"}
	}
	return ClientTLS(d, time.Now, roles...)
}

// Run calls sign to renew the credential whenever it is due, until ctx is done. It skips renewal
// while another process manages the credential. onError, if not nil, receives each failure.
func (d *Dir) Run(ctx context.Context, sign SignFunc, onError func(error)) {
	Renewer{Paused: d.Managed, OnError: onError}.RunWhenIssued(ctx, d, sign)
}
