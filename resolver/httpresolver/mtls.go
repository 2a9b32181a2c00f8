package httpresolver

import (
	"net/http"
	"sync"
	"time"
)

// mtlsTransports holds a transport for each service with mTLS endpoints, so that a connection is used
// only for the service whose identity it verified.
type mtlsTransports struct{ byService sync.Map }

// mtlsTransport returns the transport for the mTLS endpoints of a service.
func (t *Transport) mtlsTransport(service string) *http.Transport {
	if cached, ok := t.mtls.byService.Load(service); ok {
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
	cached, _ := t.mtls.byService.LoadOrStore(service, c)
	return cached.(*http.Transport)
}

func (m *mtlsTransports) closeIdleConnections() {
	for _, t := range m.byService.Range {
		t.(*http.Transport).CloseIdleConnections()
	}
}
