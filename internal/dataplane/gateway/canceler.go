package gateway

import (
	"errors"
	"sync"
)

var errCanceled = errors.New("request canceled")

// canceler signals that a request's client disconnected or its body failed. It is a reusable,
// allocation-free substitute for a context.
type canceler struct {
	done chan struct{} // capacity 1; wakes a queued request

	mu       sync.Mutex
	canceled bool
	closer   closer // closed on cancellation; may be nil
}

type closer interface{ Close() }

type closerFunc func()

func (f closerFunc) Close() { f() }

func newCanceler() *canceler { return &canceler{done: make(chan struct{}, 1)} }

// reset prepares c for another request. The caller must hold the only reference.
func (c *canceler) reset() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.canceled, c.closer = false, nil
	select {
	case <-c.done:
	default:
	}
}

// cancel cancels the request. Later calls do nothing.
func (c *canceler) cancel() {
	c.mu.Lock()
	target, first := c.closer, !c.canceled
	c.canceled, c.closer = true, nil
	c.mu.Unlock()
	if !first {
		return
	}
	c.done <- struct{}{}
	if target != nil {
		target.Close()
	}
}

func (c *canceler) isCanceled() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.canceled
}

// closeOnCancel arranges for cancel to close target. It returns false if c is already canceled.
func (c *canceler) closeOnCancel(target closer) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.canceled {
		return false
	}
	c.closer = target
	return true
}

// clearCloser undoes closeOnCancel. It returns false if that is too late because c is canceled.
func (c *canceler) clearCloser() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closer = nil
	return !c.canceled
}
