package gateway

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"net/textproto"
	"strconv"
	"strings"
)

var errMalformed = errors.New("invalid HTTP/1.1 response")

// responseHead is a response's status line and header fields.
type responseHead struct {
	status     int
	protoMinor int
	header     http.Header
}

// readHead reads the head of a final or informational response.
func (c *upstreamConn) readHead() (responseHead, error) {
	c.readLimit = maxResponseHeader + c.br.Buffered()
	defer func() { c.readLimit = -1 }()
	line, err := c.br.ReadSlice('\n')
	if err != nil {
		if errors.Is(err, bufio.ErrBufferFull) {
			err = fmt.Errorf("%w: status line is too long", errMalformed)
		}
		return responseHead{}, err
	}
	h, ok := parseStatusLine(line)
	if !ok {
		return responseHead{}, fmt.Errorf("%w: malformed status line %.40q", errMalformed, line)
	}
	h.header, err = c.readFields()
	return h, err
}

// readFields reads header fields, or trailers, and the empty line after them.
func (c *upstreamConn) readFields() (http.Header, error) {
	c.readErr = nil
	m, err := c.text.ReadMIMEHeader()
	if err == nil {
		return http.Header(m), trimFieldNames(http.Header(m))
	}
	if c.readErr != nil { // the parser would report a truncated line as malformed
		return nil, c.readErr
	}
	if bad, ok := errors.AsType[textproto.ProtocolError](err); ok {
		err = fmt.Errorf("%w: %s", errMalformed, bad)
	}
	return nil, err
}

// trimFieldNames removes spaces before the colon in field names. A proxy must not forward them, and
// textproto leaves them in the key.
func trimFieldNames(h http.Header) error {
	for k, vs := range h {
		if strings.IndexByte(k, ' ') < 0 {
			continue
		}
		name := strings.TrimRight(k, " ")
		if name == "" || strings.IndexByte(name, ' ') >= 0 {
			return fmt.Errorf("%w: malformed header field %.40q", errMalformed, k)
		}
		delete(h, k)
		name = textproto.CanonicalMIMEHeaderKey(name)
		h[name] = append(h[name], vs...)
	}
	return nil
}

// parseStatusLine parses a line such as "HTTP/1.1 200 OK" and reports whether it is valid.
func parseStatusLine(line []byte) (responseHead, bool) {
	line = bytes.TrimRight(line, "\r\n")
	if len(line) < 12 || !bytes.HasPrefix(line, []byte("HTTP/1.")) || line[8] != ' ' {
		return responseHead{}, false
	}
	if len(line) > 12 && line[12] != ' ' {
		return responseHead{}, false
	}
	h := responseHead{protoMinor: int(line[7]) - '0'}
	for _, d := range line[9:12] {
		if d < '0' || d > '9' {
			return responseHead{}, false
		}
		h.status = h.status*10 + int(d-'0')
	}
	return h, (h.protoMinor == 0 || h.protoMinor == 1) && h.status >= 100
}

// framing describes how a response body is delimited.
type framing struct {
	noBody    bool
	chunked   bool
	length    int64 // -1 if unknown
	keepAlive bool  // the connection can be used again
}

// framing determines how the body is delimited. It drops redundant Content-Length headers from h.
func (h responseHead) framing(method string) (framing, error) {
	f := framing{length: -1, keepAlive: h.protoMinor == 1}
	for _, v := range h.header["Connection"] {
		if hasToken(v, "close") {
			f.keepAlive = false
		} else if h.protoMinor == 0 && hasToken(v, "keep-alive") {
			f.keepAlive = true
		}
	}
	if te := h.header["Transfer-Encoding"]; len(te) > 0 {
		if len(te) > 1 || !strings.EqualFold(textproto.TrimString(te[0]), "chunked") {
			return f, fmt.Errorf("%w: unsupported Transfer-Encoding %q", errMalformed, te)
		}
		f.chunked = true
		// Transfer-Encoding overrides Content-Length.
		if _, both := h.header["Content-Length"]; both {
			delete(h.header, "Content-Length")
			f.keepAlive = false
		}
	}
	if cl := h.header["Content-Length"]; len(cl) > 0 {
		n, err := parseContentLength(cl)
		if err != nil {
			return f, err
		}
		f.length = n
		h.header["Content-Length"] = cl[:1]
	}
	f.noBody = method == http.MethodHead || h.status < 200 || h.status == http.StatusNoContent || h.status == http.StatusNotModified
	if f.noBody {
		f.chunked = false
	} else if !f.chunked && f.length < 0 {
		f.keepAlive = false
	}
	return f, nil
}

func parseContentLength(vs []string) (int64, error) {
	first := textproto.TrimString(vs[0])
	for _, v := range vs[1:] {
		if textproto.TrimString(v) != first {
			return 0, fmt.Errorf("%w: conflicting Content-Length values %q", errMalformed, vs)
		}
	}
	n, err := strconv.ParseUint(first, 10, 63)
	if err != nil {
		return 0, fmt.Errorf("%w: malformed Content-Length %.40q", errMalformed, first)
	}
	return int64(n), nil
}

// hasToken reports whether a comma-separated list contains token, ignoring case.
func hasToken(list, token string) bool {
	for part := range strings.SplitSeq(list, ",") {
		if strings.EqualFold(textproto.TrimString(part), token) {
			return true
		}
	}
	return false
}

// hopByHop reports whether key is a standard hop-by-hop header.
func hopByHop(key string) bool {
	switch key {
	case "Connection", "Proxy-Connection", "Keep-Alive", "Proxy-Authenticate", "Proxy-Authorization",
		"Te", "Trailer", "Transfer-Encoding", "Upgrade":
		return true
	}
	return false
}

// connectionHeaders returns the additional hop-by-hop fields listed in a Connection header, or nil.
func connectionHeaders(connection []string) map[string]bool {
	var out map[string]bool
	for _, v := range connection {
		for part := range strings.SplitSeq(v, ",") {
			k := textproto.TrimString(part)
			if k == "" || strings.EqualFold(k, "close") || strings.EqualFold(k, "keep-alive") || strings.EqualFold(k, "upgrade") {
				continue
			}
			if out == nil {
				out = map[string]bool{}
			}
			out[textproto.CanonicalMIMEHeaderKey(k)] = true
		}
	}
	return out
}

func writeField(w *bufio.Writer, k, v string) {
	w.WriteString(k)
	w.WriteString(": ")
	w.WriteString(v)
	w.WriteString("\r\n")
}
