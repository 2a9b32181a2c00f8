package upstream

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/textproto"
	"os"
	"sync"
	"time"

	"golang.org/x/net/http/httpguts"

	"github.com/fairlead-platform/fairlead/internal/gateway/http1"
	"github.com/fairlead-platform/fairlead/internal/stream/balance"
)

// An HTTP/1.1 call writes its head and reads its response on the caller's goroutine. Only a body that could fill the
// socket is written from another.

// MaxInlineBody is the size in bytes of a request body that a socket accepts even if the instance reads nothing.
const MaxInlineBody = 16 << 10

// InlineBody is a request body of at most [MaxInlineBody] bytes, which is sent in one write with the head.
type InlineBody struct {
	bytes.Reader
	data []byte
}

// NewInlineBody returns a body that reads data.
func NewInlineBody(data []byte) *InlineBody {
	b := &InlineBody{data: data}
	b.Reset(data)
	return b
}

// Close does nothing.
func (*InlineBody) Close() error { return nil }

// continueTimeout is how long a body waits for 100 Continue, which an instance need not send.
const continueTimeout = time.Second

// longAgo is a deadline that interrupts I/O at once.
var longAgo = time.Unix(1, 0)

// http1Call is the state of a call over HTTP/1.1.
type http1Call struct {
	response  http1.Response
	responded bool        // the head of the final response has been read
	upload    *bodyWriter // nil unless the body is written in the background
	// stopInterrupt, if set, cancels the interruption of the socket when the context is done.
	stopInterrupt func() bool
	interrupted   bool
}

func (c *Call) doHTTP1(ctx context.Context, req *http.Request) (*http.Response, error) {
	conn := c.conn
	if limit := balance.SilenceLimit(req); limit != conn.silenceLimit {
		balance.SetSilenceLimit(conn.socket.TCPConn, limit)
		conn.silenceLimit = limit
	}
	sent, received := conn.sent.Load(), conn.received.Load()
	c.http1.stopInterrupt = afterFunc(ctx, conn.interrupt)
	writeErr := c.writeRequest(req)
	if errors.Is(writeErr, http1.ErrUnsendable) {
		c.delivery = Declined
		return nil, writeErr
	}
	// Even after an error, because the instance may have responded and closed without reading the whole request.
	err := c.readResponse(req.Method)
	if err == nil {
		return c.finalResponse(), nil
	}
	c.responding = conn.received.Load() > received
	switch rejection := conn.rejection.Load(); {
	case rejection != nil:
		c.delivery = Unreachable
		return nil, rejection
	case conn.sent.Load() == sent:
		c.delivery = Declined
	case errors.Is(err, http1.ErrTooLarge):
		return nil, errHeaderTooLarge
	case c.responding && !conn.readFailed.Load() && !errors.Is(err, ErrMalformed):
		return nil, fmt.Errorf("%w: %.200v", ErrMalformed, err)
	}
	return nil, cmp.Or(writeErr, err)
}

// afterFunc is [context.AfterFunc], unless ctx has a cheaper one.
func afterFunc(ctx context.Context, f func()) (stop func() bool) {
	if own, ok := ctx.(interface{ AfterFunc(func()) func() bool }); ok {
		return own.AfterFunc(f)
	}
	return context.AfterFunc(ctx, f)
}

// writeRequest writes the head, and writes or begins to write the body.
func (c *Call) writeRequest(req *http.Request) error {
	conn := c.conn
	head, err := http1.AppendRequest(conn.out[:0], req, c.Spelling)
	if err != nil {
		return err
	}
	inline, isInline := req.Body.(*InlineBody)
	if isInline {
		head = append(head, inline.data...)
	}
	if cap(head) <= 2*MaxInlineBody {
		conn.out = head
	}
	if _, err := conn.Write(head); err != nil {
		return err
	}
	if isInline || req.ContentLength == 0 {
		c.markSent()
		return nil
	}
	u := &bodyWriter{call: c, body: req.Body, length: req.ContentLength, trailer: req.Trailer, done: make(chan struct{})}
	if httpguts.HeaderValuesContainsToken(req.Header["Expect"], "100-continue") {
		u.answer = make(chan bool, 1)
	}
	c.http1.upload = u
	go u.run()
	return nil
}

// readResponse reads up to the end of the final response's head.
func (c *Call) readResponse(method string) error {
	resp := &c.http1.response
	for {
		if err := resp.Read(c.conn.in, method, maxResponseHeader); err != nil {
			return err
		}
		if resp.StatusCode >= http.StatusOK || resp.StatusCode == http.StatusSwitchingProtocols {
			// An instance that keeps the connection must expect the body, even though it has not asked for it.
			c.http1.upload.release(!resp.Close)
			return nil
		}
		if resp.StatusCode == http.StatusContinue {
			c.http1.upload.release(true)
		}
		if c.Interim == nil {
			continue
		}
		if err := c.Interim.Forward(resp.StatusCode, textproto.MIMEHeader(resp.Header)); err != nil {
			return err
		}
	}
}

func (c *Call) finalResponse() *http.Response {
	h := &c.http1
	h.responded = true
	if h.response.StatusCode == http.StatusSwitchingProtocols {
		c.endInterrupts() // the tunnel outlasts the request's context
		h.response.Close = true
		h.response.Body = tunnel{c.conn}
	}
	return &h.response.Response
}

// tunnel is the connection of a request that has switched protocols.
type tunnel struct{ *conn }

func (t tunnel) Read(p []byte) (int, error) { return t.in.Read(p) }

// endInterrupts detaches the socket from the request's context.
func (c *Call) endInterrupts() {
	h := &c.http1
	if h.stopInterrupt != nil && !h.stopInterrupt() {
		<-c.conn.interrupted
		h.interrupted = true
	}
	h.stopInterrupt = nil
}

// endHTTP1 stops all use of the connection, and reports whether it can carry another request.
func (c *Call) endHTTP1() (reusable bool) {
	h, conn := &c.http1, c.conn
	c.endInterrupts()
	h.upload.stop()
	_, sent := c.SentAt()
	if !sent || !h.responded || h.interrupted || h.response.Close || !h.response.Complete() || conn.in.Buffered() > 0 {
		return false
	}
	if conn.Conn == conn.socket {
		return true
	}
	// TLS may hold data that nobody asked for. With this deadline, it returns only that.
	_ = conn.socket.SetReadDeadline(longAgo)
	_, err := conn.Conn.Read(make([]byte, 1))
	return errors.Is(err, os.ErrDeadlineExceeded) && conn.socket.SetReadDeadline(time.Time{}) == nil
}

func (c *Call) workingHTTP1() bool {
	h := &c.http1
	c.endInterrupts()
	h.upload.stop()
	finished := h.responded && h.response.Complete()
	return h.interrupted && !finished
}

func (c *Call) awaitHTTP1(ctx context.Context) {
	conn := c.conn
	if conn.socket.SetDeadline(time.Time{}) != nil {
		return
	}
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	hidden := c.HideCancel && !c.http1.responded
	if hidden || conn.CloseWrite() == nil {
		_, _ = conn.Conn.Read(make([]byte, 1)) // any result ends the wait
	}
}

// Resume waits for the header of the response to an HTTP/1.1 call that is [Call.Working], until ctx is done. The body
// must not be read.
func (c *Call) Resume(ctx context.Context, method string) (*http.Response, error) {
	conn := c.conn
	if err := conn.socket.SetDeadline(time.Time{}); err != nil {
		return nil, err
	}
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	c.Interim = nil
	return &c.http1.response.Response, c.readResponse(method)
}

// ResponseSpelling returns the field names of the response as they were sent.
func (c *Call) ResponseSpelling() http1.Spelling { return c.http1.response.Spelling }

// BodyArrived reports whether the first read of a response's body will not wait. Chunks must seem to be complete.
func (c *Call) BodyArrived() bool {
	if c.HTTP2 {
		return false
	}
	arrived, _ := c.conn.in.Peek(c.conn.in.Buffered())
	if c.http1.response.ContentLength > 0 {
		return len(arrived) > 0
	}
	return bytes.HasSuffix(arrived, []byte("\r\n0\r\n\r\n"))
}

// bodyWriter writes the body of a request in the background. The methods that others call accept nil.
type bodyWriter struct {
	call    *Call
	body    io.ReadCloser
	length  int64       // negative for chunks
	trailer http.Header // final once the body has been read
	answer  chan bool   // nil unless the request expects 100 Continue; receives whether to send the body
	done    chan struct{}
}

// release ends any wait for 100 Continue.
func (u *bodyWriter) release(send bool) {
	if u == nil {
		return
	}
	select {
	case u.answer <- send:
	default:
	}
}

// stop ends the writing, if it has not finished, and waits for that.
func (u *bodyWriter) stop() {
	if u == nil {
		return
	}
	u.release(false)
	u.body.Close()
	socket := u.call.conn.socket
	_ = socket.SetWriteDeadline(longAgo) // it fails only if the socket is closed
	<-u.done
	_ = socket.SetWriteDeadline(time.Time{})
}

func (u *bodyWriter) run() {
	defer close(u.done)
	if !u.awaitAnswer() {
		return
	}
	if u.copy() {
		u.call.markSent()
	}
}

func (u *bodyWriter) awaitAnswer() (send bool) {
	if u.answer == nil {
		return true
	}
	timeout := continueTimeout
	if u.call.conn.pool.toGateway {
		timeout = gatewayTransport.ExpectContinueTimeout
	}
	select {
	case send := <-u.answer:
		return send
	case <-time.After(timeout):
		return true
	}
}

// chunkMargin is the room in an upload's buffer for the line before a chunk, and again for the end of the chunk.
const chunkMargin = 16

var uploadBuffers = sync.Pool{New: func() any { return new([128 << 10]byte) }}

// copy reports whether it wrote the whole body. If the body fails, its owner must end the call.
func (u *bodyWriter) copy() bool {
	buffer := uploadBuffers.Get().(*[128 << 10]byte)
	defer uploadBuffers.Put(buffer)
	space := buffer[chunkMargin : len(buffer)-chunkMargin]
	for left := u.length; left != 0; {
		if left > 0 {
			space = space[:min(int64(len(space)), left)]
		}
		n, err := u.body.Read(space)
		if err != nil && err != io.EOF {
			return false
		}
		out := space[:n]
		if u.length < 0 {
			out = frameChunk(buffer[:], n)
		} else {
			left -= int64(n)
		}
		if u.length < 0 && err == io.EOF {
			out = http1.AppendLastChunk(out, u.trailer)
			left = 0
		}
		if _, writeErr := u.call.conn.Write(out); writeErr != nil || err == io.EOF && left != 0 {
			return false
		}
	}
	return true
}

// frameChunk makes a chunk of the n bytes that follow the margin in buffer.
func frameChunk(buffer []byte, n int) []byte {
	if n == 0 {
		return buffer[:0]
	}
	size := http1.AppendChunkSize(make([]byte, 0, chunkMargin), n)
	start := chunkMargin - len(size)
	copy(buffer[start:], size)
	return append(buffer[start:chunkMargin+n], "\r\n"...)
}
