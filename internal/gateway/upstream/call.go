package upstream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"sync/atomic"
	"time"

	"golang.org/x/net/http2"

	"github.com/fairlead-platform/fairlead/internal/gateway/http1"
)

// ErrMalformed is wrapped by the errors for responses that violate HTTP.
var ErrMalformed = errors.New("malformed response")

// Delivery is how far a request got.
type Delivery int

const (
	// Unreachable means that no connection could be made.
	Unreachable Delivery = iota
	// Declined means that the instance did not process the request: it closed the connection before
	// anything was written, or sent GOAWAY or REFUSED_STREAM.
	Declined
	// Delivered means that the instance may have processed the request.
	Delivered
)

// errHeaderTooLarge is the error for a response that exceeds maxResponseHeader.
var errHeaderTooLarge = fmt.Errorf("%w: its header exceeds the limit of %d KiB", ErrMalformed, maxResponseHeader>>10)

// InterimReceiver receives 1xx responses, possibly on another goroutine. It must not block. An error fails the call.
type InterimReceiver interface {
	Forward(status int, header textproto.MIMEHeader) error
}

// Call is one request to an instance. Set the exported fields, call Do once, and then call Close.
type Call struct {
	// HTTP2 selects HTTP/2 instead of HTTP/1.1.
	HTTP2 bool
	// ConnectTimeout limits the wait for a new connection. The default is 5s.
	ConnectTimeout time.Duration
	// HideCancel keeps the instance from seeing that the context was canceled before its response, until Close.
	HideCancel bool
	// Interim may be nil.
	Interim InterimReceiver
	// Spelling chooses how the request's field names are written in HTTP/1.1.
	Spelling http1.Spelling

	conn       *conn // nil before Do and after Close
	start      time.Time
	sentAfter  atomic.Int64 // nanoseconds from start until the request was written; zero before
	delivery   Delivery
	responding bool
	http1      http1Call
	http2      *http2Call
}

// http2Call is the state of a call over HTTP/2.
type http2Call struct {
	trace       httptrace.ClientTrace
	wroteHeader atomic.Bool
	body        http2Body
	stopAbort   func() bool // if set, cancels the closing of the response when the context is done

	// These are set only with HideCancel.
	cancel    context.CancelFunc // resets the stream
	answered  chan struct{}      // closed when the round trip has returned
	abandoned bool               // Do has returned before that
}

// Do sends req and waits for the final response header. Closing req.Body must interrupt its Read.
// Canceling ctx aborts the call, including reads of the response body. Over HTTP/2, req's header and URL may
// be read even after Close.
func (c *Call) Do(ctx context.Context, p *Pool, req *http.Request) (resp *http.Response, err error) {
	timeout := cmp.Or(c.ConnectTimeout, connectTimeout)
	if c.HTTP2 {
		c.conn, err = p.acquireHTTP2(ctx, timeout)
	} else {
		c.conn, err = p.acquireHTTP1(ctx, timeout)
	}
	if err != nil {
		return nil, err
	}
	c.start, c.delivery = time.Now(), Delivered
	if p.origin != nil {
		req = req.WithContext(ctx)
		req.URL, req.Host = p.origin.resolve(*req.URL), ""
	}
	if c.HTTP2 {
		return c.doHTTP2(ctx, req)
	}
	return c.doHTTP1(ctx, req)
}

func (c *Call) markSent() { c.sentAfter.Store(int64(max(1, time.Since(c.start)))) }

func (c *Call) doHTTP2(ctx context.Context, req *http.Request) (*http.Response, error) {
	h := new(http2Call)
	c.http2 = h
	if c.Interim != nil {
		h.trace.Got1xxResponse = c.Interim.Forward
	}
	h.trace.WroteHeaders = func() { h.wroteHeader.Store(true) }
	h.trace.WroteRequest = func(info httptrace.WroteRequestInfo) {
		if info.Err == nil {
			c.markSent()
		}
	}
	resp, err := c.roundTripHTTP2(ctx, req)
	if err != nil {
		if ctx.Err() == nil && (!h.wroteHeader.Load() || streamDeclined(err)) {
			c.delivery = Declined
		}
		return nil, err
	}
	c.conn.pool.reads.Add(1)
	h.body = http2Body{resp.Body, c.conn.pool}
	resp.Body = &h.body
	if !http1.HasBody(req.Method, resp.StatusCode) { // net/http would miss the body that a Content-Length describes
		resp.Body, resp.ContentLength = http.NoBody, 0
	}
	if _, sent := c.SentAt(); !sent { // net/http ignores the context while it sends the body
		h.stopAbort = context.AfterFunc(ctx, func() { h.body.Close() })
	}
	if http1.HeaderSize(resp.Header) > maxResponseHeader {
		return nil, errHeaderTooLarge
	}
	return resp, nil
}

// roundTripHTTP2 returns when the response begins or ctx is done. With HideCancel, the stream outlasts the latter.
func (c *Call) roundTripHTTP2(ctx context.Context, req *http.Request) (*http.Response, error) {
	h, client := c.http2, c.conn.client
	traced := httptrace.WithClientTrace(ctx, &h.trace)
	if !c.HideCancel {
		return client.RoundTrip(req.WithContext(traced))
	}
	traced, h.cancel = context.WithCancel(context.WithoutCancel(traced))
	req = req.WithContext(traced)
	h.answered = make(chan struct{})
	var resp *http.Response
	var err error
	go func() {
		defer close(h.answered)
		resp, err = client.RoundTrip(req)
	}()
	select {
	case <-h.answered:
		context.AfterFunc(ctx, h.cancel)
		return resp, err
	case <-ctx.Done():
		h.abandoned = true
		return nil, ctx.Err()
	}
}

// Working reports whether the instance may still be at work on a request whose context was canceled. The call must not be in use.
func (c *Call) Working() bool {
	if c.conn == nil {
		return false
	}
	abandoned := c.HTTP2 && c.http2.abandoned || !c.HTTP2 && c.workingHTTP1()
	_, sent := c.SentAt()
	return abandoned && sent
}

// AwaitInstance waits until an instance that is [Call.Working] sends more or ends the request, or until ctx is done.
func (c *Call) AwaitInstance(ctx context.Context) {
	if !c.HTTP2 {
		c.awaitHTTP1(ctx)
		return
	}
	select {
	case <-c.http2.answered:
	case <-ctx.Done():
	}
}

// http2Body counts the reads of a response for [Pool.Reads]. Reads of an HTTP/2 socket do not count,
// because a server whose handlers hang still sends pings and other control frames.
type http2Body struct {
	io.ReadCloser
	pool *Pool
}

func (b http2Body) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if n > 0 {
		b.pool.reads.Add(1)
	}
	return n, err
}

// streamDeclined reports whether an HTTP/2 server guarantees that it did not process a request.
func streamDeclined(err error) bool {
	if reset, ok := errors.AsType[http2.StreamError](err); ok {
		return reset.Code == http2.ErrCodeRefusedStream
	}
	// net/http exports no value or type for a stream above the last ID of a GOAWAY frame. If this
	// text changes, such requests are no longer retried, which is safe and fails a test.
	return err.Error() == "http2: Transport received Server's graceful shutdown GOAWAY"
}

// IsPingTimeout reports whether err means that a connection from [NewGatewayPool] went silent.
func IsPingTimeout(err error) bool {
	return err != nil && err.Error() == "http2: client connection lost" // net/http exports no value
}

// Delivery reports how far the request got.
func (c *Call) Delivery() Delivery { return c.delivery }

// Responding reports whether part of an HTTP/1.1 response had arrived when Do failed.
func (c *Call) Responding() bool { return c.responding }

// SentAt reports when and whether the whole request was written. It may be called during Do.
func (c *Call) SentAt() (at time.Time, sent bool) {
	if d := time.Duration(c.sentAfter.Load()); d > 0 {
		return c.start.Add(d), true
	}
	return time.Time{}, false
}

// Close releases the connection. If the call is incomplete, it closes the HTTP/1.1 connection or
// resets the HTTP/2 stream. Further calls do nothing.
func (c *Call) Close() {
	switch {
	case c.conn == nil:
		return
	case c.HTTP2:
		c.http2.end()
		c.conn.pool.release(c.conn)
	case c.endHTTP1():
		c.conn.pool.release(c.conn)
	default:
		c.conn.Close()
	}
	c.conn = nil
}

func (h *http2Call) end() {
	aborted := h.stopAbort != nil && !h.stopAbort()
	if !aborted && h.body.ReadCloser != nil {
		h.body.Close()
	}
	if h.cancel != nil {
		h.cancel()
	}
}
