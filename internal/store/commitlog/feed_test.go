package commitlog

import (
	"context"
	"errors"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/store"
)

func TestWatcher_DeliversNothingUnreliable(t *testing.T) {
	failure := errors.New("failure")
	commits := []store.Commit{{Sequence: 3}}
	for name, change := range map[string]func(*Feed){
		"commit after invalidation":       func(f *Feed) { f.Invalidate(0, failure); f.Append(0, commits) },
		"commit from an interrupted read": func(f *Feed) { f.Reset(3) },
	} {
		f := NewFeed(t.Context(), 0, Log{
			Bounds: func(context.Context) (uint64, uint64, error) { return 0, 0, nil },
			Read:   func(context.Context, uint64) ([]store.Commit, error) { return commits, failure },
		})
		w, err := f.Watch(t.Context(), 0)
		if err != nil {
			t.Fatal(err)
		}
		change(f)
		for range 2 {
			if c, err := w.Next(t.Context()); !errors.Is(err, failure) {
				t.Errorf("%s: got %v, %v", name, c, err)
			}
		}
	}
}
