package gateway

import (
	"context"
	"net"
	"net/http"

	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/base/tcpio"
)

// clientConn is a client's socket, beneath any TLS or PROXY protocol layer.
type clientConn struct {
	*tcpio.Conn
	// These are set only by a ConnServer.
	handler http.Handler
	onClose func()
}

func (c *clientConn) Close() error {
	if c.onClose != nil {
		defer c.onClose()
	}
	return c.TCPConn.Close()
}

// closed reports whether either side has closed the connection, even if there is unread input.
func (c *clientConn) closed() (closed bool) {
	raw, err := c.SyscallConn()
	if err != nil {
		return true
	}
	err = raw.Control(func(fd uintptr) {
		n, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLRDHUP}}, 0)
		closed = n > 0
	})
	return err != nil || closed
}

// clientListener wraps accepted TCP connections in clientConn.
type clientListener struct{ net.Listener }

func (g *Gateway) wrapClientListener(l net.Listener, name string) net.Listener {
	return clientListener{g.cfg.WrapListener(l, name)}
}

func (l clientListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if tcp, ok := c.(*net.TCPConn); ok {
		return &clientConn{Conn: tcpio.Wrap(tcp)}, nil
	}
	return c, err
}

type clientConnKey struct{}

// withClientConn is the server's ConnContext hook.
func withClientConn(ctx context.Context, c net.Conn) context.Context {
	switch c := c.(type) {
	case *clientConn:
	case interface{ NetConn() net.Conn }: // TLS
		return withClientConn(ctx, c.NetConn())
	case interface{ Raw() net.Conn }: // PROXY protocol
		return withClientConn(ctx, c.Raw())
	}
	return context.WithValue(ctx, clientConnKey{}, c)
}

// http1Conn returns the socket of an HTTP/1 request. HTTP/2 requests have no socket of their own.
func http1Conn(r *http.Request) (*clientConn, bool) {
	c, ok := r.Context().Value(clientConnKey{}).(*clientConn)
	return c, ok && r.ProtoMajor == 1
}
