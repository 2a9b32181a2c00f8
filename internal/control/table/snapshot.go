package table

import (
	"context"
	"fmt"
	"iter"
	"maps"
	"strings"
	"sync"

	"github.com/tidwall/btree"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// Snapshot holds the records of all cached kinds as of one commit. It is immutable, and safe for
// concurrent use. It implements [store.Reader].
type Snapshot struct {
	sequence  uint64
	entries   *btree.BTreeG[*entry]
	loads     int               // the number of full loads; zero for the empty first snapshot
	changedAt map[string]uint64 // by kind: the last commit since the load that changed it
}

// Empty returns a snapshot that is not loaded.
func Empty() *Snapshot { return &Snapshot{entries: newEntries(), changedAt: map[string]uint64{}} }

// entry is one record, which is decoded when it is first read.
type entry struct {
	store.Document
	lastValid []byte // an earlier body, if this one is corrupt and the kind keeps its last valid value

	once sync.Once
	row  any
}

func newEntries() *btree.BTreeG[*entry] {
	return btree.NewBTreeGOptions(func(a, b *entry) bool {
		return a.Kind < b.Kind || a.Kind == b.Kind && a.Name < b.Name
	}, btree.Options{NoLocks: true}) // only unpublished copies are changed
}

func pivot(key store.Key) *entry { return &entry{Document: store.Document{Key: key}} }

// Row is a decoded record. Its value is shared between readers, and must not be modified.
type Row[T any] struct {
	Name    string
	Version uint64 // zero if there is no such record
	// Value is the kind's default if the record is missing. If the record is corrupt, it is the default
	// or the last valid value; see [kind.Of].
	Value T
	Err   error // set if the record is corrupt
}

// Exists reports whether the record is stored, even if it is corrupt.
func (r Row[T]) Exists() bool { return r.Version != 0 }

func decode[T any](k kind.Of[T], e *entry) *Row[T] {
	e.once.Do(func() {
		r := Row[T]{Name: e.Name, Version: e.Version}
		if r.Value, r.Err = k.Decode(e.Body); e.lastValid != nil {
			r.Value, _ = k.Decode(e.lastValid)
		}
		e.row = &r
	})
	return e.row.(*Row[T])
}

// Get returns one record of a cached kind.
func Get[T any](s *Snapshot, k kind.Of[T], name string) Row[T] {
	if e, found := s.entries.Get(pivot(store.Key{Kind: k.Name, Name: name})); found {
		return *decode(k, e)
	}
	return Row[T]{Name: name, Value: k.Zero()}
}

// All returns the records of a cached kind whose names have the prefix, in order of name. Corrupt ones
// are included.
func All[T any](s *Snapshot, k kind.Of[T], prefix string) iter.Seq[Row[T]] {
	return func(yield func(Row[T]) bool) {
		s.ascend(k.Name, prefix, func(e *entry) bool { return yield(*decode(k, e)) })
	}
}

func (s *Snapshot) ascend(kind, prefix string, yield func(*entry) bool) {
	s.entries.Ascend(pivot(store.Key{Kind: kind, Name: prefix}), func(e *entry) bool {
		return e.Kind == kind && strings.HasPrefix(e.Name, prefix) && yield(e)
	})
}

// Map returns all records of a cached kind by name.
func Map[T any](s *Snapshot, k kind.Of[T]) map[string]Row[T] {
	out := map[string]Row[T]{}
	for r := range All(s, k, "") {
		out[r.Name] = r
	}
	return out
}

// Sequence returns the number of the newest commit in the snapshot.
func (s *Snapshot) Sequence() uint64 { return s.sequence }

// Loaded is false for the empty snapshot that a [DB] has until it has read the store.
func (s *Snapshot) Loaded() bool { return s.loads > 0 }

// Position marks a point in a [DB]'s history. Store it instead of a [Snapshot], which keeps old records from being
// garbage collected.
type Position struct {
	valid    bool
	loads    int
	sequence uint64
}

// Position returns the snapshot's point in the DB's history, for a later call to [Snapshot.ChangedSince].
func (s *Snapshot) Position() Position {
	return Position{valid: true, loads: s.loads, sequence: s.sequence}
}

// ChangedSince reports whether any record of the given kinds may have changed since old, a position in the same [DB].
// It returns true for the zero Position.
func (s *Snapshot) ChangedSince(old Position, kinds ...kind.Any) bool {
	if !old.valid || old.loads != s.loads {
		return true
	}
	for _, k := range kinds {
		if s.changedAt[k.String()] > old.sequence {
			return true
		}
	}
	return false
}

// Get implements [store.Reader].
func (s *Snapshot) Get(_ context.Context, key store.Key) (store.Document, error) {
	if e, found := s.entries.Get(pivot(key)); found {
		return e.Document, nil
	}
	return store.Document{}, fmt.Errorf("%s: %w", key, store.ErrNotFound)
}

// List implements [store.Reader]. The zero query selects the records of all cached kinds.
func (s *Snapshot) List(_ context.Context, q store.Query) (docs []store.Document, sequence uint64, err error) {
	if err := q.Validate(); err != nil {
		return nil, 0, err
	}
	s.entries.Ascend(pivot(store.Key{Kind: q.Kind, Name: max(q.Prefix, q.After)}), func(e *entry) bool {
		if q.Kind != "" && (e.Kind != q.Kind || !strings.HasPrefix(e.Name, q.Prefix)) {
			return false
		}
		if e.Name > q.After {
			docs = append(docs, e.Document)
		}
		return q.Limit == 0 || len(docs) < q.Limit
	})
	return docs, s.sequence, nil
}

// Documents returns all records, undecoded.
func (s *Snapshot) Documents() []store.Document {
	docs, _, _ := s.List(context.Background(), store.Query{}) // the query is valid
	return docs
}

func isCached(name string) bool {
	k := kind.Lookup(name)
	return k != nil && k.Cached()
}

// newEntry returns the entry that follows the one with the same key in s.
func (s *Snapshot) newEntry(d store.Document) *entry {
	e := &entry{Document: d}
	if k := kind.Lookup(d.Kind); !k.Replaces(d.Body) {
		if old, found := s.entries.Get(e); found && k.Replaces(old.Body) {
			e.lastValid = old.Body
		} else if found {
			e.lastValid = old.lastValid
		}
	}
	return e
}

// Reloaded returns the successor of s that holds exactly the given documents.
func (s *Snapshot) Reloaded(docs []store.Document, sequence uint64) *Snapshot {
	next := &Snapshot{sequence: sequence, entries: newEntries(), loads: s.loads + 1, changedAt: map[string]uint64{}}
	for _, d := range docs {
		if isCached(d.Kind) {
			next.entries.Load(s.newEntry(d))
		}
	}
	return next
}

// After returns the successor of s that includes a commit. Calls must not overlap.
func (s *Snapshot) After(c store.Commit) *Snapshot {
	next := *s
	next.sequence = c.Sequence
	for _, change := range c.Changes {
		if !isCached(change.Kind) {
			continue
		}
		if next.entries == s.entries {
			next.entries, next.changedAt = s.entries.Copy(), maps.Clone(s.changedAt)
		}
		if next.changedAt[change.Kind] = c.Sequence; change.Deleted {
			next.entries.Delete(pivot(change.Key))
		} else {
			next.entries.Set(s.newEntry(change.Document))
		}
	}
	return &next
}
