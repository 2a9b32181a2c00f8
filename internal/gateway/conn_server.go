package gateway

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/tcpio"
	"github.com/fairlead-platform/fairlead/internal/gateway/httpserver"
)

// ConnServer serves HTTP/1.1 and HTTP/2 on connections that were accepted elsewhere, each with its own
// handler. It does not close idle connections, because a client's next request could cross the close.
type ConnServer struct {
	server   *httpserver.Server
	draining atomic.Bool
}

// NewConnServer returns a running server. Call Close to stop it.
func NewConnServer(log *slog.Logger) *ConnServer {
	s := &ConnServer{}
	cfg := serverConfig(log, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if s.draining.Load() {
			w.Header().Set("Connection", "close") // in HTTP/2, this sends GOAWAY
		}
		r.Context().Value(clientConnKey{}).(*clientConn).handler.ServeHTTP(w, r)
	}))
	cfg.HeaderTimeout, cfg.IdleTimeout = 0, 0
	s.server = httpserver.New(cfg)
	return s
}

// Serve serves conn in the background, and calls done when it is closed.
func (s *ConnServer) Serve(conn *net.TCPConn, h http.Handler, done func()) {
	s.server.ServeConn(context.Background(), &clientConn{Conn: tcpio.Wrap(conn), handler: h, onClose: sync.OnceFunc(done)})
}

// idleGrace is how long a draining server waits for a request with which to tell a client to reconnect.
const idleGrace = time.Minute

// Drain makes each connection end after its next response, and closes those that stay idle.
func (s *ConnServer) Drain(ctx context.Context) {
	if !s.draining.Swap(true) {
		timer := time.AfterFunc(idleGrace, func() { _ = s.server.Shutdown(ctx) }) // Close follows an error
		context.AfterFunc(ctx, func() { timer.Stop() })
	}
}

// Close closes all connections, except for upgraded ones.
func (s *ConnServer) Close() { s.server.Close() }
