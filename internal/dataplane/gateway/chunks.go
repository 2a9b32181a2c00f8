package gateway

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httputil"
	"net/textproto"
	"strings"
)

// copyChunked forwards a chunked response: its header, body and trailers.
func (a *attempt) copyChunked() error {
	c := a.conn
	buf := copyBuffers.Get().(*[]byte)
	defer copyBuffers.Put(buf)
	// Validate buffered data before sending the header, so that a malformed response can still
	// become a 502. Do not delay the header for a body that has not started.
	if !a.canCheckFirstChunk() {
		a.writeHeader()
		a.flushToClient()
	}
	src, p := httputil.NewChunkedReader(c.br), *buf
	if n := c.br.Buffered(); n > 0 {
		p = p[:min(n, len(p))] // reading more would block
	}
	for ; ; p = *buf {
		n, err := src.Read(p)
		if err == io.EOF {
			return a.finishChunked(p[:n])
		}
		if err != nil {
			return chunkError(err)
		}
		a.writeHeader()
		if err := a.writeToClient(p[:n]); err != nil {
			return err
		}
		if !a.nextChunkBuffered() {
			a.flushToClient()
		}
	}
}

// nextChunkBuffered reports whether the next chunk header is buffered, in which case flushing can
// wait.
func (a *attempt) nextChunkBuffered() bool {
	b, err := a.conn.br.Peek(a.conn.br.Buffered())
	return err == nil && bytes.IndexByte(bytes.TrimPrefix(b, []byte("\r\n")), '\n') >= 0
}

// canCheckFirstChunk reports whether enough of a chunked body has arrived to start validating it.
func (a *attempt) canCheckFirstChunk() bool {
	b, err := a.conn.br.Peek(a.conn.br.Buffered())
	if err != nil || len(b) == 0 {
		return false
	}
	if i := bytes.IndexByte(b, '\n'); i != len(b)-1 {
		return true
	}
	var one [1]byte
	_, err = httputil.NewChunkedReader(bytes.NewReader(b)).Read(one[:])
	return !errors.Is(err, io.ErrUnexpectedEOF)
}

// chunkError wraps err in errMalformed unless it is a connection error.
func chunkError(err error) error {
	var netErr net.Error
	if errors.Is(err, io.ErrUnexpectedEOF) || errors.As(err, &netErr) {
		return err
	}
	return fmt.Errorf("%w: %s", errMalformed, err)
}

// finishChunked forwards the final data of a chunked response body, and then its trailers.
func (a *attempt) finishChunked(finalData []byte) error {
	mayBlock := a.conn.br.Buffered() == 0
	if a.exchange.sentHeader || mayBlock {
		a.writeHeader()
		if err := a.writeToClient(finalData); err != nil {
			return err
		}
		finalData = nil
	}
	if mayBlock {
		a.flushToClient()
	}
	t, err := a.readTrailers()
	if err != nil {
		return err
	}
	a.writeHeader()
	if err := a.writeToClient(finalData); err != nil {
		return err
	}
	a.setTrailers(t)
	return nil
}

// readTrailers reads what follows the last chunk, to the end of the response.
func (a *attempt) readTrailers() (http.Header, error) {
	c := a.conn
	if b, err := c.br.Peek(2); err == nil && b[0] == '\r' && b[1] == '\n' {
		_, err := c.br.Discard(2)
		return nil, err
	}
	c.readLimit = maxHeaderBytes + c.br.Buffered()
	defer func() { c.readLimit = -1 }()
	t, err := c.readFields()
	if errors.Is(err, errHeadTooLarge) {
		err = fmt.Errorf("%w: trailers are too large", errMalformed)
	}
	return t, asUnexpectedEOF(err)
}

// setTrailers adds the permitted trailers to the client's response.
func (a *attempt) setTrailers(t http.Header) {
	known := map[string]bool{}
	for _, v := range a.head.header["Trailer"] {
		for k := range strings.SplitSeq(v, ",") {
			known[textproto.CanonicalMIMEHeaderKey(textproto.TrimString(k))] = true
		}
	}
	to, flushed := a.exchange.w.Header(), false
	for k, vs := range t {
		if !allowedTrailer(k) {
			continue
		}
		if !known[k] {
			if !flushed { // force chunked encoding, which trailers require
				a.flushToClient()
				flushed = true
			}
			k = http.TrailerPrefix + k
		}
		to[k] = vs
	}
}
