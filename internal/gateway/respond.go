package gateway

import (
	"io"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway/crossregion"
)

var copyBuffers = sync.Pool{New: func() any { return new([copyBufferSize]byte) }}

// forwardResponse sends the instance's response to the client.
func (a *attempt) forwardResponse(resp *http.Response) error {
	x := a.exchange
	events := strings.HasPrefix(resp.Header.Get("Content-Type"), "text/event-stream")
	if events {
		x.watchdog.disable(instanceTimeout)
	}
	if (events || x.info.grpc) && a.backend != nil { // a unary call's response ends as soon as it begins
		defer a.backend.openEnded.add(a.start, func() { x.watchdog.cancel(errHandover) })()
	}
	// The header of a short response is sent with its body. That of an empty one must end the HTTP/2
	// stream, as gRPC requires of a trailers-only response.
	if n := resp.ContentLength; n < 0 || n > copyBufferSize || n > 0 && !x.body.complete() {
		if err := a.send(resp, nil, true); err != nil {
			return err
		}
	}
	if err := a.copyBody(resp); err != nil {
		return err
	}
	for name, values := range resp.Trailer {
		if allowedTrailer(name, resp.Header["Connection"]) {
			x.w.Header()[http.TrailerPrefix+name] = values
		}
	}
	if x.info.grpc {
		x.result.grpcCode = grpcStatusOf(resp)
	}
	a.recordResponse(&x.result)
	return nil
}

// copyBody forwards each part of the body as it arrives. net/http flushes the last one.
func (a *attempt) copyBody(resp *http.Response) (err error) {
	x := a.exchange
	buf := copyBuffers.Get().(*[copyBufferSize]byte)
	defer func() {
		if err == nil { // the HTTP/2 server may still be reading buf after a failed write
			copyBuffers.Put(buf)
		}
	}()
	for {
		x.watchdog.set(instanceTimeout, time.Now().Add(x.firstByteTimeout()))
		n, err := resp.Body.Read(buf[:])
		if err != nil && err != io.EOF {
			return err
		}
		eof := err == io.EOF
		last := eof || x.result.bytes+int64(n) == resp.ContentLength
		if err := a.send(resp, buf[:n], !last); err != nil || eof {
			return err
		}
	}
}

// send writes p to the client, preceded by the header if necessary. A failure cancels the request.
func (a *attempt) send(resp *http.Response, p []byte, flush bool) (err error) {
	x := a.exchange
	x.watchdog.clear(instanceTimeout)
	if x.result.status == 0 {
		a.writeHeader(resp)
	}
	x.watchdog.set(downloadTimeout, time.Now().Add(x.firstByteTimeout()))
	if len(p) > 0 {
		x.result.bytes += int64(len(p))
		_, err = x.w.Write(p)
	}
	if err == nil && flush {
		err = http.NewResponseController(x.w).Flush()
	}
	x.watchdog.clear(downloadTimeout)
	if err != nil {
		x.watchdog.cancel(nil)
	}
	return err
}

func (a *attempt) writeHeader(resp *http.Response) {
	x := a.exchange
	x.watchdog.disable(uploadTimeout) // bidirectional streams may pause
	h := x.finalHeader()
	copyResponseHeaders(h, resp.Header)
	h["X-Request-Id"] = x.info.id
	switch {
	case a.backend == nil:
		crossregion.CopyResponseHeader(h, resp.Header, x.crossing.region)
	case a.toActivator():
		for _, name := range []string{errorHeader, "Fairlead-Revision", "Fairlead-Region"} {
			h[name] = resp.Header[name]
		}
	default:
		a.routeHeaders = [2]string{a.backend.inst.Revision, x.entry.table}
		h["Fairlead-Revision"], h["Fairlead-Table"] = a.routeHeaders[0:1:1], a.routeHeaders[1:2:2]
	}
	if x.editResponse(h); h["Content-Type"] == nil {
		h["Content-Type"] = nil // disables content sniffing
	}
	a.renewSession(h, resp.Header)
	for name := range resp.Trailer {
		if allowedTrailer(name, resp.Header["Connection"]) {
			h["Trailer"] = append(h["Trailer"], name)
			delete(h, "Content-Length") // HTTP/1.1 needs chunks for trailers
		}
	}
	x.result.status = resp.StatusCode
	x.w.WriteHeader(resp.StatusCode)
}

// finalHeader ends informational responses, and returns the header of the final one.
func (x *exchange) finalHeader() http.Header {
	x.interim.close()
	h := x.w.Header()
	if x.body.endsConnection() || x.r.ProtoMajor == 1 && x.g.draining.Load() {
		h.Set("Connection", "close")
	}
	if x.info.grpc {
		h["Content-Length"], h["Date"] = nil, nil // would appear as metadata
	}
	return h
}
