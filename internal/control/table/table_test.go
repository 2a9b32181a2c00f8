package table_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"runtime"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/control/table/tabletest"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

var (
	plain    = kind.Define(kind.Of[int]{Name: "plain", Default: func() int { return -1 }})
	sticky   = kind.Define(kind.Of[int]{Name: "sticky", KeepLastValid: true})
	uncached = kind.Define(kind.Of[int]{Name: "uncached", Uncached: true})
)

// faultyStore lets a test stall or end the watch.
type faultyStore struct {
	store.Store

	mu      sync.Mutex
	stalled bool
	lose    context.CancelFunc // ends the current watch
}

func (s *faultyStore) Watch(ctx context.Context, after uint64) (store.Watcher, error) {
	w, err := s.Store.Watch(ctx, after)
	s.mu.Lock()
	defer s.mu.Unlock()
	ctx, s.lose = context.WithCancel(ctx)
	s.stalled = false
	return faultyWatcher{w, s, ctx}, err
}

// stall makes the current watch deliver no more commits.
func (s *faultyStore) stall() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stalled = true
}

// loseWatch makes the current watch fail, and waits for the reload.
func (s *faultyStore) loseWatch() {
	s.mu.Lock()
	s.lose()
	s.mu.Unlock()
	time.Sleep(time.Second) // reloads are spaced out
	synctest.Wait()
}

type faultyWatcher struct {
	store.Watcher
	store *faultyStore
	ctx   context.Context
}

func (w faultyWatcher) Next(context.Context) (store.Commit, error) {
	commit, err := w.Watcher.Next(w.ctx)
	w.store.mu.Lock()
	stalled := w.store.stalled
	w.store.mu.Unlock()
	if stalled {
		<-w.ctx.Done()
		return store.Commit{}, w.ctx.Err()
	}
	return commit, err
}

type fixture struct {
	*table.DB
	*testing.T
	store *faultyStore
}

func withFixture(t *testing.T, test func(*fixture)) {
	synctest.Test(t, func(t *testing.T) {
		s := &faultyStore{Store: memory.Open(memory.Options{})}
		test(&fixture{tabletest.Open(t, s), t, s})
	})
}

// write stores any value, or deletes the record if value is nil. It does not wait for the tables.
func (f *fixture) write(ctx context.Context, s store.Store, k kind.Any, name string, value any) uint64 {
	f.Helper()
	var tx records.Tx
	if value == nil {
		tx.Add(records.Removal(k, name))
	} else {
		records.Overwrite(&tx, kind.Of[any]{Name: k.String()}, name, value)
	}
	if err := tx.Commit(ctx, s); err != nil {
		f.Fatal(err)
	}
	return tx.Sequence
}

// put writes as another replica would, and returns the snapshot once the watch is idle.
func (f *fixture) put(k kind.Any, name string, value any) *table.Snapshot {
	f.Helper()
	f.write(f.Context(), f.store, k, name, value)
	synctest.Wait()
	return f.Snapshot()
}

// expect checks the records of a kind that r lists, written as "[a=1 b=2]".
func (f *fixture) expect(ctx context.Context, r store.Reader, q store.Query, want string) {
	f.Helper()
	docs, _, err := r.List(ctx, q)
	var got []string
	for _, d := range docs {
		got = append(got, fmt.Sprintf("%s=%s", d.Name, d.Body))
		if one, err := r.Get(ctx, d.Key); err != nil || !reflect.DeepEqual(one, d) {
			f.Errorf("Get = %v, %v; but List has %v", one, err, d)
		}
	}
	if fmt.Sprint(got) != want || err != nil {
		f.Errorf("List(%+v) = %v, %v; want %s", q, got, err, want)
	}
}

var allPlain = store.Query{Kind: plain.Name}

func TestSnapshot_IsImmutable(t *testing.T) {
	withFixture(t, func(f *fixture) {
		f.put(plain, "a", 1)
		old := f.put(plain, "b", 2)
		f.put(plain, "a", 3)
		f.put(plain, "b", nil)
		f.expect(f.Context(), f.put(plain, "c", 4), allPlain, "[a=3 c=4]")
		f.store.loseWatch()
		f.expect(f.Context(), old, allPlain, "[a=1 b=2]")
	})
}

func TestSnapshot_ListsLikeTheStore(t *testing.T) {
	withFixture(t, func(f *fixture) {
		for i, name := range []string{"b/2", "a", "b", "b/1", "b/3", "c"} {
			f.put(plain, name, i)
			f.put(sticky, name, i)
		}
		queries := []store.Query{{}, {Prefix: "b"}, {Kind: plain.Name, Limit: -1}}
		for _, prefix := range []string{"", "b", "b/", "bb", "z"} {
			for _, after := range []string{"", "a", "b", "b/1", "b/25", "c", "z"} {
				for _, limit := range []int{0, 1, 2, 100} {
					queries = append(queries, store.Query{Kind: plain.Name, Prefix: prefix, After: after, Limit: limit})
				}
			}
		}
		for _, q := range queries {
			got, gotAt, gotErr := f.Snapshot().List(f.Context(), q)
			want, wantAt, wantErr := f.store.List(f.Context(), q)
			if fmt.Sprint(got, gotAt, gotErr) != fmt.Sprint(want, wantAt, wantErr) {
				f.Errorf("List(%+v) = %v at %d, %v; want %v at %d, %v", q, got, gotAt, gotErr, want, wantAt, wantErr)
			}
		}
	})
}

func TestSnapshot_ShowsCorruptRecords(t *testing.T) {
	withFixture(t, func(f *fixture) {
		const reload = "reload"
		for i, step := range []struct {
			write           any
			plain, sticky   int
			exists, corrupt bool
		}{
			{"corrupt", -1, 0, true, true},
			{7, 7, 7, true, false},
			{"corrupt", -1, 7, true, true},
			{"corrupt again", -1, 7, true, true},
			{reload, -1, 7, true, true},
			{8, 8, 8, true, false},
			{nil, -1, 0, false, false},
			{"corrupt", -1, 0, true, true},
		} {
			if step.write == reload {
				f.store.loseWatch()
			} else {
				f.put(plain, "a", step.write)
				f.put(sticky, "a", step.write)
			}
			for k, want := range map[*kind.Of[int]]int{&plain: step.plain, &sticky: step.sticky} {
				row := table.Get(f.Snapshot(), *k, "a")
				_, listed := table.Map(f.Snapshot(), *k)["a"]
				if row.Value != want || row.Exists() != step.exists || listed != step.exists || (row.Err != nil) != step.corrupt {
					f.Errorf("step %d: %s = %+v, listed %t; want %+v", i, k, row, listed, step)
				}
			}
		}
	})
}

func TestSnapshot_ChangedSince(t *testing.T) {
	withFixture(t, func(f *fixture) {
		expect := func(what string, s *table.Snapshot, old table.Position, want bool) {
			if got := s.ChangedSince(old, plain); got != want {
				f.Errorf("%s: ChangedSince = %t, want %t", what, got, want)
			}
		}
		old := f.put(plain, "a", 1).Position()
		expect("no earlier snapshot", f.Snapshot(), table.Position{}, true)
		expect("same snapshot", f.Snapshot(), old, false)
		expect("other kind", f.put(sticky, "a", 1), old, false)
		expect("deletion", f.put(plain, "a", nil), old, true)
		expect("deletion, then other kind", f.put(sticky, "a", 2), old, true)
		old = f.Snapshot().Position()
		f.store.loseWatch()
		expect("reload", f.Snapshot(), old, true) // commits may have been missed
	})
}

func TestChanges_KeepsNoOldSnapshotWhileItWaits(t *testing.T) {
	withFixture(t, func(f *fixture) {
		f.put(plain, "a", 1)
		var yielded []weak.Pointer[table.Snapshot]
		go func() {
			for s := range f.Changes(f.Context(), plain) {
				yielded = append(yielded, weak.Make(s))
			}
		}()
		synctest.Wait()
		f.put(sticky, "a", 1)
		runtime.GC()
		if len(yielded) != 1 {
			f.Fatalf("Changes yielded %d snapshots, want 1", len(yielded))
		}
		if yielded[0].Value() != nil {
			f.Error("the yielded snapshot is still in memory after another kind has changed")
		}
	})
}

type recorder []string

func (r *recorder) Load(s *table.Snapshot) { *r = append(*r, fmt.Sprint("load ", len(s.Documents()))) }

func (r *recorder) Apply(_ *table.Snapshot, c store.Commit) {
	*r = append(*r, "apply "+c.Changes[0].Name)
}
func (r *recorder) Updated() { *r = append(*r, "updated") }

func TestDB_ReloadsAfterLostWatch(t *testing.T) {
	withFixture(t, func(f *fixture) {
		f.put(sticky, "a", 1)
		var index recorder
		detach := f.Attach(func() { index = append(index, "loaded") }, &index)
		f.store.stall()
		f.put(sticky, "a", "corrupt")
		f.put(uncached, "a", 1)
		f.expect(f.Context(), f.put(plain, "missed", 1), allPlain, "[]")
		f.store.loseWatch()
		f.expect(f.Context(), f.put(plain, "next", 2), allPlain, "[missed=1 next=2]")
		if row := table.Get(f.Snapshot(), sticky, "a"); row.Value != 1 || row.Err == nil {
			f.Errorf("record that became corrupt meanwhile = %+v, want its last valid value", row)
		}
		detach()
		f.put(plain, "detached", 3)
		if want := (recorder{"load 1", "loaded", "updated", "load 2", "updated", "apply next", "updated"}); !slices.Equal(index, want) {
			f.Errorf("calls = %q, want %q", index, want)
		}
	})
}

func TestDB_RunEndsWhenStoreIsClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := memory.Open(memory.Options{})
		time.AfterFunc(time.Second, func() { s.Close() })
		if err := table.New(s, slog.New(slog.DiscardHandler)).Run(t.Context()); !errors.Is(err, store.ErrClosed) {
			t.Errorf("Run = %v, want ErrClosed", err)
		}
	})
}

func TestReadOnly_SeesOneSnapshotWithOwnWrites(t *testing.T) {
	withFixture(t, func(f *fixture) {
		f.write(f.Context(), f.DB, plain, "own", 1)
		ctx := f.ReadOnly(f.Context(), 0)
		f.put(plain, "later", 2)
		f.put(uncached, "later", 3)
		f.expect(ctx, f.DB, allPlain, "[own=1]")
		f.expect(ctx, f.DB, store.Query{Kind: uncached.Name}, "[later=3]")
	})
}

func TestReadOnly_ReadsStoreWhileWatchIsStalled(t *testing.T) {
	withFixture(t, func(f *fixture) {
		f.store.stall()
		foreign := f.write(f.Context(), f.store, plain, "foreign", 1)
		f.expect(f.ReadOnly(f.Context(), 0), f.DB, allPlain, "[]")
		f.expect(f.ReadOnly(f.Context(), foreign), f.DB, allPlain, "[foreign=1]")
		f.write(f.Context(), f.DB, plain, "own", 2)
		f.expect(f.ReadOnly(f.Context(), 0), f.DB, allPlain, "[foreign=1 own=2]")
		if _, err := f.Sync(f.Context()); err == nil {
			f.Error("Sync succeeded without this replica's write")
		}
	})
}

// increment adds one to a record, provided that it has not changed since it was read.
func (f *fixture) increment(ctx context.Context, name string) {
	f.Helper()
	n, version, _, err := records.Get(ctx, f.DB, plain, name)
	var tx records.Tx
	records.Put(&tx, plain, name, version, n+1)
	if err := errors.Join(err, tx.Commit(ctx, f.DB)); err != nil {
		f.Fatal(err)
	}
}

func TestTxn_ReadsItsWritesAndCommitsThemTogether(t *testing.T) {
	withFixture(t, func(f *fixture) {
		f.put(plain, "a", 1)
		f.put(plain, "b", 1)
		before := f.put(plain, "d", 1).Sequence()
		ctx, txn := f.Begin(f.Context())
		f.write(ctx, f.DB, plain, "a", nil)
		f.increment(ctx, "b")
		f.increment(ctx, "b")
		f.increment(ctx, "c")
		committed := false
		f.OnCommit(ctx, func() { committed = true })
		f.expect(ctx, f.DB, allPlain, "[b=3 c=0 d=1]")
		f.expect(ctx, f.DB, store.Query{Kind: plain.Name, Limit: 2}, "[b=3 c=0]")
		f.expect(ctx, f.DB, store.Query{Kind: plain.Name, After: "c", Limit: 1}, "[d=1]")
		if _, err := f.Get(ctx, records.Key(plain, "a")); !errors.Is(err, store.ErrNotFound) {
			f.Errorf("Get of a deleted record = %v, want ErrNotFound", err)
		}
		if f.expect(f.Context(), f.store, allPlain, "[a=1 b=1 d=1]"); committed {
			f.Error("OnCommit ran before the commit")
		}

		if sequence, err := txn.Commit(ctx); sequence != before+1 || err != nil || committed {
			f.Errorf("Commit = %d, %v, and OnCommit ran: %t; want the one commit %d", sequence, err, committed, before+1)
		}
		if txn.Finish(); !committed {
			f.Error("OnCommit did not run")
		}
		f.expect(f.Context(), f.store, allPlain, "[b=3 c=0 d=1]")
	})
}

func TestTxn_ConflictWritesNothing(t *testing.T) {
	for changed, want := range map[string]string{"written": "[written=9]", "checked": "[checked=9]"} {
		withFixture(t, func(f *fixture) {
			ctx, txn := f.Begin(f.Context())
			f.increment(ctx, "other")
			f.increment(ctx, "written")
			var check records.Tx
			check.RequireVersion(plain, "checked", 0)
			if err := check.Commit(ctx, f.DB); err != nil {
				f.Fatal(err)
			}
			f.OnCommit(ctx, func() { f.Error("OnCommit ran without a commit") })
			f.put(plain, changed, 9)
			if _, err := txn.Commit(ctx); store.AsConflict(err) == nil {
				f.Errorf("after a change of %q, Commit = %v, want a conflict", changed, err)
			}
			f.expect(f.Context(), f.store, allPlain, want)
		})
	}
}

func TestTxn_HasNoEffectOnceItConflicts(t *testing.T) {
	withFixture(t, func(f *fixture) {
		ctx, txn := f.Begin(f.Context())
		var tx records.Tx
		records.Put(&tx, plain, "a", 0, 1)
		f.OnCommit(ctx, func() { f.Error("the effect took place") })
		if err := tx.Commit(ctx, f.DB); err != nil {
			f.Fatal(err)
		}
		f.put(plain, "a", 2)
		if _, err := txn.Commit(f.Context()); store.AsConflict(err) == nil {
			f.Errorf("Commit = %v, want a conflict", err)
		}
	})
}

func TestLatest_ShowsOtherReplicasAndStagedWrites(t *testing.T) {
	withFixture(t, func(f *fixture) {
		latest := func(ctx context.Context, want string) []*table.Row[int] {
			t.Helper()
			rows, err := table.Latest(ctx, f.DB, plain)
			var got []string
			for _, r := range rows {
				got = append(got, fmt.Sprintf("%s=%d", r.Name, r.Value))
			}
			if fmt.Sprint(got) != want || err != nil {
				f.Fatalf("Latest = %v, %v; want %s", got, err, want)
			}
			return rows
		}
		f.put(plain, "a", 1)
		f.put(plain, "c", 1)
		f.put(sticky, "other", 1)
		first := latest(f.Context(), "[a=1 c=1]")[0]
		if latest(f.Context(), "[a=1 c=1]")[0] != first {
			f.Error("a record was decoded twice")
		}
		ctx, _ := f.Begin(f.Context())
		f.write(ctx, f.DB, plain, "a", nil)
		f.write(ctx, f.DB, plain, "b", 2)
		f.write(ctx, f.DB, plain, "c", 2)
		f.write(ctx, f.DB, sticky, "staged", 2)
		latest(ctx, "[b=2 c=2]")

		f.store.stall()
		f.write(f.Context(), f.store, plain, "foreign", 3)
		latest(ctx, "[b=2 c=2 foreign=3]")
		latest(f.Context(), "[a=1 c=1 foreign=3]")
	})
}
