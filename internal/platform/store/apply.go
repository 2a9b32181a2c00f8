package store

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"hash"
	"slices"
	"unicode/utf8"
)

// Maximum bytes in a transaction ID and in a document's kind, name and body. More is ErrInvalid.
const (
	MaxID   = 64
	MaxKind = 64
	MaxName = 512
	MaxBody = 4 << 20
)

// Digest is a hash of a transaction's checks and writes, used to recognize a retry.
type Digest [sha256.Size]byte

// Validate returns an error wrapping ErrInvalid if a is malformed or exceeds a size limit.
func (a Apply) Validate() error {
	if a.ID == "" || len(a.ID) > MaxID || !utf8.ValidString(a.ID) {
		return fmt.Errorf("%w: ID must be 1 to %d bytes of UTF-8, got %q", ErrInvalid, MaxID, a.ID)
	}
	if len(a.Checks)+len(a.Writes) == 0 {
		return fmt.Errorf("%w: %s has neither checks nor writes", ErrInvalid, a.ID)
	}
	for _, c := range a.Checks {
		if err := c.Key.Validate(); err != nil {
			return err
		}
	}
	written := make(map[Key]bool, len(a.Writes))
	for _, w := range a.Writes {
		if err := w.validate(); err != nil {
			return err
		}
		if written[w.Key] {
			return fmt.Errorf("%w: %s writes %s twice", ErrInvalid, a.ID, w.Key)
		}
		written[w.Key] = true
	}
	return nil
}

// Validate returns an error wrapping ErrInvalid if k is malformed.
func (k Key) Validate() error {
	if k.Kind == "" || len(k.Kind) > MaxKind {
		return fmt.Errorf("%w: kind must be 1 to %d bytes, got %q", ErrInvalid, MaxKind, k.Kind)
	}
	for _, r := range k.Kind {
		if (r < 'a' || r > 'z') && (r < '0' || r > '9') && r != '-' {
			return fmt.Errorf("%w: kind must contain only lowercase letters, digits and dashes, got %q", ErrInvalid, k.Kind)
		}
	}
	if k.Name == "" || len(k.Name) > MaxName || !utf8.ValidString(k.Name) {
		return fmt.Errorf("%w: name must be 1 to %d bytes of UTF-8, got %q", ErrInvalid, MaxName, k.Name)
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
	if len(w.Body) > MaxBody {
		return fmt.Errorf("%w: the body of %s is %d bytes; the limit is %d", ErrInvalid, w.Key, len(w.Body), MaxBody)
	}
	if !utf8.Valid(w.Body) || !json.Valid(w.Body) {
		return fmt.Errorf("%w: the body of %s is not valid UTF-8 JSON", ErrInvalid, w.Key)
	}
	return nil
}

// OnlyDeletes reports whether a has writes and all of them are deletions.
func (a Apply) OnlyDeletes() bool {
	return len(a.Writes) > 0 && !slices.ContainsFunc(a.Writes, func(w Write) bool { return !w.Delete })
}

// CheckVersions compares the versions that a expects with the current documents, and returns a
// *ConflictError for the first mismatch. lookup must return the zero Document for a missing key.
func (a Apply) CheckVersions(lookup func(Key) (Document, error)) error {
	for _, c := range a.Checks {
		current, err := lookup(c.Key)
		if err != nil {
			return err
		}
		if current.Version != c.Version {
			return &ConflictError{Key: c.Key, Expected: c.Version, Current: current}
		}
	}
	for _, w := range a.Writes {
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

// Digest hashes a's checks and writes, to tell a retry from another transaction that reuses its ID.
func (a Apply) Digest() Digest {
	h := sha256.New()
	putNumber(h, uint64(len(a.Checks)))
	for _, c := range a.Checks {
		putKey(h, c.Key)
		putNumber(h, c.Version)
	}
	for _, w := range a.Writes {
		putKey(h, w.Key)
		putNumber(h, w.Expect)
		putFlags(h, w.Unconditional, w.Delete)
		if !w.Delete {
			putBytes(h, w.Body)
		}
	}
	return Digest(h.Sum(nil))
}

// putKey adds k to h. Writes to a hash.Hash never fail.
func putKey(h hash.Hash, k Key) {
	putBytes(h, []byte(k.Kind))
	putBytes(h, []byte(k.Name))
}

func putBytes(h hash.Hash, b []byte) {
	putNumber(h, uint64(len(b)))
	h.Write(b)
}

func putNumber(h hash.Hash, n uint64) {
	var b [8]byte
	binary.BigEndian.PutUint64(b[:], n)
	h.Write(b[:])
}

func putFlags(h hash.Hash, flags ...bool) {
	for _, f := range flags {
		b := byte(0)
		if f {
			b = 1
		}
		h.Write([]byte{b})
	}
}
