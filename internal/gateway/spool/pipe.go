package spool

import (
	"cmp"
	"io"
	"slices"
	"sync"
)

// Pipe carries a body from one writer to its readers, and holds what they have yet to read. It is safe for concurrent use.
type Pipe struct {
	mu      sync.Mutex
	changed sync.Cond
	queue   queue
	limit   int64
	// replays is set while the start of the body is kept for another reader.
	replays bool
	readers []*reader
	err     error // with which the writer ended
	closed  bool
	settled chan struct{} // nil until it is asked for
	stalled bool          // the writer has had to wait
}

// NewPipe returns a pipe that holds up to limit bytes, for one reader. The caller must close it.
func (s *Store) NewPipe(limit int64) *Pipe {
	p := &Pipe{queue: queue{store: s}, limit: max(limit, Unbudgeted)}
	p.changed.L = &p.mu
	return p
}

// NewReplayPipe is like NewPipe, but keeps what has been read for as long as the whole body fits.
func (s *Store) NewReplayPipe(limit int64) *Pipe {
	p := s.NewPipe(limit)
	p.replays = true
	return p
}

// Append adds the result of a read, and waits for readers if there is no room. An error ends the body: readers get it with
// the last data. It is [io.EOF] if the body is complete. Append fails only after Close.
func (p *Pipe) Append(data []byte, end error) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	for len(data) > 0 && !p.closed {
		q := &p.queue
		room := max(0, p.limit-(q.end-q.start))
		n := q.append(data[:min(int64(len(data)), room)])
		data = data[n:]
		if n > 0 {
			p.changed.Broadcast()
		} else if !p.discardReadLocked() {
			p.stalled = true
			p.settleLocked()
			p.changed.Wait()
		}
	}
	if p.closed {
		return io.ErrClosedPipe
	}
	if end != nil {
		p.err = end
		p.settleLocked()
		p.changed.Broadcast()
	}
	return nil
}

// discardReadLocked frees what every reader has read, and reports whether there was any.
func (p *Pipe) discardReadLocked() bool {
	if len(p.readers) == 0 {
		return false
	}
	start := p.queue.start
	slowest := slices.MinFunc(p.readers, func(a, b *reader) int { return cmp.Compare(a.offset, b.offset) })
	p.queue.discardBefore(slowest.offset)
	if p.queue.start == start {
		return false
	}
	p.replays = false
	return true
}

// Settled returns a channel that is closed once the body has ended, or has filled the pipe.
func (p *Pipe) Settled() <-chan struct{} {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.settled == nil {
		p.settled = make(chan struct{})
		if p.err != nil || p.stalled {
			close(p.settled)
		}
	}
	return p.settled
}

func (p *Pipe) settleLocked() {
	if p.settled == nil {
		return
	}
	select {
	case <-p.settled:
	default:
		close(p.settled)
	}
}

// SetLimit changes how much the pipe holds.
func (p *Pipe) SetLimit(limit int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.limit = max(limit, Unbudgeted)
	p.changed.Broadcast()
}

// Written returns the size of the body so far, and whether that is all of it.
func (p *Pipe) Written() (n int64, complete bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.queue.end, p.err == io.EOF
}

// Open returns a reader from the start of the body, whose Close interrupts its Read. It is already closed if the pipe no
// longer has the start.
func (p *Pipe) Open() io.ReadCloser {
	p.mu.Lock()
	defer p.mu.Unlock()
	r := &reader{pipe: p, closed: p.closed || p.queue.start > 0}
	if !r.closed {
		p.readers = append(p.readers, r)
	}
	return r
}

// Rewind closes all readers and returns true, if the body can be read again from its start.
func (p *Pipe) Rewind() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.replays {
		p.closeReadersLocked()
	}
	return p.replays
}

func (p *Pipe) closeReadersLocked() {
	for _, r := range p.readers {
		r.closed = true
	}
	p.readers = nil
	p.changed.Broadcast()
}

// Close frees the pipe's space, and makes reads and writes fail.
func (p *Pipe) Close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	p.closeReadersLocked()
	p.queue.close()
}

type reader struct {
	pipe   *Pipe
	offset int64
	closed bool
}

func (r *reader) Read(data []byte) (int, error) {
	p := r.pipe
	p.mu.Lock()
	defer p.mu.Unlock()
	for !r.closed && r.offset == p.queue.end && p.err == nil {
		p.changed.Wait()
	}
	if r.closed {
		return 0, io.ErrClosedPipe
	}
	n, err := p.queue.readAt(data, r.offset)
	r.offset += int64(n)
	if !p.replays {
		p.discardReadLocked()
	}
	if p.stalled {
		p.changed.Broadcast()
	}
	if err == nil && r.offset == p.queue.end {
		err = p.err
	}
	return n, err
}

func (r *reader) Close() error {
	p := r.pipe
	p.mu.Lock()
	defer p.mu.Unlock()
	r.closed = true
	p.readers = slices.DeleteFunc(p.readers, func(other *reader) bool { return other == r })
	p.changed.Broadcast()
	return nil
}
