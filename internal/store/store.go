// Package store defines the interface to the control plane's database: small versioned JSON
// documents, atomic conditional writes, and ordered watches. The store does not interpret documents.
// Implementations must pass the storetest suite.
package store

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"
	"unicode/utf8"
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
	// Version is the sequence number of the commit that wrote the document. It is never zero for a
	// document that exists, and never used twice for one key.
	Version uint64
	// Body is JSON, which the store preserves byte for byte.
	Body []byte
}

// Write creates, replaces or deletes one document within a [Transaction].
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

// Check makes a [Transaction] conditional on the version of a document that it does not write. A zero
// Version means that the document must not exist.
type Check struct {
	Key
	Version uint64
}

// Transaction is a set of checks and writes that is committed atomically.
type Transaction struct {
	// ID is a required idempotency key of at most 64 bytes, retained for at least an hour. A retry
	// returns the original result. Reusing an ID with different content fails with ErrInvalid.
	ID     string
	Checks []Check
	// Writes has at most one entry per key. If it is empty, the commit has no changes.
	Writes []Write
	// Essential lets the transaction use reserved space when the disk is full. Set it for recovery
	// actions, such as restoring a previous route. Deletions do not need it.
	Essential bool
}

// Result describes a committed transaction.
type Result struct {
	// Sequence identifies the commit, and is the new Version of every document that it wrote.
	Sequence uint64
	// Repeated is true if an earlier call with the same ID made the commit.
	Repeated bool
}

// Commit holds the changes made by one [Transaction], as delivered to watchers.
type Commit struct {
	Sequence      uint64
	TransactionID string
	Changes       []Change
}

// Change is one document's new state within a commit.
type Change struct {
	Document      // Body is nil when Deleted
	Deleted  bool // the document was removed by this commit
}

// Durability describes which failures a store's data survives, for display.
type Durability struct {
	Engine      string // "sqlite", "postgres", "memory"
	Description string // the failures that the data survives, in one sentence
}

// Getter reads one document, as [Store.Get] does.
type Getter interface {
	Get(ctx context.Context, key Key) (Document, error)
}

// Reader reads documents, as a [Store] does.
type Reader interface {
	Getter
	List(ctx context.Context, q Query) (docs []Document, sequence uint64, err error)
}

// Store is the control plane's database of versioned JSON documents. It is safe for concurrent use.
type Store interface {
	// Get returns one document, or an error wrapping ErrNotFound.
	Get(ctx context.Context, key Key) (Document, error)
	// List returns the documents that match q, in bytewise order of kind and name. sequence identifies
	// the newest commit in the snapshot that was read. See [Query] for paging.
	List(ctx context.Context, q Query) (docs []Document, sequence uint64, err error)
	// Apply commits txn atomically and durably. After [ErrUnknown], retry with the same ID to learn
	// whether txn was committed. Any other error means that nothing was written.
	Apply(ctx context.Context, txn Transaction) (Result, error)
	// Watch delivers each commit newer than afterSequence exactly once, in order. It returns ErrTooOld
	// if those commits have been pruned; List again to get a new starting point. It returns ErrFuture
	// if afterSequence is ahead of the store.
	Watch(ctx context.Context, afterSequence uint64) (Watcher, error)
	// Incarnation returns a random ID generated when the store was created. Commit sequence numbers are
	// comparable only between stores with the same ID.
	Incarnation() string
	Durability() Durability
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
	// ErrGone means that the store's files were removed or replaced. Writes and watches then fail
	// permanently, but reads continue. Nothing was written unless the error also wraps ErrUnknown,
	// which retrying cannot resolve in this case.
	ErrGone = errors.New("the store's files were removed or replaced")
	// ErrUnavailable means that a call could not reach the database server, or get its write lock. It can be retried.
	ErrUnavailable = errors.New("the database is unavailable")
)

// ConflictError reports that a document did not have the expected version. Nothing was written.
type ConflictError struct {
	Key Key
	// Expected is the version that the transaction required, or zero if it required no document.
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

// Query selects documents for [Store.List]. The zero Query selects all documents.
//
// To read in pages, set Limit and repeat the query with After set to the last name returned, until
// a page is shorter than Limit. Each page is a separate snapshot: a document that exists throughout
// appears exactly once, and one created or deleted meanwhile appears at most once. To catch up with
// such changes, watch from the first page's sequence.
type Query struct {
	Kind   string // required if any other field is set
	Prefix string // literal, case-sensitive name prefix
	After  string // cursor: only greater names match; the document need not exist
	Limit  int    // maximum number of documents; zero means no limit
}

// Validate returns an error wrapping ErrInvalid if q is malformed.
func (q Query) Validate() error {
	if q != (Query{}) && (q.Kind == "" || q.Limit < 0) {
		return fmt.Errorf("%w: a query needs a kind and a non-negative limit", ErrInvalid)
	}
	if q.After != "" {
		return Key{Kind: q.Kind, Name: q.After}.Validate()
	}
	return nil
}

// afterAllNames sorts after every valid name.
var afterAllNames = strings.Repeat(string(utf8.MaxRune), MaxNameBytes/utf8.UTFMax+1)

// Range returns the key range that q selects: names in [startName, endName) within kind. q must be
// valid and have a Kind. All results are empty if no valid key can match.
func (q Query) Range() (kind, startName, endName string) {
	if (Key{Kind: q.Kind, Name: cmp.Or(q.Prefix, "any")}).Validate() != nil {
		return "", "", ""
	}
	// A space is the lowest character that a name may contain.
	return q.Kind, max(q.Prefix, q.After+" "), q.Prefix + afterAllNames
}
