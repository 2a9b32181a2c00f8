package gateway

import (
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway/crossregion"
	"github.com/fairlead-platform/fairlead/internal/gateway/http1"
	"github.com/fairlead-platform/fairlead/internal/gateway/httpserver"
)

// forwardResponse sends the instance's response to the client.
func (a *attempt) forwardResponse(resp *http.Response) error {
	x := a.exchange
	events := strings.HasPrefix(firstValue(resp.Header, "Content-Type"), "text/event-stream")
	if events {
		x.watchdog.disable(instanceTimeout)
	}
	a.openEnded = events || x.info.grpc // a unary call's response ends as soon as it begins
	if a.openEnded && a.backend != nil {
		defer a.backend.openEnded.add(a.start, func() { x.watchdog.cancel(errHandover) })()
	}
	x.watchdog.clear(instanceTimeout)
	// The header of a short response is sent with its body. That of an empty one must end the HTTP/2
	// stream, as gRPC requires of a trailers-only response.
	if n := resp.ContentLength; n < 0 || n > smallCopyBuffer || n > 0 && !x.body.complete() {
		if err := a.send(resp, nil, !a.call.BodyArrived()); err != nil {
			return err
		}
	}
	if err := a.copyBody(resp); err != nil {
		return err
	}
	for name, values := range resp.Trailer {
		// net/http never ends an HTTP/2 response whose trailers have no values.
		if len(values) > 0 && allowedTrailer(name, resp.Header["Connection"]) {
			x.w.Header()[http.TrailerPrefix+name] = values
		}
	}
	if x.info.grpc {
		x.result.grpcCode = grpcStatusOf(resp)
	}
	a.recordResponse(&x.result)
	a.remember()
	return nil
}

// copyBody forwards each part of the body as it arrives. The server flushes the last one.
func (a *attempt) copyBody(resp *http.Response) error {
	x := a.exchange
	body := download{attempt: a, source: resp}
	defer body.close()
	buffer := takeCopyBuffer(resp.ContentLength)
	for {
		n, readErr := body.read(buffer.space)
		if readErr != nil && readErr != io.EOF {
			buffer.release()
			return readErr
		}
		last := readErr == io.EOF || x.result.bytes+int64(n) == resp.ContentLength
		if !last {
			a.ensureHeader(resp) // it reads fields of resp that reading ahead changes
			body.beginWrite()
		}
		err := a.send(resp, buffer.space[:n], !last)
		body.endWrite()
		if err != nil {
			return err // the HTTP/2 server may still be reading the buffer
		}
		if readErr == io.EOF {
			buffer.release()
			return x.finishCompression()
		}
	}
}

// send writes p to the client, preceded by the header if necessary.
func (a *attempt) send(resp *http.Response, p []byte, flush bool) error {
	x := a.exchange
	a.ensureHeader(resp)
	x.result.bytes += int64(len(p))
	return x.writeToClient(func() (err error) {
		switch {
		case len(p) == 0:
		case x.compressor != nil:
			err = x.compressor.write(p, flush)
		default:
			_, err = x.w.Write(p)
		}
		if err == nil && flush {
			err = http.NewResponseController(x.w).Flush()
		}
		return err
	})
}

// writeToClient limits the time that write may wait for the client. A failure cancels the request.
func (x *exchange) writeToClient(write func() error) error {
	x.watchdog.set(downloadTimeout, time.Now().Add(x.firstByteTimeout()))
	err := write()
	x.watchdog.clear(downloadTimeout)
	if err != nil {
		x.watchdog.cancel(nil)
	}
	return err
}

// ensureHeader writes the response's header, unless that has been done.
func (a *attempt) ensureHeader(resp *http.Response) {
	x := a.exchange
	if x.result.status != 0 {
		return
	}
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
	if !http1.HasBody(http.MethodGet, resp.StatusCode) { // some clients would wait for the body
		delete(h, "Content-Length")
	}
	x.startCompression(resp, h)
	httpserver.SetSpelling(x.w, a.call.ResponseSpelling())
	x.result.status = resp.StatusCode
	x.w.WriteHeader(resp.StatusCode)
}

// finalHeader ends informational responses, and returns the header of the final one.
func (x *exchange) finalHeader() http.Header {
	x.interim.close()
	h := x.w.Header()
	if x.r.ProtoMajor == 1 && x.g.draining.Load() {
		h.Set("Connection", "close")
	}
	if x.info.grpc {
		h["Content-Length"], h["Date"] = nil, nil // would appear as metadata
	}
	return h
}
