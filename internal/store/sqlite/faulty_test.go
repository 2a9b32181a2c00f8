package sqlite

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/store"
)

// faultCounts counts write errors by kind.
type faultCounts struct {
	mu              sync.Mutex
	failed, unknown int
}

// writeUntilDone retries a write until it succeeds, checking that definite failures wrote nothing.
func (f *faultCounts) writeUntilDone(s *Store, name string) error {
	var last error
	for range 100 {
		_, err := s.Apply(context.Background(), putRequest(name))
		if err == nil {
			return nil
		}
		f.mu.Lock()
		last = err
		unknown := errors.Is(err, store.ErrUnknown)
		if unknown {
			f.unknown++
		} else {
			f.failed++
		}
		f.mu.Unlock()
		if unknown {
			continue
		}
		if _, err := s.Get(context.Background(), store.Key{Kind: "thing", Name: name}); err == nil {
			return fmt.Errorf("%s was committed but reported as not written", name)
		}
	}
	return fmt.Errorf("%s failed 100 times: %v", name, last)
}

// writeOnSlowDisk times out an in-flight write, which is unknown until retried, and a queued one,
// which is canceled.
func writeOnSlowDisk(s *Store) error {
	applyWithTimeout := func(name string) error {
		ctx, cancel := context.WithTimeout(context.Background(), 50*time.Millisecond)
		defer cancel()
		_, err := s.Apply(ctx, putRequest(name))
		return err
	}
	if err := applyWithTimeout("hangs"); !errors.Is(err, store.ErrUnknown) || !errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("in-flight write: got %w, want ErrUnknown", err)
	}
	if err := applyWithTimeout("waits"); errors.Is(err, store.ErrUnknown) || !errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("queued write: got %w, want only DeadlineExceeded", err)
	}
	r, err := s.Apply(context.Background(), putRequest("hangs"))
	if err != nil || r != (store.Result{Sequence: 1, Repeated: true}) {
		return fmt.Errorf("repeated: got %+v, %w", r, err)
	}
	list, sequence, err := s.List(context.Background(), store.Query{Kind: "thing"})
	if err != nil || len(list) != 1 || sequence != 1 {
		return fmt.Errorf("%d documents at %d: %w", len(list), sequence, err)
	}
	return nil
}
