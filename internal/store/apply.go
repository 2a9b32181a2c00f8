package store

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"slices"
	"unicode/utf8"
)

// Size limits of a transaction ID and of a document's fields. Exceeding one causes ErrInvalid.
const (
	MaxIDBytes   = 64
	MaxKindBytes = 64
	MaxNameBytes = 512
	MaxBodyBytes = 4 << 20
)

// Digest is a hash of a transaction's checks and writes, used to recognize a retry.
type Digest [sha256.Size]byte

// Validate returns an error wrapping ErrInvalid if txn is malformed or exceeds a size limit.
func (txn Transaction) Validate() error {
	if txn.ID == "" || len(txn.ID) > MaxIDBytes || !utf8.ValidString(txn.ID) {
		return fmt.Errorf("%w: ID must be 1 to %d bytes of UTF-8, got %q", ErrInvalid, MaxIDBytes, txn.ID)
	}
	if len(txn.Checks)+len(txn.Writes) == 0 {
		return fmt.Errorf("%w: %s has neither checks nor writes", ErrInvalid, txn.ID)
	}
	for _, c := range txn.Checks {
		if err := c.Key.Validate(); err != nil {
			return err
		}
	}
	written := make(map[Key]bool, len(txn.Writes))
	for _, w := range txn.Writes {
		if err := w.validate(); err != nil {
			return err
		}
		if written[w.Key] {
			return fmt.Errorf("%w: %s writes %s twice", ErrInvalid, txn.ID, w.Key)
		}
		written[w.Key] = true
	}
	return nil
}

// Validate returns an error wrapping ErrInvalid if k is malformed.
func (k Key) Validate() error {
	if k.Kind == "" || len(k.Kind) > MaxKindBytes {
		return fmt.Errorf("%w: kind must be 1 to %d bytes, got %q", ErrInvalid, MaxKindBytes, k.Kind)
	}
	for _, r := range k.Kind {
		if (r < 'a' || r > 'z') && (r < '0' || r > '9') && r != '-' {
			return fmt.Errorf("%w: kind must contain only lowercase letters, digits and dashes, got %q", ErrInvalid, k.Kind)
		}
	}
	if k.Name == "" || len(k.Name) > MaxNameBytes || !utf8.ValidString(k.Name) {
		return fmt.Errorf("%w: name must be 1 to %d bytes of UTF-8, got %q", ErrInvalid, MaxNameBytes, k.Name)
	}
	for _, r := range k.Name {
		if r < ' ' || r == 0x7f {
			return fmt.Errorf("%w: name %q contains control characters", ErrInvalid, k.Name)
		}
	}
	return nil
}

func (w Write) validate() error {
	if err := w.Key.Validate(); err != nil {
		return err
	}
	if w.Delete {
		return nil
	}
	if len(w.Body) > MaxBodyBytes {
		return fmt.Errorf("%w: the body of %s is %d bytes; the limit is %d", ErrInvalid, w.Key, len(w.Body), MaxBodyBytes)
	}
	if !utf8.Valid(w.Body) || !json.Valid(w.Body) {
		return fmt.Errorf("%w: the body of %s is not valid UTF-8 JSON", ErrInvalid, w.Key)
	}
	return nil
}

// OnlyDeletes reports whether txn has writes and all of them are deletions.
func (txn Transaction) OnlyDeletes() bool {
	return len(txn.Writes) > 0 && !slices.ContainsFunc(txn.Writes, func(w Write) bool { return !w.Delete })
}

// CheckVersions compares the versions that txn expects with the current documents, and returns a
// *ConflictError for the first mismatch. lookup must return the zero Document for a missing key.
func (txn Transaction) CheckVersions(lookup func(Key) (Document, error)) error {
	for _, c := range txn.Checks {
		current, err := lookup(c.Key)
		if err != nil {
			return err
		}
		if current.Version != c.Version {
			return &ConflictError{Key: c.Key, Expected: c.Version, Current: current}
		}
	}
	for _, w := range txn.Writes {
		if w.Unconditional {
			continue
		}
		current, err := lookup(w.Key)
		if err != nil {
			return err
		}
		if current.Version != w.Expect || (w.Delete && current.Version == 0) {
			return &ConflictError{Key: w.Key, Expected: w.Expect, Current: current}
		}
	}
	return nil
}

// Digest hashes txn's checks and writes, to tell a retry from a different use of the same ID.
func (txn Transaction) Digest() Digest {
	h := sha256.New()
	var buf [8]byte
	number := func(n uint64) { h.Write(binary.BigEndian.AppendUint64(buf[:0], n)) }
	fields := func(all ...[]byte) {
		for _, b := range all {
			number(uint64(len(b)))
			h.Write(b)
		}
	}
	number(uint64(len(txn.Checks)))
	for _, c := range txn.Checks {
		fields([]byte(c.Kind), []byte(c.Name))
		number(c.Version)
	}
	for _, w := range txn.Writes {
		fields([]byte(w.Kind), []byte(w.Name))
		number(w.Expect)
		_ = binary.Write(h, binary.BigEndian, []bool{w.Unconditional, w.Delete}) // a hash never returns an error
		if !w.Delete {
			fields(w.Body)
		}
	}
	return Digest(h.Sum(nil))
}
