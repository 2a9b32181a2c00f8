package httpresolver

import (
	"errors"
	"io"
	"sync"
	"sync/atomic"

	"github.com/fairlead-platform/fairlead/resolver"
)

// canReplay reports whether the request body can be sent again in a retry.
func (x *exchange) canReplay() bool {
	return x.body == nil || !x.body.read.Load() || x.req.GetBody != nil
}

// nextBody returns the request body for the next attempt.
func (x *exchange) nextBody() (io.ReadCloser, error) {
	switch {
	case x.body == nil:
		return x.req.Body, nil
	case !x.body.read.Load():
		return x.body.markSending(), nil
	case x.req.GetBody == nil:
		return nil, errors.New("the body was already read and Request.GetBody is nil")
	}
	return x.req.GetBody()
}

// requestBody defers closing the caller's body while a retry may still need it.
type requestBody struct {
	io.ReadCloser
	read atomic.Bool // Read has been called

	mu       sync.Mutex
	sending  bool // a transport is using the body and will close it
	released bool // there will be no more attempts
}

func (b *requestBody) Read(p []byte) (int, error) {
	b.read.Store(true)
	return b.ReadCloser.Read(p)
}

// markSending records that a transport is using the body, and returns b.
func (b *requestBody) markSending() *requestBody {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.sending = true
	return b
}

func (b *requestBody) Close() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.sending = false; b.released {
		return b.ReadCloser.Close()
	}
	return nil
}

// release closes the body after the last attempt, once no transport is still sending it.
func (b *requestBody) release() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.released = true; !b.sending {
		_ = b.ReadCloser.Close() // the error does not affect the response
	}
}

// responseBody reports the attempt's outcome on EOF, a read error or Close.
type responseBody struct {
	io.ReadCloser
	attempt *attempt
	once    sync.Once
	bytes   atomic.Uint64
}

func (b *responseBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.bytes.Add(uint64(n))
	switch {
	case err == nil:
	case errors.Is(err, io.EOF):
		b.finish(b.attempt.outcome)
	case cancelled(b.attempt.exchange.req.Context(), err):
		b.finish(resolver.Unknown)
	default:
		b.finish(resolver.Failed)
	}
	return n, err
}

// Close closes the body. Closing before EOF is not an endpoint failure.
func (b *responseBody) Close() error {
	err := b.ReadCloser.Close()
	b.finish(b.attempt.outcome)
	return err
}

// finish cancels the attempt's context and reports its outcome. Later calls do nothing.
func (b *responseBody) finish(o resolver.Outcome) {
	b.once.Do(func() {
		b.attempt.cancel()
		b.attempt.exchange.release()
		b.attempt.reportOutcome(o, b.bytes.Load()+uint64(max(0, b.attempt.exchange.req.ContentLength)))
	})
}
