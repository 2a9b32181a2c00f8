package gateway

import (
	"fmt"
	"net/http"
	"net/textproto"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/dataplane/gateway/headers"
	"github.com/fairlead-platform/fairlead/internal/dataplane/gateway/upstream"
)

// interimWriter sends 1xx responses to the client, in order. It writes in the background, because
// they arrive on a goroutine that other HTTP/2 requests share. It is safe for concurrent use.
type interimWriter struct {
	x *exchange

	mu        sync.Mutex
	received  int
	forwarded bool
	closed    bool
	written   chan struct{} // closed when the latest response has been written; nil if there is none
}

// forward handles a 1xx response from an instance, such as 103 Early Hints.
func (iw *interimWriter) forward(status int, header textproto.MIMEHeader) error {
	iw.mu.Lock()
	defer iw.mu.Unlock()
	if iw.received++; iw.received > max1xxResponses {
		return fmt.Errorf("%w: more than %d informational responses", upstream.ErrMalformed, max1xxResponses)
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
	w, previous, written := iw.x.w, iw.written, make(chan struct{})
	iw.written = written
	go func() {
		defer close(written)
		if previous != nil {
			<-previous
		}
		headers.CopyResponse(w.Header(), header)
		w.WriteHeader(status)
		clear(w.Header())
	}()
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
		x.watchdog.set(downloadTimeout, time.Now().Add(x.svc.firstByteTimeout()))
		<-written
		x.watchdog.clear(downloadTimeout)
	}
}
