package watchcache

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/memory"
)

func TestCache_LastChangeIgnoresOtherKinds(t *testing.T) {
	var c Cache
	expect := func(want uint64) {
		t.Helper()
		if got := c.LastChange("contract", "policy"); got != want {
			t.Errorf("LastChange = %d, want %d", got, want)
		}
	}
	remove := func(sequence uint64, kind string) {
		change := store.Change{Document: store.Document{Key: store.Key{Kind: kind, Name: "s"}}, Deleted: true}
		c.apply(store.Commit{Sequence: sequence, Changes: []store.Change{change}})
	}
	c.load(nil, 1)
	remove(2, "transition")
	expect(1)
	remove(3, "policy")
	expect(3)
	c.load(nil, 9) // commits may have been missed
	expect(9)
}

type recorder []string

func (r *recorder) Load(d []store.Document, _ uint64) { *r = append(*r, fmt.Sprint("load ", len(d))) }
func (r *recorder) Apply(c store.Commit)              { *r = append(*r, "apply "+c.TransactionID) }
func (r *recorder) Updated()                          { *r = append(*r, "updated") }

func TestCache_ListsAgainAfterWatchFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := memory.Open(memory.Options{})
		write := func(name string) uint64 {
			w := store.Write{Key: store.Key{Kind: "thing", Name: name}, Body: []byte("1")}
			res, err := s.Apply(t.Context(), store.Transaction{ID: name, Writes: []store.Write{w}})
			if err != nil {
				t.Fatal(err)
			}
			return res.Sequence
		}
		var first, second recorder
		c, err := Open(t.Context(), s, slog.New(slog.DiscardHandler), &first, &second)
		if err != nil {
			t.Fatal(err)
		}
		c.watcher.Close()
		missed := write("a")
		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		if c.Wait(canceled, missed) == nil {
			t.Error("Wait succeeded before the commit was applied")
		}
		stopped := make(chan error)
		go func() { stopped <- c.Run(t.Context()) }()
		if err := errors.Join(c.Wait(t.Context(), missed), c.Wait(t.Context(), write("b")), s.Close()); err != nil {
			t.Error(err)
		}
		if err := <-stopped; !errors.Is(err, store.ErrClosed) {
			t.Errorf("Run = %v, want ErrClosed", err)
		}
		want := recorder{"load 0", "load 1", "updated", "apply b", "updated"}
		if !slices.Equal(first, want) || !slices.Equal(second, want) {
			t.Errorf("calls = %q and %q, want %q", first, second, want)
		}
	})
}
