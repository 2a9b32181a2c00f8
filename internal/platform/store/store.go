// Package store defines the interface to the control plane's database: small versioned JSON
// documents, atomic conditional writes, and ordered watches. The store does not interpret documents.
// Implementations must pass the storetest suite.
package store

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// Key names one document.
type Key struct {
	Kind string // the type of document, as a lower-case noun, e.g. "leader"
	Name string // unique within its kind, e.g. a service name
}

func (k Key) String() string { return k.Kind + "/" + k.Name }

// Document is one stored document at one version.
type Document struct {
	Key
	// Version is the sequence of the commit that wrote the document. It is
	// never zero for a document that exists, and never used twice for one key.
	Version uint64
	// Body is JSON, which the store preserves byte for byte.
	Body []byte
}

// Write creates, replaces or deletes one document within a transaction ([Apply]).
type Write struct {
	Key
	// Expect is the version that the document must have. Zero means that it must not exist.
	Expect uint64
	// Unconditional ignores Expect.
	Unconditional bool
	// Delete removes the document and ignores Body. Deleting a missing document is a conflict, or a
	// no-op if Unconditional is set.
	Delete bool
	Body   []byte
}

// Check makes a transaction ([Apply]) conditional on the version of a document that it does not
// write. A zero Version means that the document must not exist.
type Check struct {
	Key
	Version uint64
}

// Apply is a transaction: a set of checks and writes that is committed atomically.
type Apply struct {
	// ID is a required idempotency key of at most 64 bytes, retained for at least an hour. Repeating an
	// Apply returns its original result. Reusing an ID with different checks or writes fails with
	// ErrInvalid.
	ID     string
	Checks []Check
	// Writes has at most one entry per key. With no writes, passing the checks produces an empty
	// commit.
	Writes []Write
	// Essential allows the Apply to use the engine's reserved space when the disk is full, as deletions
	// always may. Set it for recovery actions, such as restoring a previous route.
	Essential bool
}

// Result describes a successful Apply.
type Result struct {
	// Sequence identifies the commit, and is the new Version of every document that it wrote.
	Sequence uint64
	// Repeated is true if an earlier call with the same ID made the commit.
	Repeated bool
}

// Commit holds the changes made by one transaction ([Apply]), as delivered to watchers.
type Commit struct {
	Sequence uint64
	ApplyID  string
	Changes  []Change
}

// Change is one document's new state within a commit.
type Change struct {
	Document      // Body is nil when Deleted
	Deleted  bool // the document was removed by this commit
}

// Guarantee describes the store's durability, for display.
type Guarantee struct {
	Engine      string // "sqlite", "postgres", "memory"
	Description string // the failures that the data survives, in one sentence
}

// Store is the system of record. All methods are safe for concurrent use.
//
// If Apply returns nil, the commit is durable. An error that wraps [ErrUnknown] means that it may
// have been committed; repeat it with the same ID to find out. Any other error, such as a
// [*ConflictError], [ErrFull] or [ErrReadOnly], means that nothing was written.
type Store interface {
	// Get returns one document, or an error wrapping ErrNotFound.
	Get(ctx context.Context, key Key) (Document, error)
	// List returns the documents that match q, in bytewise order of kind and name, and the
	// sequence of the snapshot they were read from. See [Query] for paging.
	List(ctx context.Context, q Query) ([]Document, uint64, error)
	Apply(ctx context.Context, a Apply) (Result, error)
	// Watch delivers each commit after sequence from exactly once, in order. It returns ErrTooOld if
	// those commits have been pruned; the caller should List and watch from the returned sequence. It
	// returns ErrFuture if from is greater than the latest sequence.
	Watch(ctx context.Context, from uint64) (Watcher, error)
	// Incarnation returns a random ID generated when the store was created. Commit sequence numbers are
	// comparable only between stores with the same ID.
	Incarnation() string
	Guarantee() Guarantee
	// Close stops all watchers and releases locks. Later calls fail with ErrClosed.
	Close() error
}

// Watcher is a stream of commits. It is not safe for concurrent use.
type Watcher interface {
	// Next waits for the next commit. It returns ErrTooOld if that commit has been pruned, and
	// ErrClosed if the watcher or store is closed. All errors, including ctx's, are permanent.
	Next(ctx context.Context) (Commit, error)
	Close()
}

// Errors returned by a Store.
var (
	ErrNotFound = errors.New("not found")
	ErrUnknown  = errors.New("the write may or may not have been committed")
	ErrTooOld   = errors.New("change history is no longer available")
	ErrFuture   = errors.New("sequence is ahead of the store")
	ErrClosed   = errors.New("store is closed")
	ErrFull     = errors.New("disk is full")
	ErrReadOnly = errors.New("store is read-only")
	ErrInvalid  = errors.New("invalid request")
	// ErrGone reports that the store's open files were removed or replaced, so further writes would be
	// lost. It is permanent: Apply and watches fail, but reads continue. An Apply that was committing
	// at the time fails with both ErrUnknown and ErrGone, which retrying does not resolve. ErrGone
	// alone means that nothing was written.
	ErrGone = errors.New("the store's files were removed or replaced")
)

// ConflictError reports that a document did not have the expected version. Nothing was written.
type ConflictError struct {
	Key Key
	// Expected is the version that the Apply required, or zero if it required no document.
	Expected uint64
	// Current is the stored document. Its Version is zero if there is none.
	Current Document
}

func (e *ConflictError) Error() string {
	return fmt.Sprintf("conflict on %s: expected version %d, found %d", e.Key, e.Expected, e.Current.Version)
}

// AsConflict returns the conflict in err, or nil.
func AsConflict(err error) *ConflictError {
	c, _ := errors.AsType[*ConflictError](err)
	return c
}

// Retention is how long a store keeps commits for watchers, and transaction IDs to detect retries.
const Retention = time.Hour
