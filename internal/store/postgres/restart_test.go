//go:build integration

package postgres

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/postgres/postgrestest"
	"github.com/fairlead-platform/fairlead/internal/store/storetest"
)

// retryingStore retries during outages, and detects commits that were wrongly reported as failed.
type retryingStore struct {
	store.Store
	failed *atomic.Int64
}

func (s retryingStore) Get(ctx context.Context, key store.Key) (store.Document, error) {
	for {
		d, err := s.Store.Get(ctx, key)
		if err == nil || errors.Is(err, store.ErrNotFound) || ctx.Err() != nil {
			return d, err
		}
	}
}

func (s retryingStore) Apply(ctx context.Context, a store.Transaction) (store.Result, error) {
	inDoubt := false
	for {
		r, err := s.Store.Apply(ctx, a)
		if err == nil && r.Repeated && !inDoubt {
			return r, fmt.Errorf("%s was committed but reported as not written", a.ID)
		}
		if err == nil || store.AsConflict(err) != nil || ctx.Err() != nil {
			return r, err
		}
		s.failed.Add(1)
		inDoubt = inDoubt || errors.Is(err, store.ErrUnknown)
	}
}

func TestStore_SurvivesServerRestartsAndCrashes(t *testing.T) {
	server := postgrestest.Start(t)
	o := Options{URL: server.URL}
	o.timeouts.resolve = 500 * time.Millisecond
	var last, failed atomic.Uint64
	var misses atomic.Int64
	var wg, writers sync.WaitGroup
	watchers := make([]*mirrorWatcher, 4)
	one, two := mustOpen(t, o), mustOpen(t, o)
	for i := range watchers {
		watchers[i] = &mirrorWatcher{mirror: storetest.NewReplica(), seen: map[string]uint64{}}
		wg.Go(func() {
			if err := watchers[i].watch(testContext(t), []*Store{one, two}[i%2], last.Load); err != nil {
				t.Errorf("watcher: %v", err)
			}
		})
	}
	var stop atomic.Bool
	var written atomic.Int64
	for i := range 6 {
		writers.Go(func() {
			n, r := 0, rand.New(rand.NewPCG(7, uint64(i)))
			id := func() string { n++; return fmt.Sprintf("%d-%d", i, n) }
			s := retryingStore{Store: []*Store{one, two}[i%2], failed: &misses}
			for !stop.Load() {
				if err := storetest.WriteAtRandom(testContext(t), s, id, r, 1); err != nil {
					t.Errorf("writer: %v", err)
					failed.Add(1)
					return
				}
				written.Add(1)
			}
		})
	}
	for i := range 4 {
		goal := written.Load() + 100
		eventually(t, "the writers make progress", func() bool { return written.Load() >= goal || failed.Load() > 0 })
		end := server.Stop
		if i%2 == 1 {
			end = server.Crash
		}
		if err := end(); err != nil {
			t.Fatal(err)
		}
		if err := server.Start(); err != nil {
			t.Fatal(err)
		}
	}
	goal := written.Load() + 100
	eventually(t, "the writers make progress", func() bool { return written.Load() >= goal || failed.Load() > 0 })
	stop.Store(true)
	writers.Wait()
	list, sequence, err := one.List(testContext(t), store.Query{})
	if err != nil {
		t.Fatal(err)
	}
	last.Store(sequence)
	mustSucceed(t, applyAsync(testContext(t), one, putRequest("wake")))
	wg.Wait()
	for _, f := range watchers {
		delete(f.mirror.Documents, putRequest("wake").Writes[0].Key)
		sameDocuments(t, f.mirror.Documents, list)
	}
	t.Logf("%d written, %d attempts failed meanwhile", written.Load(), misses.Load())
}

// watch is like watchWithRestarts, but uses one watcher across server restarts.
func (f *mirrorWatcher) watch(ctx context.Context, s store.Store, last func() uint64) error {
	w, err := s.Watch(ctx, 0)
	if err != nil {
		return err
	}
	defer w.Close()
	for last() == 0 || f.mirror.Sequence < last() {
		c, err := w.Next(ctx)
		if err != nil {
			return err
		}
		if err := f.mirror.Add(c); err != nil {
			return err
		}
	}
	return nil
}

func TestApply_ServerDownWritesNothing(t *testing.T) {
	server := postgrestest.Start(t)
	s := mustOpen(t, Options{URL: server.URL})
	mustSucceed(t, applyAsync(testContext(t), s, putRequest("a")))
	if err := server.Stop(); err != nil {
		t.Fatal(err)
	}
	a := <-applyAsync(testContext(t), s, putRequest("b"))
	if !errors.Is(a.err, store.ErrUnavailable) || errors.Is(a.err, store.ErrUnknown) {
		t.Fatalf("got %v", a.err)
	}
	if _, err := s.Get(testContext(t), putRequest("a").Writes[0].Key); !errors.Is(err, store.ErrUnavailable) {
		t.Fatalf("got %v", err)
	}
	if _, err := Open(testContext(t), Options{URL: server.URL}); err == nil {
		t.Fatal("Open succeeded with the server down")
	}
	if err := server.Start(); err != nil {
		t.Fatal(err)
	}
	// The first call after the restart must succeed.
	if _, err := s.Get(testContext(t), putRequest("a").Writes[0].Key); err != nil {
		t.Fatal(err)
	}
	mustSucceed(t, applyAsync(testContext(t), s, putRequest("b")))
}

func TestStore_ReplacesTerminatedSessions(t *testing.T) {
	o := newOptions(t)
	s := mustOpen(t, o)
	mustSucceed(t, applyAsync(testContext(t), s, putRequest("a")))
	conn := rawConn(t, o.URL)
	for i := range 10 {
		if _, err := s.Get(testContext(t), putRequest("a").Writes[0].Key); err != nil {
			t.Fatal(err)
		}
		rawExec(t, conn, "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE application_name = 'fairlead'")
		if _, err := s.Get(testContext(t), putRequest("a").Writes[0].Key); err != nil {
			t.Fatal(err)
		}
		mustSucceed(t, applyAsync(testContext(t), s, putRequest(fmt.Sprint("b", i))))
	}
}

func TestClose_DoesNotWaitForFrozenServer(t *testing.T) {
	server := postgrestest.Start(t)
	s, err := Open(testContext(t), Options{URL: server.URL, timeouts: timeouts{connect: time.Second, lock: time.Second, read: time.Second, commit: time.Second, resolve: time.Second}})
	if err != nil {
		t.Fatal(err)
	}
	first := applyAsync(testContext(t), s, putRequest("a"))
	mustSucceed(t, first)
	server.Signal(t, syscall.SIGSTOP)
	defer server.Signal(t, syscall.SIGCONT)
	frozen := applyAsync(testContext(t), s, putRequest("b"))
	eventually(t, "the write is dequeued", func() bool { return s.queue.Len() == 0 })
	// The server stays frozen until the test ends, so Close must return without it.
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	if a := <-frozen; a.err == nil {
		t.Fatal("Apply succeeded on a frozen server")
	}
}

func TestWatch_FailsAfterRestoreFromBackup(t *testing.T) {
	server := postgrestest.Start(t)
	o := Options{URL: server.URL}
	s := mustOpen(t, o)
	mustSucceed(t, applyAsync(testContext(t), s, putRequest("a")))
	if err := server.Stop(); err != nil {
		t.Fatal(err)
	}
	data, copied := filepath.Join(server.Dir, "data"), filepath.Join(server.Dir, "copy")
	if out, err := server.Command("cp", "-a", data, copied).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	if err := server.Start(); err != nil {
		t.Fatal(err)
	}
	b := mustSucceed(t, applyAsync(testContext(t), s, putRequest("b")))
	w := mustWatch(t, s, b.Sequence)
	if err := server.Stop(); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(os.RemoveAll(data), os.Rename(copied, data), server.Start()); err != nil {
		t.Fatal(err)
	}
	if _, err := w.Next(testContext(t)); !errors.Is(err, store.ErrFuture) {
		t.Fatalf("got %v", err)
	}
	if _, err := s.Watch(testContext(t), b.Sequence); !errors.Is(err, store.ErrFuture) {
		t.Fatalf("got %v", err)
	}
	c := mustSucceed(t, applyAsync(testContext(t), s, putRequest("c")))
	list, sequence, err := s.List(testContext(t), store.Query{})
	if err != nil || len(list) != 2 || sequence != c.Sequence {
		t.Fatalf("%v at %d: %v", list, sequence, err)
	}
}

func TestWatch_FailsWhenLaterCommitHidesLostOne(t *testing.T) {
	s := mustOpen(t, newOptions(t))
	lost := mustSucceed(t, applyAsync(testContext(t), s, putRequest("lost")))
	w := mustWatch(t, s, lost.Sequence)
	conn, err := s.db.connect(testContext(t))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(testContext(t))
	if err := s.checkDelivered(conn); err != nil {
		t.Fatal(err)
	}
	mustSucceed(t, applyAsync(testContext(t), s, putRequest("also-lost")))
	if id := nextID(t, w); id != "also-lost" {
		t.Fatalf("got %s", id)
	}
	commits := pgx.Identifier{s.db.queries.schema, "commits"}.Sanitize()
	if _, err := conn.Exec(testContext(t), "UPDATE "+commits+" SET apply_id = 'another' WHERE apply_id = 'also-lost'"); err != nil {
		t.Fatal(err)
	}
	if err := s.checkDelivered(conn); err != nil {
		t.Fatal(err)
	}
	if _, err := w.Next(testContext(t)); !errors.Is(err, store.ErrFuture) {
		t.Fatalf("got %v", err)
	}
}

func TestApply_RejectsReplacedDatabase(t *testing.T) {
	server := postgrestest.Start(t)
	s := mustOpen(t, Options{URL: server.URL})
	mustSucceed(t, applyAsync(testContext(t), s, putRequest("a")))
	conn := rawConn(t, server.URL)
	eventually(t, "the schema is dropped", func() bool {
		_, err := conn.Exec(testContext(t), "DROP SCHEMA fairlead CASCADE")
		if err != nil && sqlState(err) != "40P01" { // retry after a deadlock with the store
			t.Fatal(err)
		}
		return err == nil
	})
	other := mustOpen(t, Options{URL: server.URL})
	a := <-applyAsync(testContext(t), s, putRequest("b"))
	if a.err == nil || !strings.Contains(a.err.Error(), other.Incarnation()) {
		t.Fatalf("got %v", a.err)
	}
	if list, _, err := other.List(testContext(t), store.Query{}); err != nil || len(list) != 0 {
		t.Fatalf("got %v, %v", list, err)
	}
}
