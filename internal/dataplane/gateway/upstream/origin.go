package upstream

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/url"
	"path"
	"strings"
)

// origin is an instance whose address is a URL, such as a third party's API.
type origin struct {
	url   *url.URL
	roots *x509.CertPool // nil means the system's
}

// parseAddress returns the HOST:PORT to dial. The origin is nil unless address is an HTTP(S) URL.
func parseAddress(address string) (string, *origin) {
	u, err := url.Parse(address)
	if err != nil || u.Host == "" {
		return address, nil
	}
	port := "80"
	if u.Scheme == "https" {
		port = "443"
	}
	return net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), port)), &origin{url: u}
}

// secure performs a TLS handshake if o is an https URL, and closes socket if that fails. o may be nil.
func (o *origin) secure(ctx context.Context, socket net.Conn, http2 bool) (net.Conn, error) {
	if o == nil || o.url.Scheme != "https" {
		return socket, nil
	}
	c := tls.Client(socket, &tls.Config{ServerName: o.url.Hostname(), RootCAs: o.roots, NextProtos: []string{alpn(http2)}})
	if err := c.HandshakeContext(ctx); err != nil {
		socket.Close()
		return nil, err
	}
	return c, nil
}

// resolve returns u with the origin's scheme, host and path prefix. Dot segments, even escaped ones,
// cannot leave the prefix.
func (o *origin) resolve(u url.URL) *url.URL {
	u.Scheme, u.Host = o.url.Scheme, o.url.Host
	if prefix := strings.TrimSuffix(o.url.Path, "/"); prefix != "" {
		if strings.Contains(u.Path, "/..") || !strings.HasPrefix(u.Path, "/") {
			u.Path, u.RawPath = path.Clean("/"+u.Path), ""
		}
		u.RawPath = strings.TrimSuffix(o.url.EscapedPath(), "/") + u.EscapedPath()
		u.Path, u.Opaque = prefix+u.Path, ""
	}
	return &u
}
