// Package notify wakes goroutines that are waiting for shared state to change.
package notify

import "sync"

// Broadcast is a condition variable that can be used in a select statement. The zero value is
// ready to use. It is safe for concurrent use and must not be copied.
type Broadcast struct {
	mu   sync.Mutex
	next chan struct{} // nil until there is a waiter
}

// Wait returns a channel that the next call to Notify closes. To avoid missing a change, call it
// before reading the state, or while holding the lock that guards the state.
func (b *Broadcast) Wait() <-chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.next == nil {
		b.next = make(chan struct{})
	}
	return b.next
}

// Notify wakes all current waiters.
func (b *Broadcast) Notify() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.next != nil {
		close(b.next)
		b.next = nil
	}
}

// Signal wakes the single receiver of c, which must have a buffer of one. It never blocks: signals
// that have not been received yet are merged.
func Signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// IsClosed reports whether c, to which nothing is ever sent, has been closed.
func IsClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
