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

// canReplay reports whether next can supply the body again.
func (b *replayableBody) canReplay() bool {
	return b.original == nil || !b.original.read.Load() || b.req.GetBody != nil
}

// next returns the body for the next attempt.
func (b *replayableBody) next() (io.ReadCloser, error) {
	switch {
	case b.original == nil:
		return b.req.Body, nil
	case !b.original.read.Load():
		return b.original.send(), nil
	case b.req.GetBody == nil:
		return nil, errors.New("the body was already read and Request.GetBody is nil")
	}
	return b.req.GetBody()
}

// release closes the original body, as a RoundTripper must, or leaves that to the transport that is
// still sending it.
func (b *replayableBody) release() {
	if b.original != nil {
		b.original.release()
	}
}

// requestBody defers closing the caller's body while a retry may still need it.
type requestBody struct {
	io.ReadCloser
	read atomic.Bool

	mu       sync.Mutex
	sending  bool // a transport is using the body and will close it
	released bool // there will be no more attempts
}

func (u *requestBody) Read(p []byte) (int, error) {
	u.read.Store(true)
	return u.ReadCloser.Read(p)
}

func (u *requestBody) send() *requestBody {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.sending = true
	return u
}

func (u *requestBody) Close() error {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.sending = false; u.released {
		return u.ReadCloser.Close()
	}
	return nil
}

func (u *requestBody) release() {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.released = true; !u.sending {
		_ = u.ReadCloser.Close() // the error does not affect the response
	}
}

// responseBody reports the attempt's outcome on EOF, a read error or Close.
type responseBody struct {
	io.ReadCloser
	a     *attempt
	once  sync.Once
	bytes atomic.Uint64
}

func (w *responseBody) Read(p []byte) (int, error) {
	n, err := w.ReadCloser.Read(p)
	w.bytes.Add(uint64(n))
	switch {
	case err == nil:
	case errors.Is(err, io.EOF):
		w.finish(w.a.outcome)
	case cancelled(w.a.x.req.Context(), err):
		w.finish(resolver.Unknown)
	default:
		w.finish(resolver.Failed)
	}
	return n, err
}

// Close closes the body. Closing before EOF is not an endpoint failure.
func (w *responseBody) Close() error {
	err := w.ReadCloser.Close()
	w.finish(w.a.outcome)
	return err
}

func (w *responseBody) finish(o resolver.Outcome) {
	w.once.Do(func() {
		w.a.cancel()
		w.a.done(o, w.bytes.Load()+uint64(max(0, w.a.x.req.ContentLength)))
	})
}

// upgradedBody is the writable body of a 101 Switching Protocols response.
type upgradedBody struct {
	*responseBody
	w io.Writer
}

func (u *upgradedBody) Write(p []byte) (int, error) { return u.w.Write(p) }
