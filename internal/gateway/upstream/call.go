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

// Call is one request to an instance. Set the exported fields, call Do once, and then call Close.
type Call struct {
	// HTTP2 selects HTTP/2 instead of HTTP/1.1.
	HTTP2 bool
	// VerifyIdle spends a system call to check that an idle HTTP/1.1 connection is still open.
	// Otherwise a very recent close can go unnoticed and fail the request.
	VerifyIdle bool
	// Simple means that the request is not an upgrade, and that its body is in memory and at most [MaxSimpleBody].
	Simple bool
	// ConnectTimeout limits the wait for a new connection. The default is 5s.
	ConnectTimeout time.Duration
	// OnInterim receives 1xx responses, possibly on another goroutine. It must not block.
	OnInterim func(status int, header textproto.MIMEHeader) error

	conn        *conn
	trace       httptrace.ClientTrace
	start       time.Time
	sentAfter   atomic.Int64 // nanoseconds from start until the request was written; zero before
	wroteHeader atomic.Bool  // HTTP/2 only
	delivery    Delivery
	responding  bool
	response    io.Closer
	stopAbort   func() bool // if set, cancels the closing of response when the context is done
}

// Do sends req and waits for the final response header. Closing req.Body must interrupt its Read.
// Canceling ctx aborts the call, including reads of the response body.
func (c *Call) Do(ctx context.Context, p *Pool, req *http.Request) (resp *http.Response, err error) {
	timeout := cmp.Or(c.ConnectTimeout, connectTimeout)
	if c.HTTP2 {
		c.conn, err = p.acquireHTTP2(ctx, timeout)
	} else {
		c.conn, err = p.acquireHTTP1(ctx, timeout, c.VerifyIdle)
	}
	if err != nil {
		return nil, err
	}
	if c.conn.direct != nil && !c.Simple {
		c.conn.direct = nil
		if err := c.conn.handshake(ctx); err != nil {
			return nil, err
		}
	}
	c.start, c.delivery = time.Now(), Delivered
	if p.origin != nil {
		req = req.WithContext(ctx)
		req.URL, req.Host = p.origin.resolve(*req.URL), ""
	}
	if c.conn.direct != nil {
		return c.doHTTP1(ctx, req)
	}
	c.trace.Got1xxResponse = c.OnInterim
	c.trace.WroteRequest = func(info httptrace.WroteRequestInfo) {
		if info.Err == nil {
			c.sentAfter.Store(int64(max(1, time.Since(c.start))))
		}
	}
	traced := req.WithContext(httptrace.WithClientTrace(ctx, &c.trace))
	if c.HTTP2 {
		return c.doHTTP2(traced)
	}
	return c.doHTTP1(ctx, traced)
}

func (c *Call) doHTTP1(ctx context.Context, req *http.Request) (resp *http.Response, err error) {
	conn := c.conn
	sent, received := conn.sent.Load(), conn.received.Load()
	if req.Body != nil && conn.direct == nil {
		conn.body.Store(&req.Body)
		defer conn.body.Store(nil)
	}
	if conn.direct != nil {
		resp, err = c.doDirect(ctx, req)
	} else {
		resp, err = conn.client.RoundTrip(req)
	}
	if err == nil {
		c.response = resp.Body
		conn.upgraded.Store(resp.StatusCode == http.StatusSwitchingProtocols)
		return resp, nil
	}
	// net/http has stopped writing, so the count is final.
	c.responding = conn.received.Load() > received
	if rejection := conn.rejection.Load(); rejection != nil {
		c.delivery, err = Unreachable, rejection
	} else if conn.sent.Load() == sent {
		c.delivery = Declined
	} else if c.responding && !conn.readFailed.Load() && !errors.Is(err, ErrMalformed) {
		err = fmt.Errorf("%w: %.200v", ErrMalformed, err)
	}
	conn.Close()
	return nil, err
}

func (c *Call) doHTTP2(req *http.Request) (*http.Response, error) {
	c.trace.WroteHeaders = func() { c.wroteHeader.Store(true) }
	resp, err := c.conn.client.RoundTrip(req)
	if err != nil {
		if req.Context().Err() == nil && (!c.wroteHeader.Load() || streamDeclined(err)) {
			c.delivery = Declined
		}
		return nil, err
	}
	c.conn.pool.reads.Add(1)
	c.response, resp.Body = resp.Body, http2Body{resp.Body, c.conn.pool}
	if _, sent := c.SentAt(); !sent { // net/http ignores the context while it sends the body
		c.stopAbort = context.AfterFunc(req.Context(), func() { c.response.Close() })
	}
	return resp, nil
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
// resets the HTTP/2 stream.
func (c *Call) Close() {
	if aborted := c.stopAbort != nil && !c.stopAbort(); aborted && c.conn.direct != nil {
		c.conn.direct.reusable = false
	} else if !aborted && c.response != nil {
		c.response.Close()
	}
	if c.conn != nil {
		c.conn.pool.release(c.conn)
	}
}
