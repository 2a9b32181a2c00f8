package audit

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// faultyStore behaves like a full disk, or loses the responses to some commits.
type faultyStore struct {
	store.Store
	full        atomic.Bool
	lostReplies int
}

func (s *faultyStore) Apply(ctx context.Context, txn store.Transaction) (store.Result, error) {
	if s.full.Load() && !txn.Essential && !txn.OnlyDeletes() {
		return store.Result{}, store.ErrFull
	}
	result, err := s.Store.Apply(ctx, txn)
	if err == nil && s.lostReplies > 0 {
		s.lostReplies--
		return store.Result{}, store.ErrUnknown
	}
	return result, err
}

var kindThing = kind.Of[int]{Name: "thing"}

type fixture struct {
	*Recorder
	t      *testing.T
	faults *faultyStore
	store  Store
	stop   func()
}

func inBubble(t *testing.T, test func(*fixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{t: t, faults: &faultyStore{Store: memory.Open(memory.Options{})}}
		f.store = Store{f.faults}
		f.Recorder = NewRecorder(f.store, nil)
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() { _ = f.Run(ctx) })
		f.stop = func() { cancel(); running.Wait() }
		defer f.stop()
		test(f)
	})
}

func (f *fixture) put(ctx context.Context, name string, version uint64) error {
	var tx records.Tx
	records.Put(&tx, kindThing, name, version, 1)
	return tx.Commit(ctx, f.store)
}

// stored returns the merged records in the store, and the number of commits.
func (f *fixture) stored() (out []Record, commits uint64) {
	all, err := records.ListStrict(f.t.Context(), f.store, Kind)
	if err != nil {
		f.t.Fatal(err)
	}
	for _, r := range all {
		if n := len(out); n > 0 && out[n-1].ID == r.ID {
			out[n-1] = out[n-1].Merge(r)
		} else {
			out = append(out, r)
		}
	}
	_, commits, _ = f.store.List(f.t.Context(), store.Query{Kind: "none"})
	return out, commits
}

func TestStore_CommitsRecordWithEffect(t *testing.T) {
	for name, tc := range map[string]struct {
		call func(context.Context, *fixture) error
		want string // the record's result and whether it is committed, then the number of commits
	}{
		"one change": {func(ctx context.Context, f *fixture) error { return f.put(ctx, "a", 0) }, "ok true, 1"},
		"two changes": {func(ctx context.Context, f *fixture) error {
			return errors.Join(f.put(ctx, "a", 0), f.put(ctx, "b", 0))
		}, "ok true, 2"},
		"conflict, then success": {func(ctx context.Context, f *fixture) error {
			_ = f.put(ctx, "a", 7)
			return f.put(ctx, "a", 0)
		}, "ok true, 1"},
		"retry after a lost reply": {func(ctx context.Context, f *fixture) error {
			f.faults.lostReplies = 2
			return f.put(ctx, "a", 0)
		}, "ok true, 1"},
		"repeated transaction": {func(ctx context.Context, f *fixture) error {
			txn := store.Transaction{ID: "x", Writes: []store.Write{{Key: store.Key{Kind: "thing", Name: "a"}, Body: []byte("1")}}}
			_, first := f.store.Apply(ctx, txn)
			Annotate(ctx, func(r *Record) { r.Object = "changed" })
			_, second := f.store.Apply(ctx, txn)
			return errors.Join(first, second)
		}, "ok true, 1"},
		"commit in doubt": {func(ctx context.Context, f *fixture) error {
			f.faults.lostReplies = 3
			return errcode.Wrap(errcode.Unknown, "", f.put(ctx, "a", 0))
		}, "unknown true, 2"},
		"failure after the change": {func(ctx context.Context, f *fixture) error {
			return errors.Join(f.put(ctx, "a", 0), errcode.Timeout)
		}, "timeout true, 2"},
		"deletion on a full disk": {func(ctx context.Context, f *fixture) error {
			_ = f.put(Detach(ctx), "a", 0)
			f.faults.full.Store(true)
			var tx records.Tx
			tx.Delete(kindThing, "a", 1)
			return tx.Commit(ctx, f.store)
		}, "ok true, 2"},
		"batch":       {func(ctx context.Context, f *fixture) error { return f.put(Batch(f.t.Context(), ctx, ctx), "a", 0) }, "ok true, 1"},
		"preparation": {func(ctx context.Context, f *fixture) error { return f.put(Detach(ctx), "a", 0) }, "ok false, 2"},
		"no change":   {func(context.Context, *fixture) error { return nil }, "ok false, 1"},
		"failure":     {func(context.Context, *fixture) error { return errcode.Invalid }, "invalid false, 1"},
		"dry run":     {func(ctx context.Context, _ *fixture) error { Skip(ctx); return nil }, "0"},
		"dry run that writes": {func(ctx context.Context, f *fixture) error {
			Skip(ctx)
			return f.put(ctx, "a", 0)
		}, "ok true, 1"},
		"forwarded": {func(ctx context.Context, _ *fixture) error { Forwarded(ctx); return errcode.Forbidden }, "0"},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(f *fixture) {
				ctx, end := f.Begin(f.t.Context(), Record{Actor: "user/ann"}, true)
				end(tc.call(ctx, f))
				all, commits := f.stored()
				got := ""
				for _, r := range all {
					got += fmt.Sprint(r.Result, " ", r.Committed, ", ")
				}
				if got += fmt.Sprint(commits); got != tc.want {
					f.t.Errorf("got %q, want %q", got, tc.want)
				}
			})
		})
	}
}

func calls(all []Record) (n int) {
	for _, r := range all {
		n += max(r.Count, 1)
	}
	return n
}

func TestRecorder_FloodCannotFillStore(t *testing.T) {
	const flood = 5000
	for name, tc := range map[string]struct {
		record       func(i int) Record
		recordDenied bool
		err          error
		limit        int
	}{
		"same denial":      {func(int) Record { return Record{Actor: "user/eve"} }, false, errcode.Forbidden, 1},
		"varied denials":   {func(i int) Record { return Record{Actor: "user/eve", Service: fmt.Sprint(i)} }, false, errcode.Forbidden, maxAggregatesPerActor + 1},
		"many actors":      {func(i int) Record { return Record{Actor: fmt.Sprint(i)} }, false, errcode.Forbidden, maxAggregates + 1},
		"anonymous":        {func(int) Record { return Record{Actor: Anonymous} }, true, errcode.Invalid, 1},
		"attempts":         {func(int) Record { return Record{Actor: "user/eve"} }, true, errcode.Forbidden, maxRecordsPerActor + 1},
		"no-ops":           {func(int) Record { return Record{Actor: "user/eve"} }, false, nil, maxRecordsPerActor + 1},
		"actors' attempts": {func(i int) Record { return Record{Actor: fmt.Sprint(i)} }, true, errcode.Forbidden, maxRecords + maxAggregates + 1},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(f *fixture) {
				for i := range flood {
					_, end := f.Begin(f.t.Context(), tc.record(i), tc.recordDenied)
					end(tc.err)
				}
				time.Sleep(time.Minute + time.Second)
				if all, _ := f.stored(); len(all) > tc.limit || calls(all) != flood {
					f.t.Errorf("%d records count %d calls, want at most %d that count %d", len(all), calls(all), tc.limit, flood)
				}
			})
		})
	}
}

func TestRecorder_RecordsConcurrentAttemptsDuringFlood(t *testing.T) {
	inBubble(t, func(f *fixture) {
		for range 2 * maxRecordsPerActor {
			f.Record(f.t.Context(), Record{Actor: "user/eve"}, errcode.Forbidden)
		}
		var attempts sync.WaitGroup
		for range 20 {
			attempts.Go(func() {
				_, end := f.Begin(f.t.Context(), Record{Actor: "user/ann"}, true)
				end(&errcode.Error{Code: errcode.Forbidden, Reason: "BudgetExceeded"})
			})
		}
		attempts.Wait()
		all, _ := f.stored()
		n := 0
		for _, r := range all {
			if r.Actor == "user/ann" && r.Reason == "BudgetExceeded" && r.Count == 0 {
				n++
			}
		}
		if n != 20 {
			f.t.Errorf("%d attempts are stored, want 20", n)
		}
	})
}

func TestRecorder_FloodStopsGrowingLargeBacklog(t *testing.T) {
	inBubble(t, func(f *fixture) {
		var fill, drain records.Tx
		for i := range maxBacklog {
			records.Put(&fill, Kind, fmt.Sprint("x", i), 0, Record{})
			drain.Delete(Kind, fmt.Sprint("x", i), 1)
		}
		_ = fill.Commit(f.t.Context(), f.store)
		for range 3 {
			for range maxRecordsPerActor {
				f.Record(f.t.Context(), Record{Actor: "user/eve"}, errcode.Invalid)
			}
			time.Sleep(time.Minute + time.Second)
		}
		_ = drain.Commit(f.t.Context(), f.store)
		if all, _ := f.stored(); len(all) != maxRecordsPerActor {
			f.t.Errorf("the flood added %d records, want %d", len(all), maxRecordsPerActor)
		}
		time.Sleep(time.Minute)
		if all, _ := f.stored(); calls(all) != 3*maxRecordsPerActor {
			f.t.Errorf("the records count %d calls, want all", calls(all))
		}
	})
}

func TestRecorder_KeepsRecordsUntilStored(t *testing.T) {
	inBubble(t, func(f *fixture) {
		f.faults.full.Store(true)
		f.Record(f.t.Context(), Record{Actor: "host/h1"}, nil)
		f.Deny(Record{Actor: Anonymous}, errcode.Unauthenticated)
		time.Sleep(10 * time.Minute)
		f.faults.full.Store(false)
		time.Sleep(2 * retryDelay)
		f.Deny(Record{Actor: Anonymous}, errcode.Unauthenticated)
		f.stop()
		if all, _ := f.stored(); len(all) != 3 || f.Dropped() != 0 {
			f.t.Errorf("stored %+v and dropped %d, want 3 and 0", all, f.Dropped())
		}
	})
}
