package storetest

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/store"
)

var lifecycleTests = map[string]func(*testing.T, Harness){
	"Open_PreservesData":           testReopen,
	"Close_FailsLaterCalls":        testCallsFailAfterClose,
	"Close_CompletesPendingWrites": testCloseUnderLoad,
	"CanceledContext":              testCanceledContext,
	"Open_SecondHandle":            testSecondOpen,
}

func testReopen(t *testing.T, h Harness) {
	f := openFixture(t, h)
	incarnation := f.Incarnation()
	if len(incarnation) < 16 {
		t.Fatalf("incarnation %q is too short to be random", incarnation)
	}
	if g := f.Durability(); g.Engine == "" || g.Description == "" {
		t.Fatalf("Durability = %+v, want an engine and a description", g)
	}
	v := f.mustApply(put("a", 0, `1`), put("b", 0, `1`))
	f.mustApply(remove("b", v))
	want, at := f.list("")
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	f = openFixture(t, h)
	got, sequence := f.list("")
	wantEqual(t, got, want)
	wantEqual(t, sequence, at)
	wantEqual(t, f.Incarnation(), incarnation)
}

func testCallsFailAfterClose(t *testing.T, h Harness) {
	f := openFixture(t, h)
	f.mustApply(put("a", 0, `1`))
	for range 2 {
		if err := f.Close(); err != nil {
			t.Fatal(err)
		}
	}
	_, err := f.tryApply(put("b", 0, `1`))
	wantError(t, err, store.ErrClosed)
	_, err = f.Get(f.ctx, key("thing", "a"))
	wantError(t, err, store.ErrClosed)
	_, _, err = f.List(f.ctx, store.Query{})
	wantError(t, err, store.ErrClosed)
	_, err = f.Watch(f.ctx, 0)
	wantError(t, err, store.ErrClosed)
}

// testCloseUnderLoad checks that exactly the acknowledged writes survive a concurrent Close.
func testCloseUnderLoad(t *testing.T, h Harness) {
	f := openFixture(t, h)
	const writers = 16
	var wg sync.WaitGroup
	var mu sync.Mutex
	done := map[string]bool{}
	progress := make(chan struct{}, 1000)
	for i := range writers {
		wg.Go(func() {
			for j := 0; ; j++ {
				name := fmt.Sprintf("w%d-%d", i, j)
				_, err := f.tryApply(put(name, 0, `1`))
				if err != nil {
					checkError(t, err, store.ErrClosed)
					return
				}
				mu.Lock()
				done[name] = true
				mu.Unlock()
				select {
				case progress <- struct{}{}:
				default:
				}
			}
		})
	}
	for range 50 {
		<-progress
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	wg.Wait()
	f = openFixture(t, h)
	list, _ := f.list("thing")
	wantEqual(t, len(list), len(done))
	for _, d := range list {
		if !done[d.Name] {
			t.Errorf("%s was written although Apply returned ErrClosed", d.Name)
		}
	}
}

// checkError fails the test unless got wraps want. It is safe outside the test goroutine.
func checkError(t testing.TB, got, want error) {
	t.Helper()
	if got == nil || !errors.Is(got, want) {
		t.Errorf("got error %v, want %v", got, want)
	}
}

func testCanceledContext(t *testing.T, h Harness) {
	f := openFixture(t, h)
	ctx, cancel := context.WithCancel(f.ctx)
	cancel()
	_, err := f.Apply(ctx, store.Transaction{ID: f.nextTxnID(), Writes: []store.Write{put("a", 0, `1`)}})
	wantError(t, err, context.Canceled)
	f.mustApply(put("b", 0, `1`))
	f.wantDocument("a", 0, "")
	_, err = f.Get(ctx, key("thing", "b"))
	wantError(t, err, context.Canceled)
	_, _, err = f.List(ctx, store.Query{})
	wantError(t, err, context.Canceled)
	_, err = f.Watch(ctx, 0)
	wantError(t, err, context.Canceled)
}

// testSecondOpen checks that opening a store a second time either shares its documents or fails.
func testSecondOpen(t *testing.T, h Harness) {
	one := openFixture(t, h)
	v := one.mustApply(put("a", 0, `1`))
	if !h.Shared {
		_, err := h.OpenSecond(t)
		wantError(t, err, fsutil.ErrLocked)
		one.mustApply(put("a", v, `2`))
		return
	}
	second, err := h.OpenSecond(t)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = second.Close() }()
	two := &fixture{TB: t, Store: second, ctx: one.ctx, ids: one.ids}
	wantEqual(t, one.Incarnation(), two.Incarnation())
	w := two.watch(v)
	two.wantDocument("a", v, `1`)
	v2 := one.mustApply(put("a", v, `2`))
	wantEqual(t, two.nextCommit(w).Sequence, v2)
	two.wantConflict(put("a", v, `3`))
	if err := one.Close(); err != nil {
		t.Fatal(err)
	}
	wantEqual(t, two.mustApply(put("a", v2, `3`)), two.nextCommit(w).Sequence)
}
