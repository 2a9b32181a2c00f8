package storetest

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/store"
)

var applyTests = map[string]func(*testing.T, Harness){
	"Apply_CompareAndSwap":                 testCompareAndSwap,
	"Apply_Unconditional":                  testUnconditionalWrites,
	"Apply_Atomic":                         testApplyIsAtomic,
	"Apply_Checks":                         testVersionPreconditions,
	"Apply_ConflictReturnsCurrentDocument": testConflictReturnsCurrentDocument,
	"Apply_ConflictDoesNotFailBatch":       testBatchedConflicts,
	"Apply_OneConcurrentWriterWins":        testOneConcurrentWriterWins,
	"Apply_VersionsAreNotReused":           testVersionsAreNotReused,
	"Apply_PreservesBody":                  testBodiesArePreserved,
	"Apply_RejectsInvalidInput":            testInvalidApplyIsRejected,
	"List_OrderAndSequence":                testList,
	"List_ConsistentDuringWrites":          testListUnderWrites,
}

func testCompareAndSwap(t *testing.T, h Harness) {
	f := openFixture(t, h)
	f.wantDocument("a", 0, "")
	v1 := f.mustApply(put("a", 0, `1`))
	f.wantDocument("a", v1, `1`)
	v2 := f.mustApply(put("a", v1, `2`))
	f.wantDocument("a", v2, `2`)
	f.wantConflict(put("a", v1, `3`))
	f.wantConflict(put("a", 0, `3`))
	f.wantConflict(put("b", v2, `3`))
	f.wantConflict(remove("a", v1))
	f.wantConflict(remove("a", 0))
	f.wantDocument("a", v2, `2`)
	f.mustApply(remove("a", v2))
	f.wantDocument("a", 0, "")
	f.wantConflict(remove("a", v2))
	f.wantConflict(remove("a", 0))
}

func testUnconditionalWrites(t *testing.T, h Harness) {
	f := openFixture(t, h)
	unconditional := func(w store.Write) store.Write { w.Unconditional = true; return w }
	f.wantDocument("a", f.mustApply(unconditional(put("a", 0, `1`))), `1`)
	f.wantDocument("a", f.mustApply(unconditional(put("a", 77, `2`))), `2`)
	f.mustApply(unconditional(remove("a", 0)))
	f.wantDocument("a", 0, "")
	before := f.mustApply(put("b", 0, `1`))
	noop := f.mustApply(unconditional(remove("a", 0)))
	wantEqual(t, f.nextCommit(f.watch(before)), store.Commit{Sequence: noop, TransactionID: fmt.Sprintf("apply-%d", f.ids.Load())})
}

func testApplyIsAtomic(t *testing.T, h Harness) {
	f := openFixture(t, h)
	v := f.mustApply(put("a", 0, `1`), put("b", 0, `1`), store.Write{Key: key("other", "a"), Body: []byte(`1`)})
	f.wantDocument("a", v, `1`)
	f.wantDocument("b", v, `1`)
	c := f.wantConflict(put("c", 0, `2`), put("a", v, `2`), put("b", v+1, `2`))
	wantEqual(t, c.Key, key("thing", "b"))
	f.wantDocument("a", v, `1`)
	f.wantDocument("b", v, `1`)
	f.wantDocument("c", 0, "")
	_, sequence := f.list("")
	wantEqual(t, sequence, v)
}

func testVersionPreconditions(t *testing.T, h Harness) {
	f := openFixture(t, h)
	lease := f.mustApply(put("lease", 0, `1`))
	try := func(name string, checks ...store.Check) error {
		_, err := f.Apply(f.ctx, store.Transaction{ID: f.nextTxnID(), Checks: checks, Writes: []store.Write{put(name, 0, `1`)}})
		return err
	}
	present := store.Check{Key: key("thing", "lease"), Version: lease}
	absent := store.Check{Key: key("thing", "missing")}
	if err := try("a", present, absent); err != nil {
		t.Fatalf("Apply with passing checks: %v", err)
	}
	for _, c := range []store.Check{
		{Key: present.Key, Version: lease + 1}, {Key: present.Key}, {Key: absent.Key, Version: 1},
	} {
		got := store.AsConflict(try("b", present, c))
		if got == nil || got.Key != c.Key || got.Expected != c.Version {
			t.Fatalf("check %+v: got %v, want a conflict on it", c, got)
		}
	}
	f.wantDocument("b", 0, "")
	if _, err := f.Apply(f.ctx, store.Transaction{ID: f.nextTxnID(), Checks: []store.Check{present}}); err != nil {
		t.Fatalf("Apply with only checks: %v", err)
	}
}

func testConflictReturnsCurrentDocument(t *testing.T, h Harness) {
	f := openFixture(t, h)
	v := f.mustApply(put("a", 0, `{"is":"there"}`))
	existing := store.Document{Key: key("thing", "a"), Version: v, Body: []byte(`{"is":"there"}`)}
	wantEqual(t, *f.wantConflict(put("a", 0, `2`)), store.ConflictError{Key: existing.Key, Current: existing})
	wantEqual(t, *f.wantConflict(remove("a", v+5)), store.ConflictError{Key: existing.Key, Expected: v + 5, Current: existing})
	wantEqual(t, *f.wantConflict(put("b", v, `2`)), store.ConflictError{Key: key("thing", "b"), Expected: v})
}

// testBatchedConflicts checks that a conflicting transaction does not affect others in the same
// batch. It writes concurrently to cause batching, and half of the transactions conflict.
func testBatchedConflicts(t *testing.T, h Harness) {
	f := openFixture(t, h)
	taken := f.mustApply(put("taken", 0, `1`))
	const n = 200
	errs := make([]error, n)
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() {
			writes := []store.Write{put(fmt.Sprintf("w%03d", i), 0, `1`)}
			if i%2 == 1 {
				writes = append(writes, put("taken", taken+1, `2`))
			}
			_, errs[i] = f.tryApply(writes...)
		})
	}
	wg.Wait()
	for i, err := range errs {
		name := fmt.Sprintf("w%03d", i)
		if i%2 == 0 {
			if err != nil {
				t.Fatalf("%s: %v", name, err)
			}
			continue
		}
		if store.AsConflict(err) == nil {
			t.Fatalf("%s: got %v, want a conflict", name, err)
		}
		f.wantDocument(name, 0, "")
	}
	list, _ := f.list("thing")
	wantEqual(t, len(list), n/2+1)
	f.wantDocument("taken", taken, `1`)
}

func testOneConcurrentWriterWins(t *testing.T, h Harness) {
	f := openFixture(t, h)
	version := f.mustApply(put("a", 0, `0`))
	for range 20 {
		var wg sync.WaitGroup
		winners := make(chan uint64, 8)
		for i := range 8 {
			wg.Go(func() {
				v, err := f.tryApply(put("a", version, fmt.Sprint(i)))
				if err == nil {
					winners <- v
				} else if store.AsConflict(err) == nil {
					t.Errorf("got %v, want a conflict", err)
				}
			})
		}
		wg.Wait()
		if len(winners) != 1 {
			t.Fatalf("%d concurrent writers succeeded, want 1", len(winners))
		}
		version = <-winners
	}
}

func testVersionsAreNotReused(t *testing.T, h Harness) {
	f := openFixture(t, h)
	seen := map[uint64]bool{}
	last := uint64(0)
	for range 5 {
		v := f.mustApply(put("a", 0, `1`))
		if seen[v] || v <= last {
			t.Fatalf("got version %d, want greater than %d", v, last)
		}
		seen[v], last = true, v
		f.mustApply(remove("a", v))
		f.wantConflict(remove("a", v))
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	f = openFixture(t, h)
	f.ids.Store(1000)
	if v := f.mustApply(put("a", 0, `1`)); v <= last {
		t.Fatalf("got version %d after reopening, want greater than %d", v, last)
	}
}

func testBodiesArePreserved(t *testing.T, h Harness) {
	f := openFixture(t, h)
	start := f.mustApply(put("start", 0, `1`))
	bodies := []string{
		`null`, `""`, `0`, `{"b":1,"a":2,"b":3}`, " {\n\t\"spaced\" : 1e0 } ", `1.000000000000000000000001`,
		`"\u0000\ud800 \/"`, `"żółw 🐢 ` + "\u2028" + `"`, `12345678901234567890123`, `"` + strings.Repeat("x", 1<<20) + `"`,
	}
	w := f.watch(start)
	for i, body := range bodies {
		name := fmt.Sprintf("b%02d", i)
		buf := []byte(body)
		v := f.mustApply(store.Write{Key: key("thing", name), Body: buf})
		buf[0] = '#' // the store must copy its input
		f.wantDocument(name, v, body)
		wantEqual(t, string(f.nextCommit(w).Changes[0].Body), body)
	}
	list, _ := f.list("thing")
	for i, body := range bodies {
		wantEqual(t, string(list[i].Body), body)
	}
	list[0].Body[0] = '#' // the store must return copies
	d, err := f.Get(f.ctx, list[0].Key)
	if err != nil || string(d.Body) != bodies[0] {
		t.Fatalf("got %s, %v after a reader changed its copy", d.Body, err)
	}
}

func testInvalidApplyIsRejected(t *testing.T, h Harness) {
	f := openFixture(t, h)
	good := put("a", 0, `1`)
	with := func(change func(*store.Write)) []store.Write {
		w := put("b", 0, `1`)
		change(&w)
		return []store.Write{good, w}
	}
	for name, a := range map[string]store.Transaction{
		"no ID":               {Writes: []store.Write{good}},
		"ID too long":         {ID: strings.Repeat("x", store.MaxIDBytes+1), Writes: []store.Write{good}},
		"no checks or writes": {ID: "x"},
		"no kind":             {ID: "x", Writes: with(func(w *store.Write) { w.Kind = "" })},
		"invalid kind":        {ID: "x", Writes: with(func(w *store.Write) { w.Kind = "A/b" })},
		"no name":             {ID: "x", Writes: with(func(w *store.Write) { w.Name = "" })},
		"control character":   {ID: "x", Writes: with(func(w *store.Write) { w.Name = "a\nb" })},
		"name not UTF-8":      {ID: "x", Writes: with(func(w *store.Write) { w.Name = "a\xff" })},
		"no body":             {ID: "x", Writes: with(func(w *store.Write) { w.Body = nil })},
		"body not JSON":       {ID: "x", Writes: with(func(w *store.Write) { w.Body = []byte("{") })},
		"body not UTF-8":      {ID: "x", Writes: with(func(w *store.Write) { w.Body = []byte("\"\xff\"") })},
		"duplicate key":       {ID: "x", Writes: with(func(w *store.Write) { w.Name = "a" })},
		"check without key":   {ID: "x", Writes: []store.Write{good}, Checks: []store.Check{{}}},
	} {
		if _, err := f.Apply(f.ctx, a); err == nil {
			t.Errorf("%s: Apply succeeded, want ErrInvalid", name)
		} else {
			wantError(t, err, store.ErrInvalid)
		}
	}
	list, sequence := f.list("")
	if len(list) != 0 || sequence != 0 {
		t.Fatalf("got %d documents at sequence %d, want an empty store", len(list), sequence)
	}
}

func testList(t *testing.T, h Harness) {
	f := openFixture(t, h)
	list, sequence := f.list("")
	if len(list) != 0 || sequence != 0 {
		t.Fatalf("List of a new store = %v at sequence %d, want no documents at 0", list, sequence)
	}
	names := []string{"b", "a-", "a", "B", "é", "ab", "a.b", "a/b", "z z"}
	for _, n := range names {
		f.mustApply(put(n, 0, `1`))
	}
	other := f.mustApply(store.Write{Key: key("another", "z"), Body: []byte(`1`)})
	list, sequence = f.list("thing")
	wantEqual(t, sequence, other)
	var got []string
	for _, d := range list {
		got = append(got, d.Name)
	}
	wantEqual(t, got, []string{"B", "a", "a-", "a.b", "a/b", "ab", "b", "z z", "é"})
	list, _ = f.list("")
	wantEqual(t, len(list), len(names)+1)
	wantEqual(t, list[0].Key, key("another", "z"))
	if list, _ = f.list("unknown"); len(list) != 0 {
		t.Fatalf("List of an unknown kind = %v, want no documents", list)
	}
}

// testListUnderWrites checks that List returns a consistent snapshot while two documents are being
// updated together: both versions must equal the snapshot's sequence number.
func testListUnderWrites(t *testing.T, h Harness) {
	f := openFixture(t, h)
	v := f.mustApply(put("a", 0, `0`), put("b", 0, `0`))
	var writer sync.WaitGroup
	stop := make(chan struct{})
	writer.Go(func() {
		for i := 1; ; i++ {
			select {
			case <-stop:
				return
			default:
			}
			next, err := f.tryApply(put("a", v, fmt.Sprint(i)), put("b", v, fmt.Sprint(i)))
			if err != nil {
				t.Errorf("apply: %v", err)
				return
			}
			v = next
		}
	})
	for range 100 {
		list, sequence := f.list("thing")
		if len(list) != 2 || list[0].Version != sequence || list[1].Version != sequence {
			t.Errorf("inconsistent snapshot at sequence %d: %v", sequence, list)
		}
	}
	close(stop)
	writer.Wait()
}
