package gateway

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"
)

var errBodyTimeout = errors.New("request body timed out")

var (
	bodyBuffers = sync.Pool{New: func() any { b := make([]byte, 0, maxBufferedBody); return &b }}
	copyBuffers = sync.Pool{New: func() any { b := make([]byte, copyBufferSize); return &b }}
)

// requestBody forwards a request body to an instance. A small body is read completely before an
// instance is assigned. Other bodies are streamed by a goroutine, which keeps the first 64 KiB for
// retries.
type requestBody struct {
	src     io.ReadCloser // nil if the body is empty or fully buffered
	size    int64         // in bytes; -1 if chunked
	trailer http.Header   // populated when src reaches EOF
	// declaredTrailers is the value of the Trailer header to forward.
	declaredTrailers string
	// hopByHop contains the field names listed in the client's Connection header.
	hopByHop map[string]bool
	buf      *[]byte // backing storage for buffered

	mu       sync.Mutex
	cond     sync.Cond
	buffered []byte
	// replayable is set while buffered contains everything read so far.
	replayable       bool
	dst              *upstreamConn // connection to the instance; nil between attempts
	firstByteTimeout time.Duration
	eof              bool // src was read to its end
	sent             bool // the whole body was written to the current connection
	sentAt           time.Time
	stopped          bool // the streaming goroutine must exit
	readErr          error
	started          bool          // the streaming goroutine was launched
	reading          atomic.Bool   // src is set and eof is not; readable without mu
	done             chan struct{} // closed when the streaming goroutine exits
	// abort cancels the request when the body fails.
	abort func()
	// timer is used only by the streaming goroutine. awaitingClient is set while it reads src.
	timer          uploadTimer
	awaitingClient atomic.Bool

	// deadlineMu serializes changes to the read deadline. It is separate from mu, which is held during
	// slow writes that must not block the response.
	deadlineMu sync.Mutex
	responded  bool // the response has started, so no deadline applies
}

// prepareBody buffers the request body or sets up streaming. On failure, it sends an error response
// and returns false.
func (x *exchange) prepareBody(expectsContinue bool) bool {
	b := &x.body
	b.replayable, b.cond.L = true, &b.mu
	b.size = x.r.ContentLength
	if b.size == 0 {
		return true
	}
	b.initTrailers(x.r)
	b.buf = bodyBuffers.Get().(*[]byte)
	b.buffered = (*b.buf)[:0]
	if b.size > 0 && b.size <= maxBufferedBody && !expectsContinue {
		return x.bufferBody()
	}
	// The response may be written while the body is read.
	if err := http.NewResponseController(x.w).EnableFullDuplex(); err != nil {
		x.fail(http.StatusInternalServerError, "internal", "cannot enable full-duplex streaming: "+err.Error())
		return false
	}
	b.src, b.timer = x.r.Body, uploadTimer{timeout: x.g.cfg.BodyTimeout}
	b.reading.Store(true)
	x.watchBody()
	if !expectsContinue {
		b.start()
	}
	return true
}

// watchBody cancels the request if the client disconnects or the body fails.
func (x *exchange) watchBody() {
	ctx, cancel := context.WithCancel(x.r.Context())
	c := newCanceler() // not pooled, because it may fire after the request finishes
	context.AfterFunc(ctx, c.cancel)
	x.client.allowReadAhead.Store(true)
	x.canceler, x.body.abort = c, func() {
		c.cancel()
		cancel()
	}
	go pollDisconnect(ctx, x.body.abort, x.client)
}

// bufferBody reads a small request body. On failure, it sends an error response and returns false.
func (x *exchange) bufferBody() bool {
	b := &x.body
	b.buffered = b.buffered[:b.size]
	rc := http.NewResponseController(x.w)
	timeout := min(x.svc.firstByteTimeout(), x.g.cfg.BodyTimeout+timeAtMinRate(b.size))
	err := rc.SetReadDeadline(x.start.Add(timeout))
	if err == nil {
		_, err = io.ReadFull(x.r.Body, b.buffered)
	}
	if err == nil {
		err = rc.SetReadDeadline(time.Time{})
	}
	switch {
	case err == nil:
		return true
	case errors.Is(err, os.ErrDeadlineExceeded):
		x.fail(http.StatusRequestTimeout, "slow-body", "request body was not received within "+timeout.String())
	default:
		x.fail(http.StatusBadRequest, "bad-request", "cannot read request body")
	}
	return false
}

// start launches the goroutine that streams the request body, if one is needed.
func (b *requestBody) start() {
	if b.src == nil || b.started {
		return
	}
	b.started = true
	b.done = make(chan struct{})
	go b.run()
}

// run forwards the body until EOF or an error.
func (b *requestBody) run() {
	defer close(b.done)
	buf := copyBuffers.Get().(*[]byte)
	defer copyBuffers.Put(buf)
	timer := time.AfterFunc(b.timer.nextReadTimeout(), b.onTimeout)
	defer timer.Stop()
	for {
		start := time.Now()
		b.awaitingClient.Store(true)
		n, err := b.src.Read(*buf)
		b.awaitingClient.Store(false)
		timer.Stop()
		b.timer.record(n, time.Since(start))
		if !b.forward((*buf)[:n], err) {
			return
		}
		timer.Reset(b.timer.nextReadTimeout())
	}
}

// onTimeout cancels a request whose body is too slow, unless the response has started: bidirectional
// streams may pause.
func (b *requestBody) onTimeout() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.deadlineMu.Lock()
	defer b.deadlineMu.Unlock()
	if b.awaitingClient.Load() && !b.responded && !b.stopped && b.readErr == nil {
		b.readErr = errBodyTimeout
		b.abort()
	}
}

// forward buffers and sends the result of one read, and reports whether to continue reading.
func (b *requestBody) forward(p []byte, err error) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if err != nil && err != io.EOF { // the request cannot be completed
		if !b.stopped && b.readErr == nil {
			b.readErr = err
			b.abort()
		}
		return false
	}
	if len(p) > 0 && b.replayable && len(b.buffered)+len(p) > maxBufferedBody {
		for b.dst == nil && !b.stopped { // no connection yet: apply backpressure to the client
			b.cond.Wait()
		}
		b.replayable = false
	}
	if b.stopped {
		return false
	}
	if b.replayable {
		b.buffered = append(b.buffered, p...)
	}
	if err == io.EOF {
		b.eof = true
		b.reading.Store(false)
	}
	b.writeLocked(p)
	return !b.eof
}

// writeLocked sends p to the instance. It ignores write errors, because an instance may respond
// without reading the whole body.
func (b *requestBody) writeLocked(p []byte) {
	c := b.dst
	if c == nil {
		return
	}
	if b.size < 0 && len(p) > 0 {
		var num [20]byte
		c.bw.Write(append(strconv.AppendInt(num[:0], int64(len(p)), 16), '\r', '\n'))
	}
	c.bw.Write(p)
	if b.size < 0 && len(p) > 0 {
		c.bw.WriteString("\r\n")
	}
	if b.eof && b.size < 0 {
		b.writeTrailers(c)
	}
	if c.bw.Flush() != nil { // also reports errors from the writes above
		b.dst = nil
		return
	}
	if b.sent = b.eof; b.sent {
		b.sentAt = time.Now()
	}
	b.extendDeadline(c)
}

// extendDeadline restarts the timeout for the first response byte, so upload time does not count.
func (b *requestBody) extendDeadline(c *upstreamConn) {
	b.deadlineMu.Lock()
	defer b.deadlineMu.Unlock()
	if !b.responded && b.firstByteTimeout > 0 && c.tcp.SetReadDeadline(time.Now().Add(b.firstByteTimeout)) != nil {
		b.dst = nil
	}
}

// writeTrailers writes the last chunk and the trailers.
func (b *requestBody) writeTrailers(c *upstreamConn) {
	c.bw.WriteString("0\r\n")
	for _, k := range b.trailerNames() {
		for _, v := range b.trailer[k] {
			writeField(c.bw, k, v)
		}
	}
	c.bw.WriteString("\r\n")
}

// attach makes c the body's destination and sends the part buffered so far. The request header must
// be written first. deadline is when the response must start, not counting upload time.
func (b *requestBody) attach(c *upstreamConn, deadline time.Time) error {
	if b.src == nil {
		c.bw.Write(b.buffered)
		err := c.bw.Flush()
		// The instance may have responded without reading the whole body.
		b.sentAt = time.Now()
		if b.sent = err == nil; c.written.Load() > 0 {
			return nil
		}
		return err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.deadlineMu.Lock()
	b.responded = false
	b.deadlineMu.Unlock()
	b.dst, b.firstByteTimeout, b.sent = c, time.Until(deadline), false
	b.writeLocked(b.buffered)
	b.cond.Broadcast()
	return nil
}

// detach stops writing the body to c and reports whether c can be reused. That requires wantReuse and
// a completely written request. Otherwise detach closes c.
func (b *requestBody) detach(c *upstreamConn, wantReuse bool) bool {
	if b.src == nil {
		if wantReuse = wantReuse && b.sent; !wantReuse {
			c.Close()
		}
		return wantReuse
	}
	if !wantReuse || !b.mu.TryLock() { // a write is in progress and may block forever
		wantReuse = false
		c.Close()
		b.mu.Lock()
	}
	defer b.mu.Unlock()
	b.dst = nil
	if wantReuse && !b.sent {
		c.Close()
	}
	return wantReuse && b.sent
}

// markResponded records that the response has started, and clears the deadline for its first byte.
func (b *requestBody) markResponded(c *upstreamConn) error {
	b.deadlineMu.Lock()
	defer b.deadlineMu.Unlock()
	b.responded = true
	return c.tcp.SetReadDeadline(time.Time{})
}

// sentTime reports when and whether the whole request was written.
func (b *requestBody) sentTime() (at time.Time, sent bool) {
	if b.src != nil {
		b.mu.Lock()
		defer b.mu.Unlock()
	}
	return b.sentAt, b.sent
}

// sinceSent returns the time since the whole request was written, or zero if it has not been. It
// must not wait for the lock: an upload may be blocked until the response is read.
func (b *requestBody) sinceSent() time.Duration {
	if !b.mu.TryLock() {
		return 0
	}
	defer b.mu.Unlock()
	if !b.sent {
		return 0
	}
	return time.Since(b.sentAt)
}

// canReplay reports whether the body can be sent again from the start.
func (b *requestBody) canReplay() bool {
	if b.src == nil {
		return true
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.replayable && b.readErr == nil
}

// readError returns the error from reading the body, or nil if the client just disconnected.
func (b *requestBody) readError() error {
	if b.src == nil {
		return nil
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	var netErr net.Error
	if errors.Is(b.readErr, io.ErrUnexpectedEOF) || errors.As(b.readErr, &netErr) {
		return nil
	}
	return b.readErr
}

func (b *requestBody) timedOut() bool {
	if b.src == nil {
		return false
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return errors.Is(b.readErr, errBodyTimeout)
}

// stop stops reading before the handler returns. If part of the body is unread, the client connection
// is marked for closing so that the rest is not parsed as a request.
func (b *requestBody) stop(x *exchange) {
	if b.src == nil {
		return
	}
	b.stopReader(x)
	b.abort()
	if b.reading.Load() {
		x.client.unreadBody.Store(true)
	}
}

// stopReader interrupts the goroutine that streams the body, and waits for it to exit.
func (b *requestBody) stopReader(x *exchange) {
	if !b.started {
		return
	}
	b.mu.Lock()
	b.stopped = true
	b.dst = nil
	b.cond.Broadcast()
	b.mu.Unlock()
	select {
	case <-b.done:
		return
	default:
	}
	if b.reading.Load() {
		if err := http.NewResponseController(x.w).SetReadDeadline(time.Unix(1, 0)); err != nil {
			x.g.log.Debug("cannot interrupt request body read", "error", err)
		}
	}
	<-b.done
}

func (b *requestBody) releaseBuffer() {
	if b.buf != nil {
		bodyBuffers.Put(b.buf)
	}
}
