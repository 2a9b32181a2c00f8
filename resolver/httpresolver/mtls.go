package httpresolver

import (
	"net/http"
	"time"
)

// mtlsTransport returns the transport for the mTLS endpoints of a service, or for the gateways that serve a
// host name. Each has its own, so that a connection is used only where the identity that it verified is expected.
func (t *Transport) mtlsTransport(service string) *http.Transport {
	if cached, ok := t.derived.Load(service); ok {
		return cached.(*http.Transport)
	}
	base, ok := t.base.(*http.Transport)
	if !ok {
		base = defaultBaseTransport()
	}
	// Drop the settings that would bypass verification, or share connections with base.
	c := base.Clone()
	c.TLSClientConfig, c.TLSNextProto, c.DialTLSContext = t.r.ClientTLS(service), nil, nil
	//lint:ignore SA1019 it must be cleared because it is still honored
	c.DialTLS = nil
	c.Protocols = new(http.Protocols)
	c.Protocols.SetHTTP1(true)
	c.Protocols.SetHTTP2(true)
	if c.HTTP2 == nil { // requests share the connection, so it must not stay stalled after a partition
		c.HTTP2 = &http.HTTP2Config{SendPingTimeout: 10 * time.Second, PingTimeout: 10 * time.Second}
	}
	cached, _ := t.derived.LoadOrStore(service, c)
	return cached.(*http.Transport)
}
