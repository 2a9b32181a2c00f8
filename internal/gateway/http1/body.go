package http1

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httputil"
	"sync/atomic"
)

// maxTrailer limits the size of a trailer, in bytes.
const maxTrailer = 4 << 10

// Body reads the body of a message. It returns [io.EOF] together with the last data if it can.
type Body struct {
	from     *bufio.Reader
	left     int64     // -1 if the length is unknown
	chunks   io.Reader // nil unless the body is chunked
	trailer  *http.Header
	err      error
	complete atomic.Bool
}

func (b *Body) begin(from *bufio.Reader, f framing, trailer *http.Header) {
	b.from = from
	b.left = f.length
	b.trailer = trailer
	b.chunks = nil
	b.err = nil
	b.complete.Store(false)
	if f.chunked {
		b.chunks = httputil.NewChunkedReader(from)
	}
}

func (b *Body) Read(p []byte) (n int, err error) {
	switch {
	case b.err != nil:
		return 0, b.err
	case b.chunks != nil:
		n, err = b.chunks.Read(p)
		if err == io.EOF {
			err = b.readTrailer()
		}
	case b.left < 0:
		n, err = b.from.Read(p)
	default:
		n, err = b.from.Read(p[:min(int64(len(p)), b.left)])
		b.left -= int64(n)
		err = unexpectedEOF(err)
		if b.left == 0 {
			err = io.EOF
		}
	}
	b.err = err
	if err == io.EOF {
		b.complete.Store(true)
	}
	return n, err
}

// readTrailer reads what follows the last chunk. It returns io.EOF if that is valid.
func (b *Body) readTrailer() error {
	next, err := b.from.Peek(2)
	if err != nil {
		return unexpectedEOF(err)
	}
	if string(next) == "\r\n" {
		_, _ = b.from.Discard(2) // they are buffered
		return io.EOF
	}
	p := newParser(maxTrailer)
	defer p.release()
	fields, _, err := p.readFields(b.from)
	switch {
	case err != nil:
		return fmt.Errorf("invalid trailer: %w", err)
	case p.sawBareLF: // a recipient that requires CRLF would take the next message for more of the trailer
		return errors.New("invalid trailer: a line ends without CR")
	case *b.trailer == nil:
		*b.trailer = fields
	default:
		maps.Copy(*b.trailer, fields)
	}
	return io.EOF
}

// Complete reports whether Read has returned [io.EOF]. It may be called during a read.
func (b *Body) Complete() bool { return b.complete.Load() }

// Close does nothing. A connection whose body is not complete must be closed.
func (b *Body) Close() error { return nil }
