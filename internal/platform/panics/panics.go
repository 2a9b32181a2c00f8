// Package panics recovers and records panics, so that a bug in a library does not crash the
// application that links it.
package panics

import (
	"context"
	"fmt"
	"runtime/debug"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/retry"
)

// Recorder recovers panics. The zero value is ready, and it is safe for concurrent use.
type Recorder struct {
	n    atomic.Uint64
	last atomic.Value // string
}

// Count returns the number of recovered panics.
func (p *Recorder) Count() uint64 { return p.n.Load() }

// Catch runs f and says whether it panicked.
func (p *Recorder) Catch(what string, f func()) (caught bool) {
	defer func() {
		if x := recover(); x != nil {
			p.n.Add(1)
			p.last.Store(fmt.Sprintf("%s: %v\n%s", what, x, debug.Stack()))
			caught = true
		}
	}()
	f()
	return false
}

// Restart runs f until it returns by itself or ctx ends.
func (p *Recorder) Restart(ctx context.Context, what string, f func()) {
	for p.Catch(what, f) && ctx.Err() == nil {
		retry.Sleep(ctx, time.Second)
	}
}

// Last of the last one; empty where there was none.
func (p *Recorder) Last() string {
	s, _ := p.last.Load().(string)
	return s
}
