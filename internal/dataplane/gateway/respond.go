package gateway

import (
	"io"
	"net/http"
	"strings"
)

// forward1xx forwards an informational response, such as 103 Early Hints.
func (x *exchange) forward1xx(h responseHead) {
	if !x.r.ProtoAtLeast(1, 1) {
		return // an HTTP/1.0 client would treat it as final
	}
	x.sent1xx = true
	to := x.w.Header()
	x.copyHeader(to, h.header)
	x.w.WriteHeader(h.status)
	clear(to)
}

// copyHeader copies end-to-end headers. It drops Fairlead- headers so that an instance cannot
// impersonate the gateway.
func (x *exchange) copyHeader(dst, src http.Header) {
	drop := connectionHeaders(src["Connection"])
	for k, vs := range src {
		if !hopByHop(k) && !drop[k] && !strings.HasPrefix(k, "Fairlead-") {
			dst[k] = vs
		}
	}
}

// forwardResponse sends the instance's response to the client. It returns an error only if nothing
// was sent. Later failures abort the connection, so a truncated response cannot appear complete.
func (a *attempt) forwardResponse(f framing) error {
	var err error
	if f.chunked {
		err = a.copyChunked()
	} else {
		a.writeHeader()
		err = a.copyBody(f)
	}
	// Do not reuse a connection that a cancellation may be closing.
	if a.reusable = f.keepAlive && err == nil && a.conn.br.Buffered() == 0; !a.exchange.canceler.clearCloser() {
		a.reusable = false
	}
	if err != nil && a.exchange.sentHeader {
		if !a.clientWriteFailed {
			a.recordOutcome(err) // the instance truncated the response
		}
		a.exchange.client.truncated.Store(!f.noBody && (f.chunked || f.length < 0) && !a.exchange.r.ProtoAtLeast(1, 1))
		panic(http.ErrAbortHandler)
	}
	return err
}

// writeHeader forwards the response head. Later calls do nothing.
func (a *attempt) writeHeader() {
	x, h := a.exchange, a.head
	if x.sentHeader {
		return
	}
	x.sentHeader, x.status = true, h.status
	to := x.w.Header()
	x.copyHeader(to, h.header)
	a.addGatewayHeaders(to)
	if _, ok := to["Content-Type"]; !ok {
		to["Content-Type"] = nil // disable content sniffing
	}
	if a.hasTrailers {
		to["Trailer"] = h.header["Trailer"]
	}
	x.w.WriteHeader(h.status)
}

// addGatewayHeaders sets the request ID, revision and route table version.
func (a *attempt) addGatewayHeaders(dst http.Header) {
	x := a.exchange
	v := [3]string{x.id, a.backend.inst.Revision, x.entry.rules.VersionText}
	dst["X-Request-Id"] = v[0:1:1]
	if !x.g.cfg.HideRouteHeaders {
		dst["Fairlead-Revision"] = v[1:2:2]
		dst["Fairlead-Table"] = v[2:3:3]
	}
}

// copyBody forwards a body that is not chunked, flushing before each blocking read.
func (a *attempt) copyBody(f framing) error {
	c := a.conn
	switch {
	case f.noBody || f.length == 0:
		return nil
	case f.length < 0:
		return a.copyToClient(c.br)
	}
	if n := int(min(f.length, int64(c.br.Buffered()))); n > 0 {
		b, err := c.br.Peek(n)
		if err != nil {
			return err
		}
		if err := a.writeToClient(b); err != nil {
			return err
		}
		if _, err := c.br.Discard(n); err != nil {
			return err
		}
		f.length -= int64(n)
	}
	if f.length == 0 {
		return nil
	}
	return a.copyN(f.length)
}

// copyN forwards exactly n bytes of the response body to the client.
func (a *attempt) copyN(n int64) error {
	src := io.LimitedReader{R: a.conn.br, N: n}
	if err := a.copyToClient(&src); err != nil {
		return err
	}
	if src.N > 0 {
		return io.ErrUnexpectedEOF
	}
	return nil
}

func (a *attempt) writeToClient(p []byte) error {
	_, err := a.exchange.w.Write(p)
	a.clientWriteFailed = a.clientWriteFailed || err != nil
	return err
}

func (a *attempt) copyToClient(src io.Reader) error {
	buf := copyBuffers.Get().(*[]byte)
	defer copyBuffers.Put(buf)
	for {
		if a.conn.br.Buffered() == 0 {
			a.flushToClient()
		}
		n, err := src.Read(*buf)
		if n > 0 {
			if err := a.writeToClient((*buf)[:n]); err != nil {
				return err
			}
		}
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
	}
}

func (a *attempt) flushToClient() {
	if f, ok := a.exchange.w.(http.Flusher); ok {
		f.Flush()
	}
}
