package sqlite

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// faults counts what a faulty disk led to.
type faults struct {
	mu               sync.Mutex
	refused, unknown int
}

// writeUntilDone repeats the Apply until it is done, and checks that "nothing
// was written" was true each time it was said.
func (f *faults) writeUntilDone(s *Store, name string) error {
	var last error
	for range 100 {
		_, err := s.Apply(context.Background(), writing(name))
		if err == nil {
			return nil
		}
		f.mu.Lock()
		last = err
		unknown := errors.Is(err, store.ErrUnknown)
		if unknown {
			f.unknown++
		} else {
			f.refused++
		}
		f.mu.Unlock()
		if unknown {
			continue
		}
		if _, err := s.Get(context.Background(), store.Key{Kind: "thing", Name: name}); err == nil {
			return fmt.Errorf("%s is there, after it was said that nothing was written", name)
		}
	}
	return fmt.Errorf("%s was not done in 100 attempts: %v", name, last)
}

// writeOnSlowDisk gives up on a commit that hangs in the disk, and on one that
// waits behind it: the first is unknown and settled by repeating it, the
// second was withdrawn.
func writeOnSlowDisk(s *Store) error {
	impatient := func(name string) error {
		ctx, cancel := context.WithTimeout(context.Background(), 50*time.Millisecond)
		defer cancel()
		_, err := s.Apply(ctx, writing(name))
		return err
	}
	if err := impatient("hangs"); !errors.Is(err, store.ErrUnknown) || !errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("the commit that hangs: got %w, want unknown", err)
	}
	if err := impatient("waits"); errors.Is(err, store.ErrUnknown) || !errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("the one that waits: got %w, want only the deadline", err)
	}
	r, err := s.Apply(context.Background(), writing("hangs"))
	if err != nil || r != (store.Result{Sequence: 1, Repeated: true}) {
		return fmt.Errorf("repeated: got %+v, %w", r, err)
	}
	list, sequence, err := s.List(context.Background(), store.Query{Kind: "thing"})
	if err != nil || len(list) != 1 || sequence != 1 {
		return fmt.Errorf("%d documents at %d: %w", len(list), sequence, err)
	}
	return nil
}
