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
	close    closer // closed on cancellation; may be nil
}

type closer interface{ Close() }

// closerFunc adapts a function to closer.
type closerFunc func()

func (f closerFunc) Close() { f() }

func newCanceler() *canceler { return &canceler{done: make(chan struct{}, 1)} }

// reset prepares e for another request. The caller must hold the only reference.
func (e *canceler) reset() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.canceled, e.close = false, nil
	select {
	case <-e.done:
	default:
	}
}

// cancel cancels the request. Later calls do nothing.
func (e *canceler) cancel() {
	e.mu.Lock()
	c, first := e.close, !e.canceled
	e.canceled, e.close = true, nil
	e.mu.Unlock()
	if !first {
		return
	}
	e.done <- struct{}{}
	if c != nil {
		c.Close()
	}
}

func (e *canceler) isCanceled() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.canceled
}

// closeOnCancel arranges for cancel to close c. It returns false if e is already canceled.
func (e *canceler) closeOnCancel(c closer) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.canceled {
		return false
	}
	e.close = c
	return true
}

// release undoes closeOnCancel. It returns false if e was canceled, in which case the closer has been
// or will be closed.
func (e *canceler) release() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.close = nil
	return !e.canceled
}
