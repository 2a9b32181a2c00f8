package httpresolver

import (
	"errors"
	"io"
	"net/http"
	"sync"
	"sync/atomic"

	"github.com/fairlead-platform/fairlead/resolver"
)

// replayableBody supplies the request body for each attempt.
type replayableBody struct {
	req      *http.Request
	original *requestBody // nil if there is no body
}

func newReplayableBody(req *http.Request) *replayableBody {
	b := &replayableBody{req: req}
	if req.Body != nil && req.Body != http.NoBody {
		b.original = &requestBody{ReadCloser: req.Body}
	}
	return b
}

// canReplay reports whether the request body can be sent again in a retry.
func (b *replayableBody) canReplay() bool {
	return b.original == nil || !b.original.read.Load() || b.req.GetBody != nil
}

// next returns the body for the next attempt.
func (b *replayableBody) next() (io.ReadCloser, error) {
	switch {
	case b.original == nil:
		return b.req.Body, nil
	case !b.original.read.Load():
		return b.original.markSending(), nil
	case b.req.GetBody == nil:
		return nil, errors.New("the body was already read and Request.GetBody is nil")
	}
	return b.req.GetBody()
}

// release closes the original body after the last attempt, once no transport is still sending it.
func (b *replayableBody) release() {
	if b.original != nil {
		b.original.release()
	}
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
		b.attempt.reportOutcome(o, b.bytes.Load()+uint64(max(0, b.attempt.exchange.req.ContentLength)))
	})
}

// upgradedBody is the writable body of a 101 Switching Protocols response.
type upgradedBody struct {
	*responseBody
	w io.Writer
}

func (u *upgradedBody) Write(p []byte) (int, error) { return u.w.Write(p) }
