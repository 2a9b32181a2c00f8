//go:build integration

package postgres

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/storetest"
)

type applyResult struct {
	result store.Result
	err    error
}

func applyAsync(ctx context.Context, s store.Store, a store.Transaction) <-chan applyResult {
	c := make(chan applyResult, 1)
	go func() {
		r, err := s.Apply(ctx, a)
		c <- applyResult{r, err}
	}()
	return c
}

// pausedStore pauses its first commit after allocating the sequence number.
type pausedStore struct {
	*Store
	paused, proceed chan struct{}
	release         func() // closes proceed
}

func openPaused(t *testing.T, o Options) *pausedStore {
	l := &pausedStore{paused: make(chan struct{}), proceed: make(chan struct{})}
	l.release = sync.OnceFunc(func() { close(l.proceed) })
	var once sync.Once
	o.faults.beforeWrites = func() {
		once.Do(func() {
			close(l.paused)
			<-l.proceed
		})
	}
	l.Store = mustOpen(t, o)
	t.Cleanup(l.release) // unblocks Close if the test fails
	return l
}

func nextID(t *testing.T, w store.Watcher) string {
	t.Helper()
	c, err := w.Next(testContext(t))
	if err != nil {
		t.Fatal(err)
	}
	return c.TransactionID
}

func mustWatch(t *testing.T, s store.Store, from uint64) store.Watcher {
	t.Helper()
	w, err := s.Watch(testContext(t), from)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(w.Close)
	return w
}

func mustSucceed(t *testing.T, c <-chan applyResult) store.Result {
	t.Helper()
	a := <-c
	if a.err != nil {
		t.Fatal(a.err)
	}
	return a.result
}

// This shows why writers need the lock: sequence numbers could otherwise commit out of order.
func TestWatch_SkipsLateCommitWithoutLock(t *testing.T) {
	o := newOptions(t)
	o.faults.skipLock = true
	slow, fast, reader := openPaused(t, o), mustOpen(t, o), mustOpen(t, o)
	w := mustWatch(t, reader, 0)
	first := applyAsync(testContext(t), slow, putRequest("late"))
	<-slow.paused
	early := mustSucceed(t, applyAsync(testContext(t), fast, putRequest("early")))
	if id := nextID(t, w); id != "early" {
		t.Fatalf("got %s", id)
	}
	slow.release()
	if r := mustSucceed(t, first); r.Sequence >= early.Sequence {
		t.Fatalf("paused commit has sequence %d, want less than %d", r.Sequence, early.Sequence)
	}
	mustSucceed(t, applyAsync(testContext(t), fast, putRequest("last")))
	if id := nextID(t, w); id != "last" {
		t.Fatalf("got %s, want the late commit to be skipped without the lock", id)
	}
}

func TestWatch_NeverSkipsLateCommit(t *testing.T) {
	o := newOptions(t)
	slow, fast, reader := openPaused(t, o), mustOpen(t, o), mustOpen(t, o)
	w := mustWatch(t, reader, 0)
	first := applyAsync(testContext(t), slow, putRequest("late"))
	<-slow.paused
	second := applyAsync(testContext(t), fast, putRequest("early"))
	conn := rawConn(t, o.URL)
	eventually(t, "the second writer waits for the lock", func() bool {
		return count(t, conn, `SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND NOT granted`) == 1
	})
	slow.release()
	if one, two := mustSucceed(t, first), mustSucceed(t, second); one.Sequence >= two.Sequence {
		t.Fatalf("lock holder has sequence %d, want less than %d", one.Sequence, two.Sequence)
	}
	if one, two := nextID(t, w), nextID(t, w); one != "late" || two != "early" {
		t.Fatalf("got %s, %s", one, two)
	}
}

func TestApply_FrozenWriterDoesNotBlockOthers(t *testing.T) {
	o := newOptions(t)
	o.timeouts.idle = 200 * time.Millisecond
	frozen, other := openPaused(t, o), mustOpen(t, o)
	first := applyAsync(testContext(t), frozen, putRequest("frozen"))
	<-frozen.paused
	mustSucceed(t, applyAsync(testContext(t), other, putRequest("other")))
	frozen.release()
	a := <-first
	if a.err == nil {
		t.Fatalf("Apply = %+v, although the server aborted the transaction", a.result)
	}
	if _, err := other.Get(testContext(t), store.Key{Kind: "thing", Name: "frozen"}); err == nil {
		t.Fatalf("the document exists although Apply failed: %v", a.err)
	}
	mustSucceed(t, applyAsync(testContext(t), frozen, putRequest("frozen")))
}

func TestWatch_PollsAfterLostNotification(t *testing.T) {
	o := newOptions(t)
	o.timeouts.poll = 20 * time.Millisecond
	reader := mustOpen(t, o)
	o.faults.skipNotify = true
	writer := mustOpen(t, o)
	w := mustWatch(t, reader, 0)
	for i := range 5 {
		name := fmt.Sprint("a", i)
		mustSucceed(t, applyAsync(testContext(t), writer, putRequest(name)))
		if id := nextID(t, w); id != name {
			t.Fatalf("got %s", id)
		}
	}
}

// mirrorWatcher applies watched commits to a mirror.
type mirrorWatcher struct {
	mirror *storetest.Replica
	seen   map[string]uint64 // sequence numbers, keyed by Apply ID
}

// watchWithRestarts watches until it reaches the non-zero sequence that last returns, restarting the
// watch at random.
func (f *mirrorWatcher) watchWithRestarts(ctx context.Context, s store.Store, last func() uint64) error {
	for {
		w, err := s.Watch(ctx, f.mirror.Sequence)
		if err != nil {
			return err
		}
		for range 1 + rand.IntN(50) {
			if n := last(); n > 0 && f.mirror.Sequence >= n {
				w.Close()
				return nil
			}
			c, err := w.Next(ctx)
			if err == nil {
				f.seen[c.TransactionID] = c.Sequence
				err = f.mirror.Add(c)
			}
			if err != nil {
				w.Close()
				return err
			}
		}
		w.Close()
	}
}

func sameDocuments(t *testing.T, got map[store.Key]store.Document, list []store.Document) {
	t.Helper()
	if len(got) != len(list) {
		t.Errorf("mirror has %d documents, want %d", len(got), len(list))
	}
	for _, d := range list {
		if x := got[d.Key]; x.Version != d.Version || string(x.Body) != string(d.Body) {
			t.Errorf("mirror has %s = %d %s, want %d %s", d.Key, x.Version, x.Body, d.Version, d.Body)
		}
	}
}

// Both the writer and the log tailer feed watchers. A race between them must not delay a commit until
// the next poll.
func TestWatch_ConcurrentWritersNeedNoPoll(t *testing.T) {
	o := newOptions(t)
	o.timeouts.poll = time.Hour
	stores := []*Store{mustOpen(t, o), mustOpen(t, o)}
	for round := range 100 {
		_, from, err := stores[0].List(testContext(t), store.Query{Kind: "none"})
		if err != nil {
			t.Fatal(err)
		}
		var all sync.WaitGroup
		for i, s := range stores {
			w := mustWatch(t, s, from)
			all.Go(func() {
				for range 2 {
					if _, err := w.Next(testContext(t)); err != nil {
						t.Errorf("watcher: %v", err)
					}
				}
			})
			all.Go(func() {
				if _, err := s.Apply(testContext(t), putRequest(fmt.Sprintf("%d-%d", round, i))); err != nil {
					t.Errorf("writer: %v", err)
				}
			})
		}
		all.Wait()
		if t.Failed() {
			return
		}
	}
}
