package listener

import (
	"errors"
	"net"
	"net/netip"
	"slices"

	"github.com/pires/go-proxyproto"
)

type networks []netip.Prefix

// contain reports whether the IP:PORT address is in one of the networks.
func (n networks) contain(address string) bool {
	addr, err := netip.ParseAddrPort(address)
	ip := addr.Addr().Unmap().WithZone("")
	return err == nil && slices.ContainsFunc(n, func(p netip.Prefix) bool { return p.Contains(ip) })
}

// proxyListener accepts an optional PROXY header from trusted peers. A header from any other peer
// reaches the HTTP or TLS parser, which rejects it.
type proxyListener struct {
	net.Listener
	trusted networks
}

// Accept does not wait for the header, which is read on the connection's first use.
func (l proxyListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil || !l.trusted.contain(c.RemoteAddr().String()) {
		return c, err
	}
	return proxyConn{proxyproto.NewConn(c, proxyproto.WithPolicy(proxyproto.USE))}, nil
}

type proxyConn struct{ *proxyproto.Conn }

// CloseWrite half-closes the connection, which net/http and upgraded connections rely on.
func (c proxyConn) CloseWrite() error {
	if tcp, ok := c.Raw().(interface{ CloseWrite() error }); ok {
		return tcp.CloseWrite()
	}
	return errors.ErrUnsupported
}
