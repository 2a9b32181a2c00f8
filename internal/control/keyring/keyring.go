// Package keyring encrypts values for the store with a key that is kept in a file outside it.
//
// The store records only the key's ID. That is enough to detect a lost key file, or a replica with a
// different one, before anything is encrypted that the other replicas could not read.
package keyring

import (
	"bytes"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// Reasons of the [errcode.NeedsOperator] errors that a Keyring returns.
const (
	ReasonKeyUnreadable = "SecretKeyUnreadable" // the key file is missing or unusable
	ReasonKeyMismatch   = "SecretKeyMismatch"   // the key file holds a different key
	ReasonCorrupt       = "SealedValueCorrupt"  // the value or its associated data was modified
)

const (
	recordName = "current"

	keyBytes = 32
	idBytes  = 8
)

var recordKind = kind.New[record]("keyring")

// record identifies the cluster's key in the store.
type record struct {
	ID []byte `json:"id"`
}

// Keyring seals and opens values with AES-256-GCM. It reads the key file on every call, so restoring
// the file takes effect at once. It is safe for concurrent use.
type Keyring struct {
	// Path is the key file. The first Seal in a cluster creates it if it does not exist.
	Path  string
	Store store.Store
}

// Seal encrypts plaintext. associatedData should name the value, so that it cannot be substituted for
// another. Seal fails if the key file does not hold the cluster's key.
func (k *Keyring) Seal(ctx context.Context, plaintext, associatedData []byte) ([]byte, error) {
	id, err := k.Ensure(ctx)
	if err != nil {
		return nil, err
	}
	aead, err := k.cipherFor(id)
	if err != nil {
		return nil, err
	}
	return aead.Seal(id, nil, plaintext, associatedData), nil
}

// Ensure returns the ID of the cluster's key. If there is none, the key file becomes that key, and is created if necessary.
func (k *Keyring) Ensure(ctx context.Context) (id []byte, _ error) {
	r, _, found, err := records.Get(ctx, k.Store, recordKind, recordName)
	if err == nil && !found {
		if r, err = k.register(ctx, 0); store.AsConflict(err) != nil {
			r, _, _, err = records.Get(ctx, k.Store, recordKind, recordName)
		}
	}
	return r.ID, err
}

// Open decrypts a value that Seal returned for the same associatedData.
func (k *Keyring) Open(sealed, associatedData []byte) ([]byte, error) {
	if len(sealed) >= idBytes {
		aead, err := k.cipherFor(sealed[:idBytes])
		if err != nil {
			return nil, err
		}
		if plaintext, err := aead.Open(nil, nil, sealed[idBytes:], associatedData); err == nil {
			return plaintext, nil
		}
	}
	return nil, &errcode.Error{
		Code: errcode.NeedsOperator, Reason: ReasonCorrupt, Message: "the encrypted value is corrupt",
	}
}

// Check returns an error if the cluster has a key and the key file does not hold it.
func (k *Keyring) Check(ctx context.Context) error {
	r, _, found, err := records.Get(ctx, k.Store, recordKind, recordName)
	if found {
		_, err = k.cipherFor(r.ID)
	}
	return err
}

// Export returns the content of the key file, or nil if the cluster has no key yet. It fails if the
// file does not hold the cluster's key.
func (k *Keyring) Export(ctx context.Context) ([]byte, error) {
	r, _, found, err := records.Get(ctx, k.Store, recordKind, recordName)
	if !found {
		return nil, err
	}
	if _, err := k.cipherFor(r.ID); err != nil {
		return nil, err
	}
	return os.ReadFile(k.Path)
}

// Replace makes the key file, which it creates if necessary, the cluster's key. Values that were
// sealed with another key remain unreadable.
func (k *Keyring) Replace(ctx context.Context) error {
	_, version, _, err := records.Get(ctx, k.Store, recordKind, recordName)
	if err == nil {
		_, err = k.register(ctx, version)
	}
	return err
}

// register records the key file's ID in the store, if the record has the given version.
func (k *Keyring) register(ctx context.Context, version uint64) (record, error) {
	if err := createKeyFile(k.Path); err != nil {
		return record{}, keyError(ReasonKeyUnreadable, "cannot create the secret key: %w", err)
	}
	id, _, err := k.readKey()
	if err != nil {
		return record{}, err
	}
	return record{ID: id}, records.Save(audit.Detach(ctx), k.Store, recordKind, recordName, version, record{ID: id})
}

// cipherFor returns the key file's cipher if the key has the given ID.
func (k *Keyring) cipherFor(wantID []byte) (cipher.AEAD, error) {
	id, key, err := k.readKey()
	if err != nil {
		return nil, err
	}
	if !bytes.Equal(id, wantID) {
		return nil, keyError(ReasonKeyMismatch,
			"the secret key in %s has ID %x, but the data was encrypted with key %x", k.Path, id, wantID)
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}

// readKey derives the encryption key and its public ID from the key file.
func (k *Keyring) readKey() (id, key []byte, err error) {
	text, err := os.ReadFile(k.Path)
	if text = bytes.TrimSpace(text); err == nil && len(text) < keyBytes {
		err = fmt.Errorf("%s is shorter than %d bytes", k.Path, keyBytes)
	}
	if err != nil {
		// Not wrapped: callers must not mistake a missing key for a missing value.
		return nil, nil, keyError(ReasonKeyUnreadable, "cannot read the secret key: %s", err.Error())
	}
	derived, err := hkdf.Key(sha256.New, text, nil, "fairlead keyring", keyBytes+idBytes)
	if err != nil {
		return nil, nil, err
	}
	return derived[keyBytes:], derived[:keyBytes], nil
}

// createKeyFile durably writes a random key to path, unless the file exists.
func createKeyFile(path string) error {
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	key := make([]byte, keyBytes)
	rand.Read(key)
	tmp := path + "." + rand.Text()
	if err := fsutil.WriteFile(tmp, []byte(base64.StdEncoding.EncodeToString(key)+"\n")); err != nil {
		return err
	}
	// Unlike a rename, a link never replaces a key that was created concurrently.
	err := os.Link(tmp, path)
	if errors.Is(err, fs.ErrExist) {
		err = nil
	}
	return errors.Join(err, os.Remove(tmp), fsutil.SyncDir(filepath.Dir(path)))
}

func keyError(reason, format string, args ...any) error {
	const hint = "copy the key file from a backup or another replica, or set --secret-key-file; " +
		"if the key is lost, start once with --new-secret-key and set every secret again"
	return errcode.New(errcode.NeedsOperator, hint, format, args...).WithReason(reason)
}
