// Package storetest is the conformance suite for implementations of store.Store.
package storetest

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/store"
)

// Harness provides access to one isolated, initially empty store.
type Harness struct {
	// Open opens the store. Its data must persist when it is closed and opened again.
	Open func(t testing.TB, o Options) store.Store
	// OpenSecond tries to open the same store again while it is still open.
	OpenSecond func(t testing.TB) (store.Store, error)
	// Shared is true if the store can be open several times at once, including in other processes.
	// Otherwise OpenSecond must fail with fsutil.ErrLocked.
	Shared bool
}

// Options configures Harness.Open.
type Options struct {
	// Now, if set, replaces the clock by which the store expires old commits.
	Now func() time.Time
}

// Run runs the suite; harness is called once for each subtest.
func Run(t *testing.T, harness func(t *testing.T) Harness) {
	groups := []map[string]func(*testing.T, Harness){applyTests, listTests, idempotencyTests, watchTests, lifecycleTests, propertyTests}
	for _, group := range groups {
		for name, test := range group {
			t.Run(name, func(t *testing.T) { test(t, harness(t)) })
		}
	}
}

// testTimeout limits all operations on one fixture.
const testTimeout = 5 * time.Minute

// fixture is an open store with test helpers.
type fixture struct {
	testing.TB
	store.Store
	ctx context.Context
	ids *atomic.Int64 // counter for unique transaction IDs
}

func openFixture(t testing.TB, h Harness) *fixture { return openFixtureWith(t, h, Options{}) }

func openFixtureWith(t testing.TB, h Harness, o Options) *fixture {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	t.Cleanup(cancel)
	s := h.Open(t, o)
	t.Cleanup(func() { _ = s.Close() }) // Close is idempotent
	return &fixture{TB: t, Store: s, ctx: ctx, ids: new(atomic.Int64)}
}

func key(kind, name string) store.Key { return store.Key{Kind: kind, Name: name} }

func put(name string, expectedVersion uint64, body string) store.Write {
	return store.Write{Key: key("thing", name), Expect: expectedVersion, Body: []byte(body)}
}

func remove(name string, expectedVersion uint64) store.Write {
	return store.Write{Key: key("thing", name), Expect: expectedVersion, Delete: true}
}

func (f *fixture) nextTxnID() string { return fmt.Sprintf("apply-%d", f.ids.Add(1)) }

// tryApply commits the writes in a new transaction and returns the commit's sequence number.
func (f *fixture) tryApply(writes ...store.Write) (uint64, error) {
	r, err := f.Apply(f.ctx, store.Transaction{ID: f.nextTxnID(), Writes: writes})
	return r.Sequence, err
}

// mustApply applies the writes and returns the commit's sequence. It fails the test on error.
func (f *fixture) mustApply(writes ...store.Write) uint64 {
	f.Helper()
	sequence, err := f.tryApply(writes...)
	if err != nil {
		f.Fatalf("apply: %v", err)
	}
	return sequence
}

// wantConflict applies the writes, and fails the test unless they conflict.
func (f *fixture) wantConflict(writes ...store.Write) *store.ConflictError {
	f.Helper()
	_, err := f.tryApply(writes...)
	c := store.AsConflict(err)
	if c == nil {
		f.Fatalf("apply: got %v, want a conflict", err)
	}
	return c
}

// wantDocument checks a document's version and body. An empty body means that it must not exist.
func (f *fixture) wantDocument(name string, version uint64, body string) {
	f.Helper()
	d, err := f.Get(f.ctx, key("thing", name))
	if body == "" {
		wantError(f, err, store.ErrNotFound)
		return
	}
	if err != nil {
		f.Fatalf("get %s: %v", name, err)
	}
	wantEqual(f, d, store.Document{Key: key("thing", name), Version: version, Body: []byte(body)})
}

// list returns the documents of a kind (all if it is empty) and the snapshot's sequence.
func (f *fixture) list(kind string) ([]store.Document, uint64) {
	f.Helper()
	list, sequence, err := f.List(f.ctx, store.Query{Kind: kind})
	if err != nil {
		f.Fatalf("list: %v", err)
	}
	return list, sequence
}

func (f *fixture) watch(afterSequence uint64) store.Watcher {
	f.Helper()
	w, err := f.Watch(f.ctx, afterSequence)
	if err != nil {
		f.Fatalf("watch from %d: %v", afterSequence, err)
	}
	f.Cleanup(w.Close)
	return w
}

func (f *fixture) nextCommit(w store.Watcher) store.Commit {
	f.Helper()
	c, err := w.Next(f.ctx)
	if err != nil {
		f.Fatalf("next commit: %v", err)
	}
	return c
}

func wantError(t testing.TB, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("got error %v, want %v", got, want)
	}
}

func wantEqual(t testing.TB, got, want any) {
	t.Helper()
	if reflect.DeepEqual(want, got) {
		return // much faster than cmp.Diff on large bodies
	}
	if d := cmp.Diff(want, got); d != "" {
		t.Fatalf("(-want +got)\n%s", d)
	}
}
