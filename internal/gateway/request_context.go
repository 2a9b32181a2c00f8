package gateway

import (
	"context"
	"sync"
)

// requestContext is the context of an exchange. Every attempt asks to be told of its cancellation, which
// [context.AfterFunc] makes cost as much as parsing a request, so it keeps the first such function itself.
type requestContext struct {
	context.Context
	cancelInner context.CancelCauseFunc
	// selfContained is set if nothing but cancel can end the context.
	selfContained bool

	mu    sync.Mutex
	after func()
	taken bool // after has been set, and that has not been undone
}

func (c *requestContext) init(parent context.Context) {
	c.Context, c.cancelInner = context.WithCancelCause(parent)
	c.selfContained = parent.Done() == nil
}

func (c *requestContext) cancel(cause error) {
	c.cancelInner(cause)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.after != nil {
		go c.after()
		c.after = nil
	}
}

// AfterFunc is like [context.AfterFunc], but stop may be called only once.
func (c *requestContext) AfterFunc(f func()) (stop func() bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.selfContained || c.taken || c.Err() != nil {
		return context.AfterFunc(c.Context, f)
	}
	c.after = f
	c.taken = true
	return c.stopAfter
}

func (c *requestContext) stopAfter() (stopped bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	stopped = c.after != nil
	c.after = nil
	c.taken = false
	return stopped
}
