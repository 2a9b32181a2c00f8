package logs

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"

	"github.com/klauspost/compress/zstd"
)

// A scanner's buffer starts small, because a query can be in the middle of thousands of small logs.
const (
	minBufferBytes = 4 << 10
	maxBufferBytes = 128 << 10 // unless a line is longer
)

// scanner reads the selected lines of one segment. It redacts them first, so that a pattern cannot probe a secret.
type scanner struct {
	openSegment
	pattern *pattern
	skip    int // the number of selected lines to pass over

	content  io.Reader
	buf      []byte // what has been read
	used     int    // bytes of buf that have been turned into lines
	redacted []byte
	lines    []line
	returned int // of lines
}

func newScanner(s openSegment, p *pattern, skip int) *scanner {
	sc := &scanner{openSegment: s, pattern: p, skip: skip, content: s.file, buf: make([]byte, 0, minBufferBytes)}
	if s.kind == sealed {
		d := decoders.Get().(*zstd.Decoder)
		_ = d.Reset(s.file) // Read returns any error
		sc.content = d
	}
	return sc
}

// next returns the next line, which is valid until the next call, or io.EOF. It returns a last, unterminated line only if
// final is set. Otherwise it can be called again when the file has grown.
func (s *scanner) next(ctx context.Context, final bool) (line, error) {
	for s.returned == len(s.lines) {
		if err := ctx.Err(); err != nil {
			return line{}, err
		}
		block, err := s.readLines(final)
		if err != nil {
			return line{}, err
		}
		s.selectLines(block)
	}
	s.returned++
	return s.lines[s.returned-1], nil
}

// readLines returns one or more lines.
func (s *scanner) readLines(final bool) ([]byte, error) {
	wasFull := len(s.buf) == cap(s.buf)
	s.buf, s.used = append(s.buf[:0], s.buf[s.used:]...), 0
	if wasFull && cap(s.buf) < maxBufferBytes {
		s.buf = slices.Grow(s.buf, 2*cap(s.buf)-len(s.buf))
	}
	for {
		s.buf = slices.Grow(s.buf, 1)
		start := len(s.buf)
		n, err := s.content.Read(s.buf[start:cap(s.buf)])
		s.buf = s.buf[:start+n]
		if i := bytes.LastIndexByte(s.buf[start:], '\n'); i >= 0 {
			s.used = start + i + 1
			return s.buf[:s.used], nil
		}
		if errors.Is(err, io.EOF) && final && len(s.buf) > 0 {
			s.used = len(s.buf)
			return s.buf, nil
		}
		if err != nil {
			return nil, err
		}
	}
}

func (s *scanner) selectLines(block []byte) {
	for s.pattern == nil && s.skip > 0 && len(block) > 0 { // these need no parsing
		_, block, _ = bytes.Cut(block, []byte{'\n'})
		s.skip--
	}
	if s.redact != nil {
		s.redacted = appendRedacted(s.redacted[:0], block, s.redact)
		block = s.redacted
	}
	s.lines = s.pattern.appendSelected(s.lines[:0], block, s.hasNotes)
	s.returned = min(s.skip, len(s.lines))
	s.skip -= s.returned
}

func (s *scanner) close() {
	if d, ok := s.content.(*zstd.Decoder); ok && d.Reset(nil) == nil {
		decoders.Put(d)
	}
	s.file.Close()
}
