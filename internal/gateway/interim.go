package gateway

import (
	"fmt"
	"net/http"
	"net/textproto"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway/upstream"
)

// interimWriter sends 1xx responses to the client, in order. It writes in the background, because
// they arrive on a goroutine that other HTTP/2 requests share. It is safe for concurrent use.
type interimWriter struct {
	x *exchange

	mu        sync.Mutex
	bytes     int // received so far
	pending   []interimResponse
	forwarded bool
	closed    bool
	written   chan struct{} // closed when pending has been written; nil if there was no response
}

type interimResponse struct {
	status int
	header http.Header
}

// headerSize estimates the memory that a response header uses, in bytes.
func headerSize(header textproto.MIMEHeader) int {
	const overhead = 64 // for the status line and for each field
	n := overhead
	for name, values := range header {
		for _, value := range values {
			n += len(name) + len(value) + overhead
		}
	}
	return n
}

// Forward handles a 1xx response from an instance, such as 103 Early Hints.
func (iw *interimWriter) Forward(status int, header textproto.MIMEHeader) error {
	iw.mu.Lock()
	defer iw.mu.Unlock()
	if iw.bytes += headerSize(header); iw.bytes > max1xxBytes {
		return fmt.Errorf("%w: more than %d KiB of informational responses", upstream.ErrMalformed, max1xxBytes>>10)
	}
	if status > http.StatusSwitchingProtocols {
		iw.forwarded = true
		iw.enqueueLocked(status, http.Header(header))
	}
	return nil
}

// sendContinue writes 100 Continue, unless the final response has started.
func (iw *interimWriter) sendContinue() {
	iw.mu.Lock()
	iw.enqueueLocked(http.StatusContinue, nil)
	written := iw.written
	iw.mu.Unlock()
	if written != nil {
		<-written
	}
}

func (iw *interimWriter) enqueueLocked(status int, header http.Header) {
	if iw.closed || !iw.x.r.ProtoAtLeast(1, 1) { // an HTTP/1.0 client would treat it as final
		return
	}
	if iw.pending = append(iw.pending, interimResponse{status, header}); len(iw.pending) == 1 {
		iw.written = make(chan struct{})
		go iw.writePending(iw.written)
	}
}

// writePending writes responses until none is left. Each stays in pending while it is written, so that
// there is only one writer.
func (iw *interimWriter) writePending(written chan<- struct{}) {
	defer close(written)
	w := iw.x.w
	iw.mu.Lock()
	defer iw.mu.Unlock()
	for ; len(iw.pending) > 0; iw.pending = iw.pending[1:] {
		next := iw.pending[0]
		iw.mu.Unlock()
		copyResponseHeaders(w.Header(), next.header)
		w.WriteHeader(next.status)
		clear(w.Header())
		iw.mu.Lock()
	}
}

// hasForwarded reports whether the client has been sent anything from an instance.
func (iw *interimWriter) hasForwarded() bool {
	iw.mu.Lock()
	defer iw.mu.Unlock()
	return iw.forwarded
}

// close waits for pending writes and drops later ones. Only then may the handler write a response.
func (iw *interimWriter) close() {
	iw.mu.Lock()
	iw.closed = true
	written := iw.written
	iw.mu.Unlock()
	if x := iw.x; written != nil {
		x.watchdog.set(downloadTimeout, time.Now().Add(x.firstByteTimeout()))
		<-written
		x.watchdog.clear(downloadTimeout)
	}
}
