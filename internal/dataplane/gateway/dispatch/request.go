package dispatch

import "time"

// Request is a queue entry. The caller allocates it and sets the exported fields. It may be reused
// once it has left the queue.
type Request struct {
	// Arrived and Deadline are times since the gateway started. The queue is ordered by Arrived.
	Arrived, Deadline time.Duration
	// Tag is the traffic tag in the host name (TAG---HOST), or empty if routed by percentage.
	Tag string
	// Avoid is the instance that failed the previous attempt. It is used only if no other is free.
	Avoid *Instance
	// UserData is for the caller's use. The queue ignores it.
	UserData any

	waiting    bool
	prev, next *Request
}

// fifo is a doubly linked list in order of arrival.
type fifo struct {
	head, tail *Request
	n          int
}

// insert adds r in arrival order. The usual case, the newest request, takes constant time.
func (f *fifo) insert(r *Request) {
	after := f.tail
	for after != nil && after.Arrived > r.Arrived {
		after = after.prev
	}
	r.waiting, r.prev = true, after
	if after == nil {
		r.next, f.head = f.head, r
	} else {
		r.next, after.next = after.next, r
	}
	if r.next == nil {
		f.tail = r
	} else {
		r.next.prev = r
	}
	f.n++
}

func (f *fifo) remove(r *Request) {
	if r.prev == nil {
		f.head = r.next
	} else {
		r.prev.next = r.next
	}
	if r.next == nil {
		f.tail = r.prev
	} else {
		r.next.prev = r.prev
	}
	r.waiting, r.prev, r.next = false, nil, nil
	f.n--
}
