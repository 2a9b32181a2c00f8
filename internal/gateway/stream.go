package gateway

import (
	"io"
	"sync"
	"time"
)

// This file streams a request body from a client to successive attempts at sending the request.

// uploadBufferSize is how many bytes of a body are kept, so that it can be sent again.
const uploadBufferSize = 64 << 10

var buffers = sync.Pool{New: func() any { return new([uploadBufferSize]byte) }}

// uploadStream reads a body on its own goroutine, so that an attempt can end while the client is idle and
// the next one loses no data. It is safe for concurrent use.
type uploadStream struct {
	src      io.Reader
	observer *requestBody // called from the stream's goroutine
	timer    uploadTimer
	running  sync.WaitGroup

	mu               sync.Mutex
	changed          sync.Cond
	buf              *[uploadBufferSize]byte
	filled           int     // bytes in buf
	wrapped          bool    // buf no longer holds the start of the body
	err              error   // from src
	current          *reader // nil between attempts
	started, stopped bool
}

// newUploadStream returns a stream of src, in which the client may pause for timeout. Reading begins with
// Start or the first Read. The caller must call Stop.
func newUploadStream(src io.Reader, timeout time.Duration, o *requestBody) *uploadStream {
	s := &uploadStream{src: src, observer: o, timer: uploadTimer{timeout: timeout}}
	s.buf, s.changed.L = buffers.Get().(*[uploadBufferSize]byte), &s.mu
	return s
}

// Start begins to read ahead.
func (s *uploadStream) Start() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.startLocked()
}

func (s *uploadStream) startLocked() {
	if !s.started {
		s.started = true
		s.running.Go(s.run)
	}
}

func (s *uploadStream) run() {
	s.observer.Starting()
	for space := s.buf[:]; space != nil; {
		start := time.Now()
		s.observer.Reading(start.Add(s.timer.nextReadTimeout()))
		n, err := s.src.Read(space)
		s.timer.record(n, time.Since(start))
		s.observer.Received(err)
		space = s.publish(n, err)
	}
}

// publish passes the result of a read to readers, and waits for space for the next one. It returns
// nil if reading is over.
func (s *uploadStream) publish(n int, err error) []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.filled, s.err = s.filled+n, err
	s.changed.Broadcast()
	for err == nil && !s.stopped {
		if r := s.current; r != nil && r.offset == uploadBufferSize {
			s.filled, r.offset, s.wrapped = 0, 0, true
		}
		if s.filled < uploadBufferSize {
			return s.buf[s.filled:]
		}
		s.changed.Wait()
	}
	return nil
}

// Complete reports whether the whole body has been received.
func (s *uploadStream) Complete() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err == io.EOF
}

// Rewind closes the current reader, and reports whether the body can be read again from its start.
func (s *uploadStream) Rewind() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.current = nil
	s.changed.Broadcast()
	return !s.wrapped
}

// Open returns a reader of the whole body, whose Close interrupts its Read. It may be called again
// only after Rewind has returned true. If atEOF is not nil, Read calls it before returning io.EOF.
func (s *uploadStream) Open(atEOF func()) io.ReadCloser {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.current = &reader{s: s, atEOF: atEOF}
	return s.current
}

// Stop closes the current reader and waits for the goroutine to exit. Unless the stream is complete,
// the caller must first make reads from the source fail.
func (s *uploadStream) Stop() {
	s.mu.Lock()
	s.current, s.stopped = nil, true
	s.changed.Broadcast()
	s.mu.Unlock()
	s.running.Wait()
	buffers.Put(s.buf)
}

type reader struct {
	s      *uploadStream
	offset int // in s.buf
	atEOF  func()
}

func (r *reader) Read(p []byte) (int, error) {
	s := r.s
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.current == r && r.offset == s.filled && s.err == nil {
		s.startLocked()
		s.changed.Wait()
	}
	if s.current != r {
		return 0, io.ErrClosedPipe
	}
	n := copy(p, s.buf[r.offset:s.filled])
	if r.offset += n; r.offset < s.filled {
		return n, nil
	}
	s.changed.Broadcast()
	if s.err == io.EOF && r.atEOF != nil {
		r.atEOF()
	}
	return n, s.err
}

func (r *reader) Close() error {
	r.s.mu.Lock()
	defer r.s.mu.Unlock()
	if r.s.current == r {
		r.s.current = nil
		r.s.changed.Broadcast()
	}
	return nil
}

// minUploadRate is the lowest average rate of an upload, in bytes per second.
const minUploadRate = 500

// uploadTimer computes read timeouts for a request body. It limits each pause to timeout and, after a
// grace period of the same length, enforces MinRate. Only time spent waiting for the client
// counts.
type uploadTimer struct {
	timeout  time.Duration
	received int64 // bytes
	waited   time.Duration
}

func (t *uploadTimer) nextReadTimeout() time.Duration {
	return min(t.timeout, t.timeout+timeAtMinUploadRate(t.received)-t.waited)
}

// record accounts for a read that returned n bytes after waiting for d.
func (t *uploadTimer) record(n int, d time.Duration) {
	t.received += int64(n)
	t.waited += d
}

// timeAtMinUploadRate returns the time that n bytes take at MinRate, up to an hour.
func timeAtMinUploadRate(n int64) time.Duration {
	const maxBytes = int64(time.Hour / time.Second * minUploadRate)
	return time.Duration(min(n, maxBytes)) * (time.Second / minUploadRate)
}
