package http1

import (
	"errors"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/net/http/httpguts"
)

// ErrUnsendable means that a request's method, target or host would corrupt its head.
var ErrUnsendable = errors.New("invalid method, target or host")

// AppendRequest appends the head of an HTTP/1.1 request. Its body must follow in chunks if r.ContentLength is negative.
func AppendRequest(b []byte, r *http.Request, spelling Spelling) ([]byte, error) {
	target := r.URL.RequestURI()
	host := r.Host
	if host == "" {
		host = r.URL.Host
	}
	if !httpguts.ValidHeaderFieldName(r.Method) || !validTarget(target) || !httpguts.ValidHostHeader(host) {
		return b, ErrUnsendable
	}
	b = append(b, r.Method...)
	b = append(b, ' ')
	b = append(b, target...)
	b = append(b, " HTTP/1.1\r\n"...)
	b = AppendField(b, spelling.of("Host"), host)
	b = AppendFields(b, r.Header, spelling, func(name string) bool {
		return name == "Host" || name == "Content-Length" || name == "Transfer-Encoding" || name == "Trailer"
	})
	switch {
	case r.ContentLength < 0:
		b = AppendField(b, spelling.of("Transfer-Encoding"), "chunked")
		if names := slices.DeleteFunc(slices.Sorted(maps.Keys(r.Trailer)), isForbiddenTrailer); len(names) > 0 {
			b = AppendField(b, spelling.of("Trailer"), strings.Join(names, ","))
		}
	case r.ContentLength > 0 || expectsBody(r.Method) || r.Header["Content-Length"] != nil:
		b = AppendLength(b, spelling, r.ContentLength)
	}
	return append(b, "\r\n"...), nil
}

func validTarget(target string) bool {
	for i := range len(target) {
		if target[i] <= ' ' || target[i] == 0x7f {
			return false
		}
	}
	return true
}

// expectsBody reports whether servers may refuse a request with this method that does not state its length.
func expectsBody(method string) bool {
	return method == http.MethodPost || method == http.MethodPut || method == http.MethodPatch
}

// HeaderSize returns the number of bytes that the fields of h take in a head.
func HeaderSize(h http.Header) (size int) {
	for name, values := range h {
		for _, value := range values {
			size += len(name) + len(value) + len(": \r\n")
		}
	}
	return size
}

// AppendStatus appends the first line of a response.
func AppendStatus(b []byte, protoMinor, status int) []byte {
	if protoMinor == 0 {
		b = append(b, "HTTP/1.0 "...)
	} else {
		b = append(b, "HTTP/1.1 "...)
	}
	b = strconv.AppendInt(b, int64(status), 10)
	b = append(b, ' ')
	b = append(b, http.StatusText(status)...)
	return append(b, "\r\n"...)
}

// AppendFields appends the fields of h in the order of their names. It omits those for which skip is true, and
// invalid names.
func AppendFields(b []byte, h http.Header, spelling Spelling, skip func(name string) bool) []byte {
	type field struct {
		name   string
		values []string
	}
	fields := make([]field, 0, 24)
	for name, values := range h {
		if !skip(name) && httpguts.ValidHeaderFieldName(name) {
			fields = append(fields, field{name, values})
		}
	}
	slices.SortFunc(fields, func(a, b field) int { return strings.Compare(a.name, b.name) })
	for _, f := range fields {
		name := spelling.of(f.name)
		for _, value := range f.values {
			b = AppendField(b, name, value)
		}
	}
	return b
}

var newlinesToSpaces = strings.NewReplacer("\n", " ", "\r", " ")

// AppendField appends one field, whose name must be valid.
func AppendField(b []byte, name, value string) []byte {
	if strings.IndexByte(value, '\n') >= 0 || strings.IndexByte(value, '\r') >= 0 {
		value = newlinesToSpaces.Replace(value)
	}
	b = append(b, name...)
	b = append(b, ": "...)
	b = append(b, value...)
	return append(b, "\r\n"...)
}

// AppendLength appends a Content-Length field.
func AppendLength(b []byte, spelling Spelling, length int64) []byte {
	b = append(b, spelling.of("Content-Length")...)
	b = append(b, ": "...)
	b = strconv.AppendInt(b, length, 10)
	return append(b, "\r\n"...)
}

// AppendChunkSize appends the line that precedes a chunk of n bytes. CRLF must follow the chunk.
func AppendChunkSize(b []byte, n int) []byte {
	return append(strconv.AppendInt(b, int64(n), 16), "\r\n"...)
}

// AppendLastChunk appends the end of a chunked body.
func AppendLastChunk(b []byte, trailer http.Header) []byte {
	b = AppendChunkSize(b, 0)
	b = AppendFields(b, trailer, nil, isForbiddenTrailer)
	return append(b, "\r\n"...)
}

func isForbiddenTrailer(name string) bool { return !httpguts.ValidTrailerHeader(name) }
