package viewstream

import "iter"

// subscriptionList is an intrusive list of a service's subscriptions in arrival order. Streams that
// share a connection tend to be adjacent, so their writes coalesce.
type subscriptionList struct {
	first, last *subscription
	count       int
}

func (l *subscriptionList) add(h *subscription) {
	if h.listed {
		return
	}
	if h.listed, h.prev = true, l.last; l.last == nil {
		l.first = h
	} else {
		l.last.next = h
	}
	l.last = h
	l.count++
}

func (l *subscriptionList) remove(h *subscription) {
	if !h.listed {
		return
	}
	if h.prev == nil {
		l.first = h.next
	} else {
		h.prev.next = h.next
	}
	if h.next == nil {
		l.last = h.prev
	} else {
		h.next.prev = h.prev
	}
	h.prev, h.next, h.listed = nil, nil, false
	l.count--
}

// all iterates over the list. The current element may be removed during iteration.
func (l *subscriptionList) all() iter.Seq[*subscription] {
	return func(yield func(*subscription) bool) {
		for h := l.first; h != nil; {
			next := h.next
			if !yield(h) {
				return
			}
			h = next
		}
	}
}
