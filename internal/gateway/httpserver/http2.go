package httpserver

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync"

	"github.com/fairlead-platform/fairlead/internal/base/tcpio"
	"github.com/fairlead-platform/fairlead/internal/gateway/http1"
)

// net/http closes an HTTP/2 connection, with all of its requests, for one header that is beyond its limits. So those
// are far above the server's own, which fail only that request.
const (
	fatalHeaderBytes  = 1 << 20
	fatalHeaderFields = 10_000
)

// http2Server is the net/http server to which HTTP/2 connections are passed. It is its own listener.
type http2Server struct {
	http.Server
	start  func()
	conns  chan net.Conn
	closed chan struct{}
}

func newHTTP2Server(cfg Config) *http2Server {
	s := &http2Server{conns: make(chan net.Conn), closed: make(chan struct{})}
	s.Protocols = new(http.Protocols)
	s.Protocols.SetHTTP2(true)
	s.Protocols.SetUnencryptedHTTP2(true)
	s.Handler = limitHeader(cfg)
	s.ReadHeaderTimeout = cfg.HeaderTimeout
	s.IdleTimeout = cfg.IdleTimeout
	s.MaxHeaderBytes = fatalHeaderBytes
	s.MaxHeaderValueCount = fatalHeaderFields
	s.DisableGeneralOptionsHandler = true
	s.ErrorLog = slog.NewLogLogger(cfg.Log.Handler(), slog.LevelDebug)
	s.HTTP2 = &cfg.HTTP2
	s.ConnContext = func(_ context.Context, c net.Conn) context.Context {
		return context.WithValue(c.(interface{ context() context.Context }).context(), http.ServerContextKey, &s.Server)
	}
	s.start = sync.OnceFunc(func() {
		go func() { _ = s.Serve(http2Listener{s, sync.OnceFunc(func() { close(s.closed) })}) }() // it fails only on shutdown
	})
	return s
}

// limitHeader returns a handler that applies the limits of HTTP/1.x to the header of an HTTP/2 request.
func limitHeader(cfg Config) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		growStack(r.ProtoMinor)
		size := len(r.RequestURI) + len(r.Host) + http1.HeaderSize(r.Header)
		fields := 0
		for _, values := range r.Header {
			fields += len(values)
		}
		switch {
		case size <= cfg.MaxHeaderBytes && fields <= http1.MaxFields:
			cfg.Handler.ServeHTTP(w, r)
		case cfg.Refuse != nil:
			cfg.Refuse(w, r, http.StatusRequestHeaderFieldsTooLarge, describeHeaderLimit(cfg))
		default:
			http.Error(w, describeHeaderLimit(cfg), http.StatusRequestHeaderFieldsTooLarge)
		}
	})
}

// growStack gives a request's new goroutine all the stack that it will need, while there are few frames to copy.
//
//go:noinline
func growStack(i int) byte {
	var frame [10 << 10]byte
	frame[i] = 1
	return frame[len(frame)-1-i]
}

func describeHeaderLimit(cfg Config) string {
	return fmt.Sprintf("the request's header exceeds the limit of %d KiB or %d fields", cfg.MaxHeaderBytes>>10, http1.MaxFields)
}

// adopt takes over a connection. unread is what has already been read from it.
func (s *http2Server) adopt(c *conn, unread []byte) {
	s.start()
	plain := &http2Conn{Conn: tcpio.Batch(adoptedConn{c.Conn, c}), owner: c, unread: unread}
	var adopted net.Conn = plain
	if c.tls != nil {
		adopted = secureHTTP2Conn{plain}
	}
	select {
	case s.conns <- adopted:
	case <-s.closed:
		c.close()
	}
}

type http2Conn struct {
	net.Conn
	owner  *conn
	unread []byte
}

func (c *http2Conn) context() context.Context { return c.owner.ctx }

func (c *http2Conn) Read(p []byte) (int, error) {
	if len(c.unread) == 0 {
		return c.Conn.Read(p)
	}
	n := copy(p, c.unread)
	c.unread = c.unread[n:]
	return n, nil
}

// adoptedConn tells the server when a connection that net/http serves has ended.
type adoptedConn struct {
	net.Conn
	owner *conn
}

func (c adoptedConn) Close() error {
	c.owner.close()
	return nil
}

// secureHTTP2Conn shows net/http the result of the handshake.
type secureHTTP2Conn struct{ *http2Conn }

func (c secureHTTP2Conn) ConnectionState() tls.ConnectionState { return *c.owner.tls }

type http2Listener struct {
	server *http2Server
	close  func()
}

func (l http2Listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.server.conns:
		return c, nil
	case <-l.server.closed:
		return nil, net.ErrClosed
	}
}

func (l http2Listener) Close() error {
	l.close()
	return nil
}

func (http2Listener) Addr() net.Addr { return &net.TCPAddr{} }
