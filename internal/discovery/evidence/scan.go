package evidence

import (
	"context"
	"errors"
	"iter"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

// scanTimeout limits each of a scan's calls to object storage.
const scanTimeout = 30 * time.Second

// Stored returns the ticks in object storage that follow after, up to and including through, in
// order. It holds one file in memory at a time. It passes errors to onError, skips unreadable files,
// and stops if ctx is done or storage is unavailable.
func (a *Archive) Stored(ctx context.Context, after, through int64, onError func(error)) iter.Seq[Tick] {
	return func(yield func(Tick) bool) {
		if after >= through {
			return
		}
		limited, cancel := context.WithTimeout(ctx, scanTimeout)
		files, err := a.filesFrom(limited, after-maxFileSpanTicks)
		cancel()
		if err != nil {
			onError(err)
		}
		last := after
		for _, f := range files {
			if f.lastTick <= last || f.firstTick > through {
				continue
			}
			limited, cancel := context.WithTimeout(ctx, scanTimeout)
			s, err := a.read(limited, f.Name)
			stop := limited.Err() != nil || errors.Is(err, errcode.Unavailable)
			cancel()
			if err != nil {
				if onError(err); stop {
					return
				}
				continue
			}
			if !yieldRange(ctx, s.ticks(), &last, through, yield) {
				return
			}
			if s.err != nil {
				onError(s.err)
			}
		}
	}
}

// Retained is like [Archive.Stored], but includes the ticks that are still buffered.
func (a *Archive) Retained(ctx context.Context, after, through int64, onError func(error)) iter.Seq[Tick] {
	return func(yield func(Tick) bool) {
		a.mu.Lock()
		buffered := slices.Clone(a.pending) // first, because a flush may move them
		a.mu.Unlock()
		storedThrough := through
		if len(buffered) > 0 {
			storedThrough = min(through, buffered[0].number-1)
		}
		for t := range a.Stored(ctx, after, storedThrough, onError) {
			if !yield(t) {
				return
			}
		}
		yieldRange(ctx, decodeAfter(buffered, after), new(after), through, yield)
	}
}

// yieldRange yields the ticks that follow *last, up to through, and updates *last. It returns false
// if the iteration must stop.
func yieldRange(ctx context.Context, ticks iter.Seq[Tick], last *int64, through int64, yield func(Tick) bool) bool {
	for t := range ticks {
		if t.Number <= *last || t.Number > through {
			continue
		}
		if *last = t.Number; ctx.Err() != nil || !yield(t) {
			return false
		}
	}
	return true
}

// Buffers reports whether the given tick, or an earlier one, is waiting to be written.
func (a *Archive) Buffers(tick int64) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.pending) > 0 && a.pending[0].number <= tick
}
