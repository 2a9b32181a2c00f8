package storetest

import (
	"errors"
	"fmt"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/store"
)

// RunBackup tests [store.Scanner] and [store.Restorer]. Both functions must open the same store, which
// does not exist at first.
func RunBackup(t *testing.T, open func() (store.Store, error), openRestorer func() (store.Restorer, error)) {
	h := Harness{Open: func(t testing.TB, _ Options) store.Store {
		s, err := open()
		if err != nil {
			t.Fatal(err)
		}
		return s
	}}
	const sequence, body = 9000, `{ "kept":  "byte for byte <é>" }`
	var want []store.Document
	for i := range 600 {
		want = append(want, store.Document{Key: key("thing", fmt.Sprintf("%04d", i)), Version: uint64(i + 1), Body: []byte(body)})
	}
	replace := func(wantEmpty bool, docs []store.Document, failure error) {
		t.Helper()
		r, err := openRestorer()
		if err != nil {
			t.Fatal(err)
		}
		if _, err := r.Get(t.Context(), want[0].Key); r.Empty() != wantEmpty || errors.Is(err, store.ErrNotFound) != wantEmpty {
			t.Errorf("Empty = %t and Get returns %v; want empty = %t", r.Empty(), err, wantEmpty)
		}
		err = r.Replace(t.Context(), store.Snapshot{Incarnation: "restored", Sequence: sequence, Documents: func(put func(store.Document) error) error {
			for _, d := range docs {
				if err := put(d); err != nil {
					return err
				}
			}
			if s, err := open(); err == nil {
				t.Error("the store could be opened during a restore")
				_ = s.Close()
			}
			return failure
		}})
		if err := errors.Join(err, r.Close()); !errors.Is(err, failure) {
			t.Fatalf("Replace = %v, want %v", err, failure)
		}
	}
	interrupted := errors.New("interrupted")
	replace(true, want, interrupted)
	replace(true, want, nil)

	f := openFixture(t, h)
	if _, err := openRestorer(); !errors.Is(err, store.ErrInUse) {
		t.Fatalf("opening a Restorer on an open store: %v, want ErrInUse", err)
	}
	if _, err := f.Watch(f.ctx, sequence-1); !errors.Is(err, store.ErrTooOld) || f.Incarnation() != "restored" {
		t.Errorf("watching from before the backup: %v; incarnation %q", err, f.Incarnation())
	}
	var got []store.Document
	var written uint64
	at, err := f.Store.(store.Scanner).Scan(f.ctx, func(d store.Document) error {
		if got = append(got, d); len(got) == 1 { // the scan neither blocks nor sees a commit
			written = f.mustApply(remove("0599", 600), put("new", 0, "{}"))
		}
		return nil
	})
	if diff := cmp.Diff(want, got); err != nil || at != sequence || written <= sequence || diff != "" {
		t.Fatalf("Scan = %d, %v, with a commit at %d; want %d\n%s", at, err, written, sequence, diff)
	}
	if _, err := f.Store.(store.Scanner).Scan(f.ctx, func(store.Document) error { return interrupted }); !errors.Is(err, interrupted) {
		t.Errorf("Scan = %v, want the visitor's error", err)
	}
	_ = f.Close()

	replace(false, want, interrupted)
	f.Store = openFixture(t, h).Store
	f.wantDocument("new", written, "{}")
	if next := f.mustApply(put("new", written, "[]")); next <= written {
		t.Errorf("commit %d follows commit %d after a failed restore", next, written)
	}
	_ = f.Close()

	replace(false, want[:1], nil)
	f.Store = openFixture(t, h).Store
	f.wantDocument("new", 0, "")
	f.wantDocument("0000", 1, body)
	f.mustApply(put("new", 0, "{}"))
}
