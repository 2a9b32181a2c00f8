package httpresolver

import (
	"cmp"
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/stream/balance"
	"github.com/fairlead-platform/fairlead/view"
)

// namedKey identifies the transport for the addresses of one DNS name.
type namedKey struct {
	base *http.Transport
	name string
}

// forName returns the transport for a request to an IP address that a DNS name resolved to. It verifies TLS
// against the name. If the application's own code opens the connections, only the name can tell it that, so
// forName puts the name in the request's URL instead.
func (t *Transport) forName(base http.RoundTripper, out *http.Request, name string) http.RoundTripper {
	standard, ok := base.(*http.Transport)
	if !ok || standard.DialTLSContext != nil || usesProxy(standard, out) {
		out.URL.Host = view.WithHost(out.URL.Host, name)
		return base
	}
	key := namedKey{standard, name}
	if cached, ok := t.derived.Load(key); ok {
		return cached.(*http.Transport)
	}
	c := standard.Clone()
	c.TLSClientConfig = cmp.Or(c.TLSClientConfig, &tls.Config{})
	c.TLSClientConfig.ServerName = cmp.Or(c.TLSClientConfig.ServerName, name)
	// Do not share base's HTTP/2 connections, and speak the protocols that its TLS settings offer.
	c.TLSNextProto, c.ForceAttemptHTTP2 = nil, slices.Contains(c.TLSClientConfig.NextProtos, "h2")
	dial := c.DialContext
	if dial == nil {
		dial = new(net.Dialer).DialContext
	}
	c.DialContext = func(ctx context.Context, _, address string) (net.Conn, error) {
		return balance.Dial(ctx, dial, address, view.WithHost(address, name))
	}
	cached, _ := t.derived.LoadOrStore(key, c)
	return cached.(*http.Transport)
}

func usesProxy(t *http.Transport, req *http.Request) bool {
	if t.Proxy == nil {
		return false
	}
	proxy, err := t.Proxy(req)
	return proxy != nil || err != nil
}
