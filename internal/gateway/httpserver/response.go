package httpserver

import (
	"bufio"
	"cmp"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/net/http/httpguts"

	"github.com/fairlead-platform/fairlead/internal/gateway/http1"
)

// maxBuffered is the size in bytes up to which output is gathered for one write. It fits a TLS record.
const maxBuffered = 16 << 10

// stage is how far a response has got.
type stage int

const (
	unstarted stage = iota // only informational responses have been sent
	// In an unframed response, out has the fields, followed by any body. The handler has stated no length, and may
	// yet finish before one is needed.
	unframed
	framed
	detached // the handler has hijacked the connection
)

// response is the [http.ResponseWriter] of an HTTP/1.x request. Its methods must not be called concurrently, except
// for those that set deadlines.
type response struct {
	conn     *conn
	request  *http1.Request
	in       *bufio.Reader
	header   http.Header
	spelling http1.Spelling

	stage     stage
	out       []byte // not yet written
	bodyStart int    // its offset in out, while the response is unframed
	hasBody   bool
	chunked   bool
	left      int64 // bytes of the stated length; -1 if there is none
	last      bool  // the connection ends with this response
	trailers  []string
	err       error // of a write
}

func (w *response) begin(c *conn, r *http1.Request, in *bufio.Reader) {
	clear(w.header)
	if cap(w.out) > 2*maxBuffered {
		w.out = nil
	}
	*w = response{conn: c, request: r, in: in, header: w.header, out: w.out[:0], left: -1}
}

// RequestSpelling returns the field names of w's request as they were sent.
func RequestSpelling(w http.ResponseWriter) http1.Spelling {
	if w, ok := w.(*response); ok {
		return w.request.Spelling
	}
	return nil
}

// SetSpelling chooses how the field names of a response are written, if its protocol allows a choice.
func SetSpelling(w http.ResponseWriter, spelling http1.Spelling) {
	if w, ok := w.(*response); ok {
		w.spelling = spelling
	}
}

// ExpectsContinue reports whether a client waits for 100 Continue before it sends the body.
func ExpectsContinue(r *http.Request) bool {
	return httpguts.HeaderValuesContainsToken(r.Header["Expect"], "100-continue")
}

func (w *response) Header() http.Header { return w.header }

func (w *response) WriteHeader(status int) {
	switch {
	case w.stage != unstarted:
	case status < http.StatusOK && status != http.StatusSwitchingProtocols:
		w.writeInterim(status)
	default:
		w.writeFinal(status)
	}
}

// isFraming reports whether the server writes a field itself.
func isFraming(name string) bool { return name == "Content-Length" || name == "Transfer-Encoding" }

func (w *response) writeInterim(status int) {
	if w.request.ProtoMinor == 0 { // the client would take it for the final response
		return
	}
	w.out = http1.AppendStatus(w.out, w.request.ProtoMinor, status)
	w.out = http1.AppendFields(w.out, w.header, nil, isFraming)
	w.out = append(w.out, "\r\n"...)
	w.write()
}

func (w *response) writeFinal(status int) {
	r, h := w.request, w.header
	w.hasBody = http1.HasBody(r.Method, status)
	w.out = http1.AppendStatus(w.out, r.ProtoMinor, status)
	if lengths := h["Content-Length"]; len(lengths) > 0 && status >= http.StatusOK && status != http.StatusNoContent {
		if n, err := strconv.ParseUint(lengths[0], 10, 63); err == nil {
			w.left = int64(n)
			w.out = http1.AppendLength(w.out, w.spelling, w.left)
		}
	}
	w.out = http1.AppendFields(w.out, h, w.spelling, isFraming)
	if _, decided := h["Date"]; !decided {
		w.out = append(w.out, "Date: "...)
		w.out = time.Now().UTC().AppendFormat(w.out, http.TimeFormat)
		w.out = append(w.out, "\r\n"...)
	}
	w.trailers = h["Trailer"]
	announced := httpguts.HeaderValuesContainsToken(h["Connection"], "close")
	w.last = announced || w.mustBeLast() || status == http.StatusSwitchingProtocols
	if w.last && !announced && status != http.StatusSwitchingProtocols {
		w.out = http1.AppendField(w.out, "Connection", "close")
	}
	if w.hasBody && w.left < 0 {
		w.stage = unframed
		w.bodyStart = len(w.out)
		return
	}
	w.stage = framed
	w.out = append(w.out, "\r\n"...)
}

// mustBeLast reports whether what follows the request must not be read as another. An earlier proxy may disagree about
// the end of an HTTP/1.0 request or a chunked one (RFC 9112, 6.1 and 11.2).
func (w *response) mustBeLast() bool {
	r := w.request
	return r.Close || r.ProtoMinor == 0 || r.ContentLength < 0 || !r.Complete() || w.conn.server.stopping.Load()
}

// frame ends the head of an unframed response. complete is set if all of its body has been written, and it has no trailer.
func (w *response) frame(complete bool) {
	size := len(w.out) - w.bodyStart
	end := make([]byte, 0, 64)
	switch {
	case complete:
		end = http1.AppendLength(end, nil, int64(size))
	case w.request.ProtoMinor > 0: // otherwise the body ends with the connection
		w.chunked = true
		end = http1.AppendField(end, "Transfer-Encoding", "chunked")
	}
	end = append(end, "\r\n"...)
	if w.chunked && size > 0 {
		end = http1.AppendChunkSize(end, size)
		w.out = append(w.out, "\r\n"...)
	}
	w.out = slices.Insert(w.out, w.bodyStart, end...)
	w.stage = framed
}

func (w *response) Write(p []byte) (int, error) {
	w.WriteHeader(http.StatusOK)
	switch {
	case w.stage == detached:
		return 0, http.ErrHijacked
	case w.err != nil:
		return 0, w.err
	case !w.hasBody || len(p) == 0:
		return len(p), nil
	case w.left >= 0 && int64(len(p)) > w.left:
		return 0, http.ErrContentLength
	case w.left >= 0:
		w.left -= int64(len(p))
	}
	fits := len(w.out)+len(p) <= maxBuffered
	if w.stage == unframed && !fits {
		w.frame(false)
	}
	var suffix []byte
	if w.chunked {
		w.out = http1.AppendChunkSize(w.out, len(p))
		suffix = crlf
	}
	if fits {
		w.out = append(append(w.out, p...), suffix...)
		return len(p), nil
	}
	if w.writeWith(p, suffix); w.err != nil {
		return 0, w.err
	}
	return len(p), nil
}

var crlf = []byte("\r\n")

// write sends the gathered output.
func (w *response) write() {
	if len(w.out) > 0 && w.err == nil {
		_, w.err = w.conn.Conn.Write(w.out)
	}
	w.out = w.out[:0]
}

// writeWith sends the gathered output and then body and suffix, in one system call unless the connection is secure.
func (w *response) writeWith(body, suffix []byte) {
	parts := slices.DeleteFunc(net.Buffers{w.out, body, suffix}, func(b []byte) bool { return len(b) == 0 })
	_, w.err = parts.WriteTo(w.conn.Conn)
	w.out = w.out[:0]
}

// FlushError implements [http.ResponseController.Flush].
func (w *response) FlushError() error {
	w.WriteHeader(http.StatusOK)
	if w.stage == unframed {
		w.frame(false)
	}
	w.write()
	return w.err
}

// Flush implements [http.Flusher].
func (w *response) Flush() { _ = w.FlushError() } // the next write returns the error

// SetReadDeadline implements [http.ResponseController.SetReadDeadline].
func (w *response) SetReadDeadline(t time.Time) error { return w.conn.SetReadDeadline(t) }

// SetWriteDeadline implements [http.ResponseController.SetWriteDeadline].
func (w *response) SetWriteDeadline(t time.Time) error { return w.conn.SetWriteDeadline(t) }

// Hijack implements [http.Hijacker].
func (w *response) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	if w.stage != unstarted {
		w.Flush()
	}
	c := w.conn
	if err := cmp.Or(w.err, c.SetDeadline(time.Time{})); err != nil {
		return nil, nil, err
	}
	w.stage = detached
	c.server.forget(c)
	return c.Conn, bufio.NewReadWriter(w.in, bufio.NewWriterSize(c.Conn, 1)), nil
}

// finish completes the response after its handler has returned.
func (w *response) finish() sequel {
	w.WriteHeader(http.StatusOK)
	if w.stage == detached {
		return hijacked
	}
	var trailer http.Header
	if w.stage == unframed || w.chunked {
		trailer = w.trailer()
	}
	if w.stage == unframed {
		w.frame(trailer == nil)
	}
	if w.chunked {
		w.out = http1.AppendLastChunk(w.out, trailer)
	}
	w.writeLast()
	switch {
	case w.err != nil || w.hasBody && w.left > 0:
		return abort
	case !w.last:
		return proceed
	case !w.request.Complete() || w.in.Buffered() > 0:
		return closeAfterLinger
	}
	return closeNow
}

// writeLast sends the rest of a response, for which the handler can no longer limit the wait.
func (w *response) writeLast() {
	_ = w.conn.SetWriteDeadline(deadlineAfter(time.Now(), w.conn.server.cfg.IdleTimeout)) // if this fails, so does the write
	w.write()
	_ = w.conn.SetWriteDeadline(time.Time{})
}

// trailer returns the fields that the handler has set for after the body, or nil.
func (w *response) trailer() (trailer http.Header) {
	for key, values := range w.header {
		name, prefixed := strings.CutPrefix(key, http.TrailerPrefix)
		if !prefixed && !httpguts.HeaderValuesContainsToken(w.trailers, name) {
			continue
		}
		if trailer == nil {
			trailer = http.Header{}
		}
		trailer[name] = values
	}
	return trailer
}

// abandon ends a response whose handler has panicked. The client gets what was written, but no end of the body.
func (w *response) abandon() sequel {
	switch w.stage {
	case detached:
		return hijacked
	case unframed, framed:
		_ = w.conn.SetWriteDeadline(time.Now().Add(time.Second)) // the connection ends whatever happens
		w.Flush()
	}
	return abort
}
