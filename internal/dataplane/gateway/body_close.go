package gateway

import (
	"errors"
	"io"
	"net"
	"net/http"
	"time"
)

// malformed returns the error from reading the body, unless a client disconnect caused it.
func (b *body) malformed() error {
	if b.src == nil {
		return nil
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	var netErr net.Error
	if errors.Is(b.err, io.ErrUnexpectedEOF) || errors.As(b.err, &netErr) {
		return nil
	}
	return b.err
}

func (b *body) timedOut() bool {
	if b.src == nil {
		return false
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return errors.Is(b.err, errBodyTimeout)
}

// stop stops reading before the handler returns. If part of the body is unread, the client connection
// is marked for closing so that the rest is not parsed as a request.
func (b *body) stop(x *exchange) {
	if b.src == nil {
		return
	}
	b.stopReader(x)
	b.abort()
	if b.reading.Load() {
		x.client.unreadBody.Store(true)
	}
}

// stopReader interrupts run and waits for it to exit.
func (b *body) stopReader(x *exchange) {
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

func (b *body) release() {
	if b.buf != nil {
		bodyBuffers.Put(b.buf)
	}
}
