package storetest

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/store"
)

var idempotencyTests = map[string]func(*testing.T, Harness){
	"ApplyID_Deduplicates":                testRetryIsDeduplicated,
	"ApplyID_DeduplicatesAfterReopen":     testRetryIsDeduplicatedAfterReopen,
	"ApplyID_DeduplicatesConcurrentCalls": testConcurrentRetriesCommitOnce,
	"ApplyID_RejectsDifferentContent":     testReusedIDRejectsDifferentContent,
	"ApplyID_AcceptsAnyText":              testArbitraryIDs,
	"ApplyID_ReusableAfterConflict":       testIDIsReusableAfterConflict,
	"ApplyID_RetainedForOneHour":          testIDRetention,
	"Apply_AccurateResultAfterTimeout":    testApplyTimeout,
}

func testRetryIsDeduplicated(t *testing.T, h Harness) {
	f := openFixture(t, h)
	a := store.Transaction{ID: "once", Writes: []store.Write{put("a", 0, `1`)}}
	first, err := f.Apply(f.ctx, a)
	if err != nil || first.Repeated {
		t.Fatalf("first Apply = %+v, %v; want a new commit", first, err)
	}
	f.mustApply(put("a", first.Sequence, `2`)) // change the document before the retry
	second, err := f.Apply(f.ctx, a)
	if err != nil {
		t.Fatal(err)
	}
	wantEqual(t, second, store.Result{Sequence: first.Sequence, Repeated: true})
	a.Essential = true
	if _, err := f.Apply(f.ctx, a); err != nil {
		t.Fatalf("retry with Essential set: %v", err)
	}
	_, sequence := f.list("")
	wantEqual(t, sequence, first.Sequence+1)
}

func testRetryIsDeduplicatedAfterReopen(t *testing.T, h Harness) {
	f := openFixture(t, h)
	a := store.Transaction{ID: "once", Writes: []store.Write{put("a", 0, `1`)}}
	first, err := f.Apply(f.ctx, a)
	if err != nil {
		t.Fatal(err)
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	f = openFixture(t, h)
	second, err := f.Apply(f.ctx, a)
	if err != nil {
		t.Fatal(err)
	}
	wantEqual(t, second, store.Result{Sequence: first.Sequence, Repeated: true})
	a.Writes[0].Body = []byte(`2`)
	_, err = f.Apply(f.ctx, a)
	wantError(t, err, store.ErrInvalid)
}

func testConcurrentRetriesCommitOnce(t *testing.T, h Harness) {
	f := openFixture(t, h)
	var wg sync.WaitGroup
	results := make([]store.Result, 16)
	for i := range results {
		wg.Go(func() {
			var err error
			results[i], err = f.Apply(f.ctx, store.Transaction{ID: "once", Writes: []store.Write{put("a", 0, `1`)}})
			if err != nil {
				t.Errorf("apply: %v", err)
			}
		})
	}
	wg.Wait()
	done := 0
	for _, r := range results {
		wantEqual(t, r.Sequence, results[0].Sequence)
		if !r.Repeated {
			done++
		}
	}
	wantEqual(t, done, 1)
	_, sequence := f.list("")
	wantEqual(t, sequence, results[0].Sequence)
}

func testReusedIDRejectsDifferentContent(t *testing.T, h Harness) {
	f := openFixture(t, h)
	base := store.Transaction{ID: "once", Checks: []store.Check{{Key: key("thing", "none")}}, Writes: []store.Write{put("a", 0, `1`)}}
	if _, err := f.Apply(f.ctx, base); err != nil {
		t.Fatal(err)
	}
	for name, a := range map[string]store.Transaction{
		"other body":   {Checks: base.Checks, Writes: []store.Write{put("a", 0, `2`)}},
		"other name":   {Checks: base.Checks, Writes: []store.Write{put("b", 0, `1`)}},
		"other expect": {Checks: base.Checks, Writes: []store.Write{put("a", 1, `1`)}},
		"a deletion":   {Checks: base.Checks, Writes: []store.Write{remove("a", 0)}},
		"more writes":  {Checks: base.Checks, Writes: []store.Write{put("a", 0, `1`), put("b", 0, `1`)}},
		"no checks":    {Writes: base.Writes},
		"other check":  {Checks: []store.Check{{Key: key("thing", "none"), Version: 1}}, Writes: base.Writes},
	} {
		a.ID = base.ID
		if _, err := f.Apply(f.ctx, a); !errors.Is(err, store.ErrInvalid) {
			t.Errorf("%s: got %v, want %v", name, err, store.ErrInvalid)
		}
	}
	list, _ := f.list("")
	wantEqual(t, len(list), 1)
}

func testArbitraryIDs(t *testing.T, h Harness) {
	f := openFixture(t, h)
	w := f.watch(0)
	for i, id := range []string{"\x00", `\0`, `\\0`, "\\\x00", "a\nb", " a", "a ", "A", "a", "żółw", "'", strings.Repeat("é", store.MaxIDBytes/2)} {
		a := store.Transaction{ID: id, Writes: []store.Write{put(fmt.Sprint(i), 0, `1`)}}
		first, err := f.Apply(f.ctx, a)
		if err != nil || first.Repeated {
			t.Fatalf("%q: %+v, %v", id, first, err)
		}
		second, err := f.Apply(f.ctx, a)
		if err != nil {
			t.Fatalf("%q: %v", id, err)
		}
		wantEqual(t, second, store.Result{Sequence: first.Sequence, Repeated: true})
		wantEqual(t, f.nextCommit(w).TransactionID, id)
	}
}

func testIDIsReusableAfterConflict(t *testing.T, h Harness) {
	f := openFixture(t, h)
	v := f.mustApply(put("a", 0, `1`))
	a := store.Transaction{ID: "again", Writes: []store.Write{put("a", 0, `2`)}}
	if _, err := f.Apply(f.ctx, a); store.AsConflict(err) == nil {
		t.Fatalf("got %v, want a conflict", err)
	}
	f.mustApply(remove("a", v))
	r, err := f.Apply(f.ctx, a)
	if err != nil || r.Repeated {
		t.Fatalf("Apply = %+v, %v; want a new commit", r, err)
	}
}

func testIDRetention(t *testing.T, h Harness) {
	clock := newClock()
	f := openFixtureWith(t, h, Options{Now: clock.now})
	a := store.Transaction{ID: "once", Writes: []store.Write{put("a", 0, `1`)}}
	first, err := f.Apply(f.ctx, a)
	if err != nil {
		t.Fatal(err)
	}
	for range 10 {
		clock.advance(6*time.Minute - time.Second)
		f.mustApply(store.Write{Key: key("thing", "b"), Unconditional: true, Body: []byte(`1`)})
		r, err := f.Apply(f.ctx, a)
		if err != nil {
			t.Fatal(err)
		}
		wantEqual(t, r, store.Result{Sequence: first.Sequence, Repeated: true})
	}
}

// testApplyTimeout checks that an Apply whose context expires reports its outcome accurately: success
// means written, ErrUnknown is resolved by retrying, and any other error means not written.
func testApplyTimeout(t *testing.T, h Harness) {
	f := openFixture(t, h)
	var wg sync.WaitGroup
	for i := range 8 {
		wg.Go(func() {
			for j := range 25 {
				f.applyWithGrowingTimeout(fmt.Sprintf("w%d-%d", i, j), time.Duration(j*j)*20*time.Microsecond)
			}
		})
	}
	wg.Wait()
	list, sequence := f.list("thing")
	wantEqual(t, len(list), 200)
	// Sequence numbers may have gaps, so count the commits: the 200th must be the last.
	w := f.watch(0)
	for range 199 {
		f.nextCommit(w)
	}
	wantEqual(t, f.nextCommit(w).Sequence, sequence)
}

// applyWithGrowingTimeout creates a document, retrying with a longer timeout until it succeeds.
func (f *fixture) applyWithGrowingTimeout(name string, timeout time.Duration) {
	a := store.Transaction{ID: "timeout-" + name, Writes: []store.Write{put(name, 0, `1`)}}
	unknown := false
	for ; ; timeout = 2*timeout + 10*time.Microsecond {
		ctx, cancel := context.WithTimeout(f.ctx, timeout)
		r, err := f.Apply(ctx, a)
		cancel()
		_, getErr := f.Get(f.ctx, a.Writes[0].Key)
		exists := getErr == nil
		if getErr != nil && !errors.Is(getErr, store.ErrNotFound) {
			f.Errorf("%s: %v", name, getErr)
			return
		}
		switch {
		case err == nil && exists && (unknown || !r.Repeated):
			return
		case errors.Is(err, store.ErrUnknown):
			unknown = true
		case errors.Is(err, context.DeadlineExceeded) && (unknown || !exists):
		default:
			f.Errorf("%s (exists: %t, earlier ErrUnknown: %t): inconsistent Apply result %+v, %v", name, exists, unknown, r, err)
			return
		}
		if f.ctx.Err() != nil {
			f.Errorf("%s: Apply did not succeed before the test timed out", name)
			return
		}
	}
}

type fakeClock struct {
	mu sync.Mutex
	at time.Time
}

func newClock() *fakeClock { return &fakeClock{at: time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)} }

func (c *fakeClock) now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.at
}

func (c *fakeClock) advance(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.at = c.at.Add(d)
}
