package table

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/tidwall/btree"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// firstStagedVersion is above the version of any stored document.
const firstStagedVersion = 1 << 62

// Txn combines any number of commits into one. Its reads see its own writes, so code that commits by
// itself can take part in it unchanged. A Txn that is never committed is a dry run. It is safe for
// concurrent use.
type Txn struct {
	db       *DB
	snapshot *Snapshot // nil unless it is from BeginDryRun

	mu        sync.Mutex
	tx        records.Tx
	staged    map[store.Key]stagedWrite
	byKind    map[string]*btree.Map[string, *entry] // the same entries, in order of name
	checked   map[store.Check]bool
	commits   uint64 // staged so far
	committed []func()
}

type stagedWrite struct {
	*entry     // its Version is zero if it is deleted
	index  int // in tx.Writes
}

// Begin returns a context in which the writes to db are staged in a new Txn.
func (db *DB) Begin(ctx context.Context) (context.Context, *Txn) {
	t := &Txn{db: db, staged: map[store.Key]stagedWrite{}, byKind: map[string]*btree.Map[string, *entry]{}, checked: map[store.Check]bool{}}
	t.tx.Essential = true // until a transaction that is not essential joins
	return context.WithValue(ctx, db, scope{txn: t}), t
}

// BeginDryRun is like [DB.Begin] for a Txn that will not be committed. It reads the cached kinds from memory, as the store has them now.
func (db *DB) BeginDryRun(ctx context.Context) (context.Context, *Txn) {
	staging, t := db.Begin(ctx)
	if _, sequence, err := db.Store.List(ctx, store.Query{Kind: "none", Limit: 1}); err == nil { // otherwise its reads report the error
		t.snapshot = db.scope(db.ReadOnly(ctx, sequence)).snapshot
	}
	return staging, t
}

// stored returns the source of the records that t has not written.
func (t *Txn) stored(kind string) store.Reader {
	if t.snapshot != nil && isCached(kind) {
		return t.snapshot
	}
	return t.db.Store
}

// InTxn reports whether ctx has a [Txn].
func (db *DB) InTxn(ctx context.Context) bool { return db.scope(ctx).txn != nil }

// OnCommit calls f once the writes that were made with ctx are stored: at once, or in [Txn.Finish] if ctx has a [Txn].
func (db *DB) OnCommit(ctx context.Context, f func()) {
	t := db.scope(ctx).txn
	if t == nil {
		f()
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.committed = append(t.committed, f)
}

// Staged returns the number of commits with writes that ctx's [Txn] has staged.
func (db *DB) Staged(ctx context.Context) uint64 {
	t := db.scope(ctx).txn
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.commits
}

// Commit stores the staged writes atomically, provided that the conditions of all of them still hold.
// It returns the commit's sequence, or zero if there are no writes. If it succeeds, call [Txn.Finish].
func (t *Txn) Commit(ctx context.Context) (sequence uint64, err error) {
	ctx = t.db.At(ctx, nil)
	if len(t.tx.Writes) > 0 {
		if err := t.tx.Commit(ctx, t.db); err != nil {
			return 0, err
		}
	}
	_, _ = t.db.Sync(ctx) // the commit has succeeded even if the watch is stalled
	return t.tx.Sequence, nil
}

// Finish calls the functions of [DB.OnCommit] in the order in which they were added. They may wait for other
// machines, so release any locks first. The Txn must not be used afterwards.
func (t *Txn) Finish() {
	for _, f := range t.committed {
		f()
	}
}

// Latest returns the records of a cached kind as the store has them now, in order of name, with the writes of
// ctx's [Txn], if any. Corrupt ones are included. The rows are shared, and must not be modified.
// The records come from the tables, already decoded. If the tables lag behind the store for two seconds, they come from the store.
func Latest[T any](ctx context.Context, db *DB, k kind.Of[T]) ([]*Row[T], error) {
	s, err := db.latest(ctx, k.Name)
	if err != nil {
		return nil, err
	}
	var rows []*Row[T]
	s.ascend(k.Name, "", func(e *entry) bool {
		rows = append(rows, decode(k, e))
		return true
	})
	if t := db.scope(ctx).txn; t != nil {
		rows = withStaged(t, k, rows)
	}
	return rows, nil
}

// latest returns a snapshot that is current for a kind.
func (db *DB) latest(ctx context.Context, kind string) (*Snapshot, error) {
	if t := db.scope(ctx).txn; t != nil && t.snapshot != nil {
		return t.snapshot, nil
	}
	_, sequence, err := db.Store.List(ctx, store.Query{Kind: kind, Limit: 1})
	if err != nil {
		return nil, err
	}
	s := db.scope(db.ReadOnly(ctx, sequence)).snapshot
	if s != nil {
		return s, nil
	}
	docs, _, err := db.Store.List(ctx, store.Query{Kind: kind})
	if err != nil {
		return nil, err
	}
	return db.Snapshot().Reloaded(docs, sequence), nil
}

// withStaged applies t's writes of a kind to rows, which are in order of name.
func withStaged[T any](t *Txn, k kind.Of[T], rows []*Row[T]) []*Row[T] {
	t.mu.Lock()
	defer t.mu.Unlock()
	entries := t.byKind[k.Name]
	if entries == nil {
		return rows
	}
	merged := make([]*Row[T], 0, len(rows)+entries.Len())
	for name, e := range entries.Scan {
		for ; len(rows) > 0 && rows[0].Name <= name; rows = rows[1:] {
			if rows[0].Name != name {
				merged = append(merged, rows[0])
			}
		}
		if e.Version != 0 {
			merged = append(merged, decode(k, e))
		}
	}
	return append(merged, rows...)
}

// Get implements [store.Reader].
func (t *Txn) Get(ctx context.Context, key store.Key) (store.Document, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.getLocked(ctx, key)
}

func (t *Txn) getLocked(ctx context.Context, key store.Key) (store.Document, error) {
	w, found := t.staged[key]
	switch {
	case !found:
		return t.stored(key.Kind).Get(ctx, key)
	case w.Version == 0:
		return store.Document{}, fmt.Errorf("%s: %w", key, store.ErrNotFound)
	}
	return w.Document, nil
}

// List implements [store.Reader]. q must have a kind.
func (t *Txn) List(ctx context.Context, q store.Query) ([]store.Document, uint64, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	written, deletions := t.stagedIn(q)
	wider := q
	if q.Limit > 0 {
		wider.Limit += deletions // each may hide a stored document
	}
	docs, sequence, err := t.stored(q.Kind).List(ctx, wider)
	if err != nil {
		return nil, 0, err
	}
	docs = slices.DeleteFunc(docs, func(d store.Document) bool { _, staged := t.staged[d.Key]; return staged })
	docs = append(docs, written...)
	slices.SortFunc(docs, func(a, b store.Document) int { return cmp.Compare(a.Name, b.Name) })
	return docs[:min(len(docs), cmp.Or(q.Limit, len(docs)))], sequence, nil
}

// stagedIn returns the staged documents that q selects, and the number of deletions among them. Its cost does not depend on
// the other writes, so that a transaction for many services takes linear time.
func (t *Txn) stagedIn(q store.Query) (written []store.Document, deletions int) {
	entries := t.byKind[q.Kind]
	if entries == nil {
		return nil, 0
	}
	entries.Ascend(max(q.Prefix, q.After), func(name string, w *entry) bool {
		switch {
		case !strings.HasPrefix(name, q.Prefix):
			return false
		case name == q.After:
		case w.Version == 0:
			deletions++
		default:
			written = append(written, w.Document)
		}
		return q.Limit == 0 || len(written) < q.Limit
	})
	return written, deletions
}

// stage adds a transaction. For each key, the store checks the conditions from before its first write.
func (t *Txn) stage(ctx context.Context, txn store.Transaction) (store.Result, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	err := cmp.Or(txn.Validate(), txn.CheckVersions(func(key store.Key) (store.Document, error) {
		d, err := t.getLocked(ctx, key)
		if errors.Is(err, store.ErrNotFound) {
			err = nil
		}
		return d, err
	}))
	if err != nil {
		return store.Result{}, err
	}
	for _, c := range txn.Checks {
		t.checkLocked(c)
	}
	if len(txn.Writes) > 0 {
		t.commits++
		t.tx.Essential = t.tx.Essential && (txn.Essential || txn.OnlyDeletes())
	}
	version := firstStagedVersion + t.commits
	for _, w := range txn.Writes {
		if !w.Unconditional {
			t.checkLocked(store.Check{Key: w.Key, Version: w.Expect})
		}
		s, found := t.staged[w.Key]
		if !found {
			s.index, t.tx.Writes = len(t.tx.Writes), append(t.tx.Writes, store.Write{})
		}
		t.tx.Writes[s.index] = store.Write{Key: w.Key, Unconditional: true, Delete: w.Delete, Body: w.Body}
		if s.entry = (&entry{Document: store.Document{Key: w.Key, Version: version, Body: w.Body}}); w.Delete {
			s.Version = 0
		}
		if t.byKind[w.Kind] == nil {
			t.byKind[w.Kind] = &btree.Map[string, *entry]{}
		}
		t.staged[w.Key] = s
		t.byKind[w.Kind].Set(w.Name, s.entry)
	}
	return store.Result{Sequence: version}, nil
}

func (t *Txn) checkLocked(c store.Check) {
	if _, staged := t.staged[c.Key]; !staged && !t.checked[c] {
		t.checked[c], t.tx.Checks = true, append(t.tx.Checks, c)
	}
}
