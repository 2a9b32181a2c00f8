// Package http1 reads and writes HTTP/1.x messages with few allocations. It uses the types of net/http, so that
// one piece of code can handle a request in any version of HTTP.
//
// fasthttp parses the heads of messages, and net/http their chunks. Neither sees a message that this package
// writes: a proxy frames every body anew, so the two sides of it cannot disagree about where one ends.
package http1

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"

	"github.com/valyala/fasthttp"
)

// MaxFields limits the number of fields in a request's header.
const MaxFields = 500

var (
	// ErrTooLarge means that a head or a trailer exceeds its limit.
	ErrTooLarge = errors.New("the header is too large")
	// ErrUnsupportedCoding means that a message has a transfer coding other than chunked.
	ErrUnsupportedCoding = errors.New("unsupported transfer encoding")
	// ErrUnsupportedVersion means that a message is not in HTTP/1.x.
	ErrUnsupportedVersion = errors.New("unsupported protocol version")
)

// Spelling lists the field names that a message did not send in their canonical form.
type Spelling []string

// of returns a canonical name as it was sent.
func (s Spelling) of(name string) string {
	for _, sent := range s {
		if len(sent) == len(name) && strings.EqualFold(sent, name) {
			return sent
		}
	}
	return name
}

// parser holds the scratch space for reading one head.
type parser struct {
	text      []byte // the lines read so far, each ending in CRLF
	left      int    // bytes until the limit
	sawBareLF bool

	source  bytes.Reader
	input   *bufio.Reader // over source, and large enough for all of it
	request fasthttp.RequestHeader
	status  fasthttp.ResponseHeader
	ends    []int // the offset in text after each field's name, and after its value
}

// usualHead is the size in bytes of the largest head whose scratch space is kept for another.
const usualHead = 16 << 10

var parsers = sync.Pool{New: func() any {
	p := &parser{input: bufio.NewReaderSize(nil, usualHead)}
	// Otherwise fasthttp would merge, drop or rename some fields.
	p.request.DisableSpecialHeader()
	p.request.DisableNormalizing()
	return p
}}

func newParser(limit int) *parser {
	p := parsers.Get().(*parser)
	p.text = p.text[:0]
	p.left = limit
	p.sawBareLF = false
	return p
}

func (p *parser) release() {
	if cap(p.text) <= usualHead {
		parsers.Put(p)
	}
}

// readLine appends a line to p.text, and returns it without its end, which may be a bare LF (RFC 9112, 2.2).
func (p *parser) readLine(r *bufio.Reader) ([]byte, error) {
	start := len(p.text)
	for {
		part, err := r.ReadSlice('\n')
		p.left -= len(part)
		if p.left < 0 {
			return nil, ErrTooLarge
		}
		p.text = append(p.text, part...)
		if err == nil {
			break
		}
		if err != bufio.ErrBufferFull {
			return nil, unexpectedEOF(err)
		}
	}
	end := len(p.text) - 1
	if end > start && p.text[end-1] == '\r' {
		end--
	} else {
		p.sawBareLF = true
	}
	p.text = append(p.text[:end], "\r\n"...)
	return p.text[start:end], nil
}

func unexpectedEOF(err error) error {
	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}

// collected returns a reader from which fasthttp can take all of p.text at once.
func (p *parser) collected() *bufio.Reader {
	if p.input.Size() < len(p.text) {
		p.input = bufio.NewReaderSize(nil, len(p.text))
	}
	p.source.Reset(p.text)
	p.input.Reset(&p.source)
	return p.input
}

// parse parses p.text as the head of a request, and locates its fields. It leaves their names and values in p.text.
func (p *parser) parse() error {
	// fasthttp requires this field, in exactly this spelling. The caller checks any that the message has.
	p.text = append(p.text[:len(p.text)-len("\r\n")], "Host: -\r\n\r\n"...)
	if err := p.request.Read(p.collected()); err != nil {
		return err
	}
	p.text = p.text[:0]
	p.ends = p.ends[:0]
	for name, value := range p.request.AllInOrder() {
		if bytes.IndexByte(name, ' ') >= 0 {
			return fmt.Errorf("invalid field name %.100q", name)
		}
		p.text = append(p.text, name...)
		p.ends = append(p.ends, len(p.text))
		p.text = append(p.text, value...)
		p.ends = append(p.ends, len(p.text))
	}
	p.ends = p.ends[:len(p.ends)-2] // without the added field
	return nil
}

// numFields returns the number of fields that parse has found.
func (p *parser) numFields() int { return len(p.ends) / 2 }

// addFields adds the fields that parse has found to h. text is a copy of p.text, which all of them share.
func (p *parser) addFields(h http.Header, text string) (spelling Spelling) {
	values := make([]string, p.numFields())
	start := 0
	for i := range values {
		sent := text[start:p.ends[2*i]]
		start = p.ends[2*i+1]
		values[i] = text[p.ends[2*i]:start]
		name := http.CanonicalHeaderKey(sent)
		if earlier := h[name]; earlier != nil {
			h[name] = append(earlier, values[i])
			continue
		}
		h[name] = values[i : i+1 : i+1]
		if name != sent {
			if spelling == nil {
				spelling = make(Spelling, 0, len(values)-i)
			}
			spelling = append(spelling, sent)
		}
	}
	return spelling
}

// readFields reads the fields of a response or a trailer. fasthttp keeps fields as they were sent only in a request,
// so they are parsed after a request line.
func (p *parser) readFields(r *bufio.Reader) (http.Header, Spelling, error) {
	p.text = append(p.text[:0], "GET / HTTP/1.1\r\n"...)
	for {
		line, err := p.readLine(r)
		if err != nil {
			return nil, nil, err
		}
		if len(line) == 0 {
			break
		}
		if err := p.trimName(line); err != nil {
			return nil, nil, err
		}
	}
	if err := p.parse(); err != nil {
		return nil, nil, err
	}
	h := make(http.Header, p.numFields())
	return h, p.addFields(h, string(p.text)), nil
}

// trimName removes any spaces before the colon in the last line of p.text, as a proxy must (RFC 9112, 5.1).
func (p *parser) trimName(line []byte) error {
	colon := bytes.IndexByte(line, ':')
	continuation := line[0] == ' ' || line[0] == '\t'
	if colon <= 0 || continuation || line[colon-1] != ' ' {
		return nil
	}
	name := bytes.TrimRight(line[:colon], " ")
	if bytes.EqualFold(name, []byte("Content-Length")) || bytes.EqualFold(name, []byte("Transfer-Encoding")) {
		return fmt.Errorf("invalid field name %q", line[:colon]) // the sender may not have meant it as framing
	}
	start := len(p.text) - len("\r\n") - len(line)
	p.text = append(p.text[:start+len(name)], p.text[start+colon:]...)
	return nil
}
