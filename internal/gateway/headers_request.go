package gateway

import (
	"errors"
	"net/http"
	"net/url"
	"regexp"
	"strconv"
	"strings"

	"golang.org/x/net/http/httpguts"
)

// checkRequest returns an error for the malformed requests that net/http accepts. Some of them would
// corrupt an HTTP/1.1 request line.
func checkRequest(r *http.Request) error {
	switch {
	case !httpguts.ValidHeaderFieldName(r.Method):
		return errors.New("invalid method")
	case !validHost(r.Host):
		return errors.New("invalid host or port")
	case r.URL.Opaque != "", strings.Contains(r.RequestURI, " "),
		r.URL.Path == "*" && r.Method != http.MethodOptions:
		return errors.New("invalid path")
	}
	for _, value := range r.Header["Content-Length"] {
		if n, err := strconv.ParseUint(value, 10, 63); err != nil || int64(n) != r.ContentLength {
			return errors.New("the body does not match its Content-Length")
		}
	}
	return nil
}

func validHost(host string) bool {
	afterIPv6 := host
	if strings.HasPrefix(host, "[") {
		_, afterIPv6, _ = strings.Cut(host, "]")
	}
	_, port, _ := strings.Cut(afterIPv6, ":")
	return httpguts.ValidHostHeader(host) && strings.TrimLeft(port, "0123456789") == ""
}

// keepPathEscaping makes net/http send the path of u with the escapes that the client used. By default
// it decodes them all, including %2F, if the path also has a character that should have been escaped.
func keepPathEscaping(u *url.URL) {
	raw := u.RawPath
	if raw == "" {
		return
	}
	if !strings.HasPrefix(raw, "//") { // otherwise it would be taken for a host name
		u.Opaque = raw
	}
	// RawPath applies without Opaque, and when a prefix is added.
	u.RawPath = unescapedPathChars.ReplaceAllStringFunc(raw, url.PathEscape)
}

var unescapedPathChars = regexp.MustCompile(`[^\w.~!$&'()*+,;=:@/%[\]-]+`)
