package storetest

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/store"
)

var watchTests = map[string]func(*testing.T, Harness){
	"Watch_DeliversCommitsInOrder":         testWatch,
	"Watch_WaitsForNextCommit":             testWatchWaits,
	"Watch_ResumesWithoutGapsOrDuplicates": testWatchResumes,
	"Watch_RejectsPrunedSequence":          testWatchRejectsPrunedSequence,
	"Watch_FailsAfterFallingBehind":        testWatchFailsAfterFallingBehind,
	"Watch_RejectsFutureSequence":          testWatchRejectsFutureSequence,
	"Watch_ContinuesFromList":              testListThenWatch,
	"Watch_ErrorsArePermanent":             testWatchErrors,
}

func testWatch(t *testing.T, h Harness) {
	f := openFixture(t, h)
	w := f.watch(0)
	v1 := f.mustApply(put("b", 0, `1`), put("a", 0, `1`))
	v2 := f.mustApply(put("a", v1, `2`), remove("b", v1))
	doc := func(name string, v uint64, body string) store.Change {
		return store.Change{Document: store.Document{Key: key("thing", name), Version: v, Body: []byte(body)}}
	}
	gone := store.Change{Document: store.Document{Key: key("thing", "b"), Version: v2}, Deleted: true}
	first := store.Commit{Sequence: v1, TransactionID: "apply-1", Changes: []store.Change{doc("b", v1, `1`), doc("a", v1, `1`)}}
	second := store.Commit{Sequence: v2, TransactionID: "apply-2", Changes: []store.Change{doc("a", v2, `2`), gone}}
	wantEqual(t, f.nextCommit(w), first)
	wantEqual(t, f.nextCommit(w), second)
	wantEqual(t, f.nextCommit(f.watch(v1)), second)
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	f = openFixture(t, h)
	w = f.watch(0)
	wantEqual(t, f.nextCommit(w), first)
	wantEqual(t, f.nextCommit(w), second)
}

func testWatchWaits(t *testing.T, h Harness) {
	f := openFixture(t, h)
	w := f.watch(0)
	got := make(chan store.Commit)
	go func() {
		defer close(got)
		for range 3 {
			c, err := w.Next(f.ctx)
			if err != nil {
				t.Errorf("next: %v", err)
				return
			}
			got <- c
		}
	}()
	for i := range 3 {
		v := f.mustApply(put(fmt.Sprint(i), 0, `1`))
		wantEqual(t, (<-got).Sequence, v)
	}
	<-got
}

// testWatchResumes restarts watchers at random during concurrent writes. Each must see every commit
// once and arrive at the final state.
func testWatchResumes(t *testing.T, h Harness) {
	f := openFixture(t, h)
	const writers, perWriter = 8, 60
	var writing, watching sync.WaitGroup
	lastKnown := make(chan struct{}) // closed when the last sequence is known
	var last uint64
	for i := range writers {
		handle := f
		if h.Shared {
			handle = openFixture(t, h)
			handle.ids.Store(int64(1_000_000 * (i + 1)))
		}
		writing.Go(func() { writeAtRandom(handle, rand.New(rand.NewPCG(1, uint64(i))), perWriter) })
	}
	replicas := make([]*Replica, 6)
	for i := range replicas {
		replicas[i] = NewReplica()
		watching.Go(func() { replicas[i].watchUntil(f, rand.New(rand.NewPCG(2, uint64(i))), lastKnown, &last) })
	}
	writing.Wait()
	list, sequence := f.list("")
	last = sequence
	close(lastKnown)
	f.mustApply(put("wake", 0, `1`)) // unblocks waiting watchers
	watching.Wait()
	if t.Failed() {
		return
	}
	for _, got := range replicas {
		wantEqual(t, got.Documents, asMap(list))
		wantEqual(t, got.Commits, writers*perWriter)
	}
}

// writeAtRandom makes n random commits to the fixture's store, and fails the test on error.
func writeAtRandom(f *fixture, r *rand.Rand, n int) {
	if err := WriteAtRandom(f.ctx, f, f.nextTxnID, r, n); err != nil {
		f.Errorf("writer: %v", err)
	}
}

// WriteAtRandom makes n random commits that create, update and delete a few documents of kind
// "thing". It retries after conflicts and ErrUnknown. newID must return unique transaction IDs.
func WriteAtRandom(ctx context.Context, s store.Store, newID func() string, r *rand.Rand, n int) error {
	for done := 0; done < n; {
		a := store.Transaction{ID: newID()}
		for _, i := range r.Perm(6)[:1+r.IntN(3)] {
			w, err := randomWrite(ctx, s, r, fmt.Sprint(i))
			if err != nil {
				return err
			}
			a.Writes = append(a.Writes, w)
		}
		_, err := s.Apply(ctx, a)
		for errors.Is(err, store.ErrUnknown) && ctx.Err() == nil {
			_, err = s.Apply(ctx, a)
		}
		if err == nil {
			done++
		} else if store.AsConflict(err) == nil {
			return err
		}
	}
	return nil
}

func randomWrite(ctx context.Context, s store.Store, r *rand.Rand, name string) (store.Write, error) {
	k := key("thing", name)
	d, err := s.Get(ctx, k)
	if err != nil && !errors.Is(err, store.ErrNotFound) {
		return store.Write{}, err
	}
	w := store.Write{Key: k, Expect: d.Version, Body: fmt.Appendf(nil, "%d", r.Int32())}
	if d.Version != 0 && r.IntN(3) == 0 {
		w.Delete, w.Body = true, nil
	}
	return w, nil
}

// Replica is a copy of a store's documents, maintained from watched commits.
type Replica struct {
	Documents map[store.Key]store.Document
	Sequence  uint64 // sequence number of the last commit added
	Commits   int    // number of commits added
}

// NewReplica returns a Replica with no documents.
func NewReplica() *Replica { return &Replica{Documents: map[store.Key]store.Document{}} }

// Add applies a commit. It returns an error if the commit is out of order or inconsistent.
func (replica *Replica) Add(c store.Commit) error {
	if c.Sequence <= replica.Sequence {
		return fmt.Errorf("commit %d was delivered after commit %d", c.Sequence, replica.Sequence)
	}
	replica.Sequence = c.Sequence
	replica.Commits++
	for _, x := range c.Changes {
		_, exists := replica.Documents[x.Key]
		switch {
		case x.Version != c.Sequence:
			return fmt.Errorf("commit %d contains %s with mismatched version %d", c.Sequence, x.Key, x.Version)
		case x.Deleted && !exists:
			return fmt.Errorf("commit %d deletes %s, which does not exist", c.Sequence, x.Key)
		case x.Deleted:
			delete(replica.Documents, x.Key)
		default:
			replica.Documents[x.Key] = x.Document
		}
	}
	return nil
}

// watchUntil adds the store's commits to replica, restarting the watch at random. It stops at
// *finalSequence, which is valid only once finalKnown is closed.
func (replica *Replica) watchUntil(s *fixture, r *rand.Rand, finalKnown <-chan struct{}, finalSequence *uint64) {
	for {
		w, err := s.Watch(s.ctx, replica.Sequence)
		if err != nil {
			s.Errorf("watch from %d: %v", replica.Sequence, err)
			return
		}
		for range 1 + r.IntN(30) {
			select {
			case <-finalKnown:
				if replica.Sequence >= *finalSequence {
					w.Close()
					return
				}
			default:
			}
			c, err := w.Next(s.ctx)
			if err == nil {
				select {
				case <-finalKnown:
					if c.Sequence > *finalSequence { // the extra commit that unblocks watchers
						w.Close()
						return
					}
				default:
				}
				err = replica.Add(c)
			}
			if err != nil {
				s.Errorf("watcher: %v", err)
				return
			}
		}
		w.Close()
	}
}

func asMap(list []store.Document) map[store.Key]store.Document {
	m := map[store.Key]store.Document{}
	for _, d := range list {
		m[d.Key] = d
	}
	return m
}

func testWatchRejectsPrunedSequence(t *testing.T, h Harness) {
	clock := newClock()
	f := openFixtureWith(t, h, Options{Now: clock.now})
	first := f.mustApply(put("a", 0, `1`))
	clock.advance(2 * time.Hour)
	f.mustApply(put("b", 0, `1`))
	clock.advance(50 * time.Minute)
	last := f.mustApply(put("c", 0, `1`))
	_, err := f.Watch(f.ctx, first-1)
	wantError(t, err, store.ErrTooOld)
	list, sequence := f.list("")
	wantEqual(t, len(list), 3)
	w := f.watch(sequence)
	next := f.mustApply(put("d", 0, `1`))
	wantEqual(t, f.nextCommit(w).Sequence, next)
	wantEqual(t, f.nextCommit(f.watch(last-1)).Sequence, last)
}

func testWatchFailsAfterFallingBehind(t *testing.T, h Harness) {
	clock := newClock()
	f := openFixtureWith(t, h, Options{Now: clock.now})
	w := f.watch(0)
	first := f.mustApply(put("a", 0, `1`))
	wantEqual(t, f.nextCommit(w).Sequence, first)
	f.mustApply(put("b", 0, `1`))
	// Write enough to overflow the engine's cache of recent commits.
	for i := range 600 {
		f.mustApply(store.Write{Key: key("thing", "c"), Unconditional: true, Body: fmt.Append(nil, i)})
	}
	clock.advance(2 * time.Hour)
	f.mustApply(put("d", 0, `1`))
	f.mustApply(put("e", 0, `1`))
	_, err := w.Next(f.ctx)
	wantError(t, err, store.ErrTooOld)
	_, err = w.Next(f.ctx)
	wantError(t, err, store.ErrTooOld)
}

func testWatchRejectsFutureSequence(t *testing.T, h Harness) {
	f := openFixture(t, h)
	_, err := f.Watch(f.ctx, 1)
	wantError(t, err, store.ErrFuture)
	v := f.mustApply(put("a", 0, `1`))
	f.watch(v)
	_, err = f.Watch(f.ctx, v+1)
	wantError(t, err, store.ErrFuture)
}

// testListThenWatch checks that a watch from a List's sequence misses no concurrent writes.
func testListThenWatch(t *testing.T, h Harness) {
	f := openFixture(t, h)
	var writing sync.WaitGroup
	for i := range 4 {
		writing.Go(func() { writeAtRandom(f, rand.New(rand.NewPCG(3, uint64(i))), 100) })
	}
	var replicas []*Replica
	var watchers []store.Watcher
	for range 50 {
		list, sequence := f.list("")
		replicas = append(replicas, &Replica{Documents: asMap(list), Sequence: sequence})
		watchers = append(watchers, f.watch(sequence))
	}
	writing.Wait()
	list, last := f.list("")
	for i, got := range replicas {
		for got.Sequence < last {
			if err := got.Add(f.nextCommit(watchers[i])); err != nil {
				t.Fatal(err)
			}
		}
		wantEqual(t, got.Documents, asMap(list))
	}
}

func testWatchErrors(t *testing.T, h Harness) {
	f := openFixture(t, h)
	first := f.mustApply(put("a", 0, `1`))

	ctx, cancel := context.WithCancel(f.ctx)
	cancelled := f.watch(first)
	cancel()
	_, err := cancelled.Next(ctx)
	wantError(t, err, context.Canceled)
	_, err = cancelled.Next(f.ctx)
	wantError(t, err, context.Canceled)

	closed := f.watch(0)
	closed.Close()
	closed.Close()
	_, err = closed.Next(f.ctx)
	wantError(t, err, store.ErrClosed)

	waiting, idle := f.watch(first), f.watch(0)
	errc := make(chan error)
	go func() {
		_, err := waiting.Next(f.ctx)
		errc <- err
	}()
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	wantError(t, <-errc, store.ErrClosed)
	_, err = idle.Next(f.ctx)
	wantError(t, err, store.ErrClosed)
}
