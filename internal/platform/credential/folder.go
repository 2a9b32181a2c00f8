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

// replaceTimeout is how long Open waits for mismatched files, which a writer replaces one by one.
const replaceTimeout = time.Second

// Folder is the credential directory of a caller or service. It reloads the files when they change.
// Its accessors return zero values until a credential is loaded. It is safe for concurrent use.
type Folder struct {
	dir string

	mu     sync.Mutex
	loaded *Credential   // the latest valid credential, or nil
	stats  []os.FileInfo // of the files at the latest read; nil entries are missing files
	err    error         // of the latest read
}

// Open loads the credential in dir. The Folder is usable even after an error such as [ErrNone]:
// it picks up a credential that is written later.
func Open(dir string) (*Folder, error) {
	f := &Folder{dir: dir}
	for end := time.Now().Add(replaceTimeout); ; time.Sleep(replaceTimeout / 100) {
		if err := f.Reload(); !errors.Is(err, errMismatch) || time.Now().After(end) {
			return f, err
		}
	}
}

// Reload reads the files if they changed. After an error the previous credential stays in use.
func (f *Folder) Reload() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	stats := make([]os.FileInfo, 3)
	for i, name := range []string{FileKey, FileCert, FileBundle} {
		stats[i], _ = os.Stat(filepath.Join(f.dir, name)) // Read reports the error
	}
	if slices.EqualFunc(stats, f.stats, unchanged) {
		return f.err
	}
	f.stats = stats
	switch c, err := callerLayout.Read(f.dir); {
	case errors.Is(err, ErrInvalid):
		f.err = fmt.Errorf("cannot use the identity in %s: %w: reissue it with "+
			"`fairlead identity caller NAME --out DIR --force --again`", f.dir, err)
	case err != nil:
		f.err = fmt.Errorf("cannot use the identity in %s: %w", f.dir, err)
	default:
		f.loaded, f.err = c, nil
	}
	return f.err
}

func unchanged(a, b os.FileInfo) bool {
	if a == nil || b == nil {
		return a == b
	}
	return os.SameFile(a, b) && a.Size() == b.Size() && a.ModTime().Equal(b.ModTime())
}

// Current implements [Store].
func (f *Folder) Current() (*Credential, error) {
	err := f.Reload()
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.loaded == nil {
		return nil, err
	}
	return f.loaded, nil
}

// Install implements [Store]. It rejects a certificate for a different identity.
func (f *Folder) Install(certPEM, bundlePEM []byte) error {
	old, err := f.Current()
	if err != nil {
		return err
	}
	// Use the key on disk, so that a credential that is being replaced is not overwritten.
	key, err := ReadPrivate(filepath.Join(f.dir, FileKey))
	if err != nil {
		return err
	}
	c, err := callerLayout.Parse(Files{Key: key, Cert: certPEM, Bundle: bundlePEM})
	if err != nil {
		return err
	}
	if c.ID() != old.ID() {
		return fmt.Errorf("%w: the new certificate is for %s", ErrWrongRole, c.ID())
	}
	if err := c.files.Write(f.dir); err != nil {
		return err
	}
	return f.Reload()
}

// field applies get to the current credential, if there is one.
func field[T any](f *Folder, get func(*Credential) T) (value T) {
	if c, err := f.Current(); err == nil {
		value = get(c)
	}
	return value
}

// ID returns the SPIFFE ID.
func (f *Folder) ID() string { return field(f, (*Credential).ID) }

// Role returns the role in the SPIFFE ID: caller, service or agent.
func (f *Folder) Role() string {
	return field(f, func(c *Credential) string { return subjectOf(c.Leaf).role })
}

// Name returns the name in the SPIFFE ID.
func (f *Folder) Name() string {
	return field(f, func(c *Credential) string { return subjectOf(c.Leaf).name })
}

// NotAfter returns the certificate's expiry time.
func (f *Folder) NotAfter() time.Time {
	return field(f, func(c *Credential) time.Time { return c.Leaf.NotAfter })
}

// RenewAt returns the time at which renewal is due.
func (f *Folder) RenewAt() time.Time { return field(f, (*Credential).RenewAt) }

// Managed reports whether a host renews the credential.
func (f *Folder) Managed() bool {
	_, err := os.Stat(filepath.Join(f.dir, FileManaged))
	return err == nil
}

// TLS returns a client configuration for servers with one of the roles, by default control or relay.
func (f *Folder) TLS(roles ...string) *tls.Config {
	if len(roles) == 0 {
		roles = []string{"control", "relay"}
	}
	return ClientTLS(f, time.Now, roles...)
}

// Run renews the credential, unless it is managed, until ctx is done. onError may be nil.
func (f *Folder) Run(ctx context.Context, call Call, onError func(error)) {
	Renewer{Paused: f.Managed, OnError: onError}.RunWhenIssued(ctx, f, call)
}
