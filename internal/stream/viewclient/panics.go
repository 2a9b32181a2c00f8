package viewclient

import (
	"context"
	"fmt"
	"runtime/debug"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
)

// This file recovers and records panics, so that a bug in a library does not crash the
// application that links it.

// panicRecorder recovers panics. The zero value is ready, and it is safe for concurrent use.
type panicRecorder struct {
	count atomic.Uint64
	last  atomic.Value // string: message and stack of the latest panic
}

// Count returns the number of recovered panics.
func (r *panicRecorder) Count() uint64 { return r.count.Load() }

// Catch runs f and reports whether it panicked. name labels the recorded panic.
func (r *panicRecorder) Catch(name string, f func()) (caught bool) {
	defer func() {
		if x := recover(); x != nil {
			r.count.Add(1)
			r.last.Store(fmt.Sprintf("%s: %v\n%s", name, x, debug.Stack()))
			caught = true
		}
	}()
	f()
	return false
}

// RunWithRestart runs f, and runs it again after each panic until ctx is done.
func (r *panicRecorder) RunWithRestart(ctx context.Context, name string, f func()) {
	for r.Catch(name, f) && ctx.Err() == nil {
		retry.Sleep(ctx, time.Second)
	}
}

// Last returns the message and stack of the latest panic, or "" if there was none.
func (r *panicRecorder) Last() string {
	s, _ := r.last.Load().(string)
	return s
}
