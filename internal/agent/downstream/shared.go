package downstream

import "sync"

// Shared holds a value for each key that has users. The zero value is empty. It is safe for concurrent use.
type Shared[K comparable, V any] struct {
	mu      sync.Mutex
	entries map[K]sharedEntry[V]
}

type sharedEntry[V any] struct {
	value *V
	users int
}

// Acquire returns the key's value, which starts as the zero value and is kept until each caller has called
// Release. If limit is positive and the key already has that many users, it returns nil instead.
func (s *Shared[K, V]) Acquire(key K, limit int) *V {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.entries == nil {
		s.entries = map[K]sharedEntry[V]{}
	}
	e, ok := s.entries[key]
	if !ok {
		e.value = new(V)
	} else if limit > 0 && e.users >= limit {
		return nil
	}
	s.entries[key] = sharedEntry[V]{e.value, e.users + 1}
	return e.value
}

// Release undoes a successful call to Acquire.
func (s *Shared[K, V]) Release(key K) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if e := s.entries[key]; e.users > 1 {
		s.entries[key] = sharedEntry[V]{e.value, e.users - 1}
	} else {
		delete(s.entries, key)
	}
}
