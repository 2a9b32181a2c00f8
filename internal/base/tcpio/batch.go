package tcpio

import (
	"net"
	"runtime"
	"sync"
	"time"
)

const (
	// maxBatch is the size in bytes up to which writes are gathered. It fits a TLS record.
	maxBatch = 16 << 10
	// closeTimeout limits the time for which a closed connection waits to send its last batch.
	closeTimeout = 5 * time.Second
)

var batches = sync.Pool{New: func() any { return new([maxBatch]byte) }}

// Batching is a connection that sends small writes in the background, once the goroutines that are ready to run have
// had their turn. It is for HTTP/2, where net/http flushes every few frames, and many streams can share a system call.
// A write's error is returned by the next one, and closes the connection.
type Batching struct {
	net.Conn
	sending sync.Mutex // held during a write to Conn, and taken before mu

	mu      sync.Mutex
	pending []byte // nil, or part of an array from batches
	flushes int    // goroutines that have yet to finish
	closed  bool
	err     error
}

// Batch returns a connection that gathers its writes to c.
func Batch(c net.Conn) *Batching { return &Batching{Conn: c} }

func (b *Batching) Write(p []byte) (int, error) {
	switch gathered, err := b.gather(p); {
	case err != nil:
		return 0, err
	case gathered:
		return len(p), nil
	}
	b.sending.Lock()
	defer b.sending.Unlock()
	if err := b.sendPending(); err != nil {
		return 0, err
	}
	return b.Conn.Write(p)
}

// gather adds p to the batch if it fits.
func (b *Batching) gather(p []byte) (gathered bool, _ error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case b.closed:
		return false, net.ErrClosed
	case b.err != nil:
		return false, b.err
	case len(b.pending)+len(p) >= maxBatch:
		return false, nil
	case b.pending == nil:
		b.pending = batches.Get().(*[maxBatch]byte)[:0]
		b.flushes++
		go b.flush()
	}
	b.pending = append(b.pending, p...)
	return true, nil
}

func (b *Batching) flush() {
	runtime.Gosched()
	b.sending.Lock()
	err := b.sendPending()
	b.sending.Unlock()

	b.mu.Lock()
	b.flushes--
	awaitedByClose := b.closed && b.flushes == 0
	b.mu.Unlock()
	if err != nil || awaitedByClose {
		b.Conn.Close()
	}
}

// sendPending writes the batch. The caller holds b.sending.
func (b *Batching) sendPending() error {
	b.mu.Lock()
	batch, err := b.pending, b.err
	b.pending = nil
	b.mu.Unlock()
	if batch == nil || err != nil {
		return err
	}
	defer batches.Put((*[maxBatch]byte)(batch[:maxBatch]))
	if _, err = b.Conn.Write(batch); err != nil {
		b.mu.Lock()
		b.err = err
		b.mu.Unlock()
	}
	return err
}

// Close closes the connection, in the background if a batch has yet to be sent.
func (b *Batching) Close() error {
	b.mu.Lock()
	b.closed = true
	flushing := b.flushes > 0
	b.mu.Unlock()
	if !flushing {
		return b.Conn.Close()
	}
	time.AfterFunc(closeTimeout, func() { b.Conn.Close() })
	return nil
}
