package http1

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"net/textproto"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/net/http/httpguts"
)

// Request is a request with its storage, which can be used again for the next one.
type Request struct {
	http.Request
	Spelling Spelling
	body     Body
}

// Complete reports whether the body has been read to its end. It may be called during a read.
func (r *Request) Complete() bool { return r.ContentLength == 0 || r.body.Complete() }

// Read reads the head of a request, which may have limit bytes. r.Header must be an empty map. The fields that an
// [http.Server] derives from the connection are left as they are.
func (r *Request) Read(from *bufio.Reader, limit int) error {
	p := newParser(limit)
	defer p.release()
	line, err := p.readLine(from)
	if err != nil {
		return err
	}
	// Another protocol is refused without waiting for an empty line.
	if r.Proto, r.ProtoMinor, err = parseVersion(line[max(0, len(line)-len("HTTP/1.1")):]); err != nil {
		return err
	}
	r.ProtoMajor = 1
	for len(line) > 0 {
		if line, err = p.readLine(from); err != nil {
			return err
		}
	}
	if err := p.parse(); err != nil {
		return err
	}
	if p.numFields() > MaxFields {
		return ErrTooLarge
	}
	method := len(p.text)
	p.text = append(p.text, p.request.Method()...)
	target := len(p.text)
	p.text = append(p.text, p.request.RequestURI()...)
	text := string(p.text)
	r.Method = text[method:target]
	r.RequestURI = text[target:]
	r.Spelling = p.addFields(r.Header, text)
	if err := r.resolveTarget(); err != nil {
		return err
	}
	return r.frame(from)
}

func parseVersion(text []byte) (proto string, minor int, _ error) {
	if string(text) == "HTTP/1.1" {
		return "HTTP/1.1", 1, nil
	}
	proto = string(text)
	major, minor, ok := http.ParseHTTPVersion(proto)
	switch {
	case !ok:
		return "", 0, fmt.Errorf("malformed HTTP version %q", proto)
	case major != 1:
		return "", 0, ErrUnsupportedVersion
	}
	return proto, minor, nil
}

// resolveTarget sets URL and Host. The authority of an absolute target replaces the Host field (RFC 9112, 3.2.2).
func (r *Request) resolveTarget() (err error) {
	authorityOnly := r.Method == http.MethodConnect && !strings.HasPrefix(r.RequestURI, "/")
	if authorityOnly {
		r.URL, err = url.ParseRequestURI("http://" + r.RequestURI)
	} else {
		r.URL, err = url.ParseRequestURI(r.RequestURI)
	}
	if err != nil {
		return err
	}
	if authorityOnly {
		r.URL.Scheme = ""
	}
	hosts := r.Header["Host"]
	delete(r.Header, "Host")
	r.Host = r.URL.Host
	switch {
	case len(hosts) == 0 && r.ProtoMinor == 0:
	case len(hosts) != 1 || !httpguts.ValidHostHeader(hosts[0]):
		return errors.New("missing, repeated or malformed Host header")
	case r.Host == "":
		r.Host = hosts[0]
	}
	return nil
}

// frame sets the fields that describe the body and the connection.
func (r *Request) frame(from *bufio.Reader) error {
	f, err := framingOf(r.Header, r.ProtoMinor)
	if err != nil {
		return err
	}
	r.Close = wantsClose(r.Header, r.ProtoMinor)
	r.ContentLength = max(0, f.length)
	r.TransferEncoding = nil
	r.Trailer = f.trailer
	if f.chunked {
		r.ContentLength = -1
		r.TransferEncoding = []string{"chunked"}
	}
	r.Body = http.NoBody
	if r.ContentLength != 0 {
		r.body.begin(from, f, &r.Trailer)
		r.Body = &r.body
	}
	return nil
}

// Response is a response with its storage.
type Response struct {
	http.Response
	Spelling Spelling
	body     Body
}

// Complete reports whether the body has been read to its end. It may be called during a read.
func (r *Response) Complete() bool { return r.Response.Body == http.NoBody || r.body.Complete() }

// Read reads the head of the response to a request with the given method. The head may have limit bytes.
func (r *Response) Read(from *bufio.Reader, method string, limit int) error {
	if _, err := from.Peek(1); err != nil { // the wait can be long, and needs no scratch space
		return unexpectedEOF(err)
	}
	p := newParser(limit)
	defer p.release()
	line, err := p.readLine(from)
	if err != nil {
		return err
	}
	if err := r.parseStatus(p, line); err != nil {
		return err
	}
	if r.Header, r.Spelling, err = p.readFields(from); err != nil {
		return err
	}
	return r.frame(from, method)
}

// parseStatus parses the first line, which is all that p has read.
func (r *Response) parseStatus(p *parser, line []byte) (err error) {
	if r.Proto, r.ProtoMinor, err = parseVersion(line[:min(len(line), len("HTTP/1.1"))]); err != nil {
		return err
	}
	r.ProtoMajor = 1
	rest := bytes.TrimLeft(line[len(r.Proto):], " ")
	switch {
	case string(line[len(r.Proto):]) == " 200 OK":
		r.StatusCode = http.StatusOK
		return nil
	case bytes.HasPrefix(rest, []byte("0")): // fasthttp would take 000 for 200
		return errors.New("malformed status code")
	}
	p.text = append(p.text, "\r\n"...)
	err = p.status.Read(p.collected())
	r.StatusCode = p.status.StatusCode()
	return err
}

func (r *Response) frame(from *bufio.Reader, method string) error {
	f, err := framingOf(r.Header, r.ProtoMinor)
	if err != nil {
		return err
	}
	r.Close = f.ambiguous || wantsClose(r.Header, r.ProtoMinor)
	r.ContentLength = f.length
	r.Trailer = f.trailer
	if f.length == 0 || !HasBody(method, r.StatusCode) {
		r.ContentLength = 0
		r.Body = http.NoBody
		return nil
	}
	if f.length < 0 && !f.chunked {
		r.Close = true
	}
	r.body.begin(from, f, &r.Trailer)
	r.Body = &r.body
	return nil
}

// HasBody reports whether a response can have a body, whatever its header says (RFC 9112, 6.3).
func HasBody(method string, status int) bool {
	return method != http.MethodHead && status >= http.StatusOK && status != http.StatusNoContent && status != http.StatusNotModified
}

// framing is what a header says about its body.
type framing struct {
	length    int64 // -1 if it has none
	chunked   bool
	ambiguous bool        // the sender may disagree, so nothing after this message can be trusted
	trailer   http.Header // the declared names, without values
}

// framingOf interprets h, and removes the fields that describe chunks.
func framingOf(h http.Header, protoMinor int) (framing, error) {
	f := framing{length: -1}
	if lengths := h["Content-Length"]; lengths != nil { // fasthttp refuses a second one
		n, err := strconv.ParseUint(lengths[0], 10, 63)
		if err != nil {
			return f, fmt.Errorf("bad Content-Length %.100q", lengths[0])
		}
		f.length = int64(n)
	}
	codings := h["Transfer-Encoding"]
	if codings == nil {
		return f, nil
	}
	delete(h, "Transfer-Encoding")
	f.ambiguous = protoMinor == 0 || f.length >= 0
	if protoMinor == 0 {
		return f, nil
	}
	if !slices.EqualFunc(codings, []string{"chunked"}, equalASCII) {
		return f, ErrUnsupportedCoding
	}
	f.chunked = true
	f.length = -1
	delete(h, "Content-Length")
	var err error
	f.trailer, err = takeTrailerNames(h)
	return f, err
}

// equalASCII is [strings.EqualFold] without the letters outside ASCII that fold into it, which are longer.
func equalASCII(a, b string) bool { return len(a) == len(b) && strings.EqualFold(a, b) }

func takeTrailerNames(h http.Header) (trailer http.Header, _ error) {
	for name := range strings.SplitSeq(strings.Join(h["Trailer"], ","), ",") {
		switch name = http.CanonicalHeaderKey(textproto.TrimString(name)); {
		case name == "":
		case name == "Transfer-Encoding", name == "Trailer", name == "Content-Length":
			return nil, fmt.Errorf("bad trailer name %q", name)
		case len(trailer) == MaxFields:
			return nil, ErrTooLarge
		case trailer == nil:
			trailer = http.Header{name: nil}
		default:
			trailer[name] = nil
		}
	}
	delete(h, "Trailer")
	return trailer, nil
}

func wantsClose(h http.Header, protoMinor int) bool {
	connection := h["Connection"]
	return httpguts.HeaderValuesContainsToken(connection, "close") ||
		protoMinor == 0 && !httpguts.HeaderValuesContainsToken(connection, "keep-alive")
}
