// Package httpserver serves an [http.Handler] over HTTP/1.x and HTTP/2. It handles HTTP/1.x itself, on one goroutine
// for each connection and without buffers for an idle one, and passes HTTP/2 connections to net/http.
//
// Over HTTP/1.x, a handler sees these differences from an [http.Server]:
//
//   - The request, its header map and the ResponseWriter are used again after the handler returns.
//   - The request's context is never canceled. A handler that cares must watch the socket.
//   - The handler sends 100 Continue itself, and may read the body while it writes the response.
//   - No Content-Type is guessed, and field names can keep their spelling; see [RequestSpelling].
package httpserver

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// Config configures a [Server].
type Config struct {
	Handler http.Handler
	// ConnContext, if set, derives the context of a connection's requests.
	ConnContext func(context.Context, net.Conn) context.Context
	// MaxHeaderBytes limits the head of a request. It is required.
	MaxHeaderBytes int
	// HeaderTimeout limits the TLS handshake, the wait for the first request, and the time that each head takes.
	// IdleTimeout limits the wait for a later request, and for the client to accept the end of a response. Zero means no limit.
	HeaderTimeout, IdleTimeout time.Duration
	HTTP2                      http.HTTP2Config
	// Refuse, if set, answers an HTTP/2 request that exceeds a limit. The default is [http.Error].
	Refuse func(w http.ResponseWriter, r *http.Request, status int, text string)
	Log    *slog.Logger
}

// Server is safe for concurrent use.
type Server struct {
	cfg      Config
	http2    *http2Server
	stopping atomic.Bool

	mu        sync.Mutex
	listeners []net.Listener
	conns     map[*conn]struct{}
}

// New returns a server that has no goroutines until it serves a connection.
func New(cfg Config) *Server {
	return &Server{cfg: cfg, http2: newHTTP2Server(cfg), conns: map[*conn]struct{}{}}
}

// Serve serves the connections of l with contexts that derive from ctx, which must never be canceled. It closes l, and
// returns [http.ErrServerClosed] after Shutdown or Close.
func (s *Server) Serve(ctx context.Context, l net.Listener) error {
	if !s.addListener(l) {
		l.Close()
		return http.ErrServerClosed
	}
	for pause := time.Duration(0); ; {
		c, err := l.Accept()
		switch {
		case err == nil:
			pause = 0
			s.ServeConn(ctx, c)
		case s.stopping.Load():
			return http.ErrServerClosed
		case isTransient(err):
			pause = min(max(2*pause, 5*time.Millisecond), time.Second)
			s.cfg.Log.Debug("cannot accept a connection", "error", err, "retry_in", pause)
			time.Sleep(pause)
		default:
			l.Close()
			return err
		}
	}
}

// isTransient reports whether a listener can recover from an error, such as a lack of file descriptors.
func isTransient(err error) bool {
	errno, ok := errors.AsType[syscall.Errno](err)
	return ok && (errno.Temporary() || errno == syscall.ENOBUFS || errno == syscall.ENOMEM)
}

func (s *Server) addListener(l net.Listener) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopping.Load() {
		return false
	}
	s.listeners = append(s.listeners, l)
	return true
}

// ServeConn serves a connection in the background, or closes it if the server has stopped.
func (s *Server) ServeConn(ctx context.Context, nc net.Conn) {
	c := &conn{server: s, Conn: nc, accepted: time.Now()}
	s.mu.Lock()
	stopping := s.stopping.Load()
	if !stopping {
		s.conns[c] = struct{}{}
	}
	s.mu.Unlock()
	if stopping {
		c.abort()
		return
	}
	go c.start(ctx)
}

func (s *Server) forget(c *conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.conns, c)
}

// Connections returns the number of open connections, without those that handlers have hijacked.
func (s *Server) Connections() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.conns)
}

func (s *Server) allConns() []*conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.conns))
}

func (s *Server) stopAccepting() {
	s.mu.Lock()
	s.stopping.Store(true)
	listeners := s.listeners
	s.listeners = nil
	s.mu.Unlock()
	for _, l := range listeners {
		l.Close()
	}
}

// Shutdown closes the listeners, and each connection once it has no request. It returns when none is left, or else
// the error of ctx. It ignores hijacked connections.
func (s *Server) Shutdown(ctx context.Context) error {
	s.stopAccepting()
	var http2 sync.WaitGroup
	defer http2.Wait()
	http2.Go(func() { _ = s.http2.Shutdown(ctx) }) // its connections are among those awaited here
	for pause := time.Millisecond; ; pause = min(2*pause, 100*time.Millisecond) {
		for _, c := range s.allConns() {
			c.closeIfIdle()
		}
		if s.Connections() == 0 {
			return nil
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(pause):
		}
	}
}

// Close closes the listeners and all connections, except for hijacked ones.
func (s *Server) Close() {
	s.stopAccepting()
	_ = s.http2.Close() // its listener cannot fail
	for _, c := range s.allConns() {
		c.abort()
	}
}

// beneathTLS returns the connection that carries c, if c is secure, and otherwise c.
func beneathTLS(c net.Conn) net.Conn {
	if secure, ok := c.(*tls.Conn); ok {
		return secure.NetConn()
	}
	return c
}
