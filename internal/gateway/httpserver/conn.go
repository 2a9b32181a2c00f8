package httpserver

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway/http1"
)

const (
	// parkAfter is how long a connection waits for a request before it gives up its buffers and its stack.
	parkAfter = time.Second
	// firstRequestGrace is how long a shutdown waits for a new connection's request, which may be on its way.
	firstRequestGrace = 5 * time.Second
	// lingerTimeout limits the time for which a client's input is discarded before its connection is closed.
	lingerTimeout = 5 * time.Second
)

// A connection's state. A shutdown may close one that is fresh or idle.
const (
	fresh int32 = iota // it has sent no request
	busy               // with a request, or with HTTP/2
	idle
	closed
)

// conn is a client's connection. One goroutine at a time serves it.
type conn struct {
	net.Conn
	server   *Server
	state    atomic.Int32
	accepted time.Time

	ctx        context.Context
	remoteAddr string
	tls        *tls.ConnectionState // nil for plain text

	waitingSince time.Time // for the next request
	afterPost    bool      // the previous request was a POST
	// untimedHead is set while a head is being read that has not needed a deadline, because it arrived at once.
	untimedHead bool
	wakeUp      [1]byte // storage for unread
	unread      []byte  // what ended the parking
}

// workspace is what a connection needs only while it has requests.
type workspace struct {
	in       *bufio.Reader
	request  http1.Request
	response response
}

var workspaces = sync.Pool{New: func() any {
	return &workspace{in: bufio.NewReader(nil), response: response{header: http.Header{}}}
}}

func (c *conn) takeWorkspace() *workspace {
	w := workspaces.Get().(*workspace)
	w.in.Reset(c)
	w.request.Request = *(&http.Request{Header: http.Header{}, RemoteAddr: c.remoteAddr, TLS: c.tls}).WithContext(c.ctx)
	return w
}

func (w *workspace) release() {
	w.in.Reset(nil)
	w.request.Request = http.Request{}
	w.response.conn = nil
	workspaces.Put(w)
}

// start prepares a new connection, and serves it.
func (c *conn) start(ctx context.Context) {
	c.remoteAddr = c.RemoteAddr().String() // this waits for any PROXY header
	c.ctx = context.WithValue(ctx, http.LocalAddrContextKey, c.LocalAddr())
	if derive := c.server.cfg.ConnContext; derive != nil {
		c.ctx = derive(c.ctx, c.Conn)
	}
	if secure, ok := c.Conn.(*tls.Conn); ok && !c.handshake(secure) {
		c.abort()
		return
	}
	if c.tls != nil && c.tls.NegotiatedProtocol == "h2" {
		if c.becomeBusy() {
			c.server.http2.adopt(c, nil)
		}
		return
	}
	c.waitingSince = time.Now()
	c.serve()
}

func (c *conn) handshake(secure *tls.Conn) bool {
	_ = c.SetDeadline(deadlineAfter(time.Now(), c.server.cfg.HeaderTimeout)) // if this fails, so does the handshake
	err := secure.Handshake()
	if err == nil {
		c.tls = new(secure.ConnectionState())
		return c.SetDeadline(time.Time{}) == nil
	}
	if record, ok := errors.AsType[tls.RecordHeaderError](err); ok && record.Conn != nil && isUpper(record.RecordHeader[0]) {
		_, _ = io.WriteString(record.Conn, "HTTP/1.0 400 Bad Request\r\n\r\nThis port requires HTTPS.\n") // only a courtesy
	}
	c.server.cfg.Log.Debug("TLS handshake failed", "client", c.remoteAddr, "error", err)
	return false
}

func isUpper(b byte) bool { return 'A' <= b && b <= 'Z' }

func deadlineAfter(start time.Time, limit time.Duration) time.Time {
	if limit == 0 {
		return time.Time{}
	}
	return start.Add(limit)
}

// sequel is what becomes of a connection after one step of serving it.
type sequel int

const (
	proceed sequel = iota
	park
	closeNow
	closeAfterLinger // the client may still be sending
	abort            // the response is incomplete
	passToHTTP2
	hijacked
)

// serve serves requests until the connection is parked, closed or passed on.
func (c *conn) serve() {
	w := c.takeWorkspace()
	next := proceed
	for next == proceed {
		if next = c.awaitRequest(w.in); next == proceed {
			next = c.serveRequest(w)
		}
	}
	switch next {
	case hijacked: // the handler has w's reader
		return
	case park:
		go c.park()
	case closeNow:
		c.close()
	case closeAfterLinger:
		c.linger()
		c.close()
	case abort: // w is dropped, because a handler that panicked may have left goroutines that use it
		c.abort()
		return
	case passToHTTP2:
		unread, _ := w.in.Peek(w.in.Buffered())
		_ = c.SetReadDeadline(time.Time{}) // if this fails, so does the next read
		c.server.http2.adopt(c, bytes.Clone(unread))
	}
	w.release()
}

// waitDeadline returns the end of the wait for the next request.
func (c *conn) waitDeadline() time.Time {
	if c.state.Load() == fresh {
		return deadlineAfter(c.waitingSince, c.server.cfg.HeaderTimeout)
	}
	return deadlineAfter(c.waitingSince, c.server.cfg.IdleTimeout)
}

// park waits for a request on a new goroutine, whose stack is small.
func (c *conn) park() {
	_ = c.SetReadDeadline(c.waitDeadline()) // if this fails, so does the read
	if n, _ := c.Conn.Read(c.wakeUp[:]); n == 0 {
		c.close()
		return
	}
	c.unread = c.wakeUp[:]
	c.serve()
}

// Read supplies the workspace's reader.
func (c *conn) Read(p []byte) (int, error) {
	if len(c.unread) > 0 {
		n := copy(p, c.unread)
		c.unread = c.unread[n:]
		return n, nil
	}
	if c.untimedHead {
		c.untimedHead = false
		_ = c.SetReadDeadline(deadlineAfter(time.Now(), c.server.cfg.HeaderTimeout)) // if this fails, so does the read
	}
	return c.Conn.Read(p)
}

// awaitRequest waits briefly for the first byte of a request.
func (c *conn) awaitRequest(in *bufio.Reader) sequel {
	_ = c.SetReadDeadline(c.waitingSince.Add(parkAfter)) // if this fails, so does the read
	for skipped := 0; ; skipped++ {
		first, err := in.Peek(1)
		switch {
		case errors.Is(err, os.ErrDeadlineExceeded):
			return park
		case err != nil:
			return closeNow
		case c.afterPost && skipped < 4 && (first[0] == '\r' || first[0] == '\n'): // some old clients end a body so
			_, _ = in.Discard(1) // it is buffered
			continue
		}
		wasFresh := c.state.Load() == fresh
		if !c.becomeBusy() {
			return closeNow
		}
		c.untimedHead = true
		if wasFresh && c.tls == nil && beginsHTTP2(in) {
			return passToHTTP2
		}
		return proceed
	}
}

func beginsHTTP2(in *bufio.Reader) bool {
	start, _ := in.Peek(len("PRI "))
	return string(start) == "PRI "
}

// becomeBusy returns false if a shutdown has closed the connection first.
func (c *conn) becomeBusy() bool {
	return c.state.CompareAndSwap(idle, busy) || c.state.CompareAndSwap(fresh, busy)
}

func (c *conn) closeIfIdle() {
	if c.state.CompareAndSwap(idle, closed) || time.Since(c.accepted) > firstRequestGrace && c.state.CompareAndSwap(fresh, closed) {
		c.abort()
	}
}

func (c *conn) serveRequest(w *workspace) sequel {
	r := &w.request
	clear(r.Header)
	err := r.Read(w.in, c.server.cfg.MaxHeaderBytes)
	c.untimedHead = false
	if err != nil {
		return c.refuse(err)
	}
	if r.ContentLength != 0 {
		_ = c.SetReadDeadline(time.Time{}) // the handler has its own limits
	}
	c.afterPost = r.Method == http.MethodPost
	w.response.begin(c, r, w.in)
	if !c.callHandler(&w.response, &r.Request) {
		return w.response.abandon()
	}
	next := w.response.finish()
	if next == proceed {
		c.waitingSince = time.Now()
		c.state.Store(idle)
	}
	return next
}

// callHandler reports whether the handler returned.
func (c *conn) callHandler(w *response, r *http.Request) (returned bool) {
	defer func() {
		if cause := recover(); cause != nil && cause != http.ErrAbortHandler {
			c.server.cfg.Log.Error("a request's handler panicked", "client", c.remoteAddr, "cause", cause, "stack", string(debug.Stack()))
		}
	}()
	if expect := r.Header["Expect"]; expect != nil && expect[0] != "" && !ExpectsContinue(r) {
		w.header["Connection"] = []string{"close"}
		w.WriteHeader(http.StatusExpectationFailed)
		return true
	}
	c.server.cfg.Handler.ServeHTTP(w, r)
	return true
}

// refuse answers a request whose head could not be read.
func (c *conn) refuse(err error) sequel {
	status := http.StatusBadRequest
	detail := ""
	switch _, broken := errors.AsType[*net.OpError](err); {
	case broken:
		return closeNow
	case errors.Is(err, http1.ErrTooLarge):
		status = http.StatusRequestHeaderFieldsTooLarge
		detail = ": " + describeHeaderLimit(c.server.cfg)
	case errors.Is(err, http1.ErrUnsupportedCoding):
		status = http.StatusNotImplemented
		detail = ": the only transfer encoding is chunked"
	case errors.Is(err, http1.ErrUnsupportedVersion):
		status = http.StatusHTTPVersionNotSupported
	}
	line := fmt.Sprint(status, " ", http.StatusText(status))
	_ = c.SetWriteDeadline(time.Now().Add(lingerTimeout)) // the connection ends whatever happens
	_, _ = io.WriteString(c.Conn, "HTTP/1.1 "+line+"\r\nContent-Type: text/plain; charset=utf-8\r\nConnection: close\r\n\r\n"+line+detail)
	return closeAfterLinger
}

// linger discards what the client is still sending. Closing a socket with unread data sends a reset, which can destroy
// the response before the client reads it.
func (c *conn) linger() {
	half, ok := c.Conn.(interface{ CloseWrite() error })
	if ok && half.CloseWrite() == nil && c.SetReadDeadline(time.Now().Add(lingerTimeout)) == nil {
		_, _ = io.Copy(io.Discard, beneathTLS(c.Conn)) // it ends with an error or EOF
	}
}

func (c *conn) close() {
	c.Conn.Close()
	c.server.forget(c)
}

// abort closes the connection at once. Over TLS, the client can tell that from an orderly end.
func (c *conn) abort() {
	beneathTLS(c.Conn).Close()
	c.server.forget(c)
}
