package gateway

import (
	"iter"
	"net/http"
	"net/textproto"
	"strings"

	"golang.org/x/net/http/httpguts"
)

// The headers*.go files decide which HTTP fields cross the gateway. Field names must be in canonical form.

// reservedPrefix starts the names of the fields that only a gateway may set.
const reservedPrefix = "Fairlead-"

// firstValue is [http.Header.Get] for a name that is already canonical.
func firstValue(h http.Header, name string) string {
	if values := h[name]; len(values) > 0 {
		return values[0]
	}
	return ""
}

// hopByHop reports whether a field applies to one connection, given the Connection header's values.
func hopByHop(name string, connection []string) bool {
	switch name {
	case "Connection", "Proxy-Connection", "Keep-Alive", "Proxy-Authenticate", "Proxy-Authorization",
		"Te", "Trailer", "Transfer-Encoding", "Upgrade":
		return true
	}
	return httpguts.HeaderValuesContainsToken(connection, name)
}

// copyResponseHeaders copies end-to-end fields, except those with which an instance could impersonate the
// gateway. The values are shared.
func copyResponseHeaders(dst, src http.Header) {
	connection := src["Connection"]
	for name, values := range src {
		if !hopByHop(name, connection) && !strings.HasPrefix(name, reservedPrefix) {
			dst[name] = values
		}
	}
}

// allowedTrailer reports whether a field may be forwarded as a trailer, given the Connection header's
// values. Framing, routing, authentication and content fields may not, because a recipient might
// merge trailers into the header (RFC 9110, 6.5.1).
func allowedTrailer(name string, connection []string) bool {
	switch name {
	case "Cookie", "Set-Cookie", "X-Request-Id":
		return false
	}
	return httpguts.ValidHeaderFieldName(name) && httpguts.ValidTrailerHeader(name) &&
		!setByProxies(name) && !hopByHop(name, connection)
}

// requestedUpgrade returns the protocols to which r asks to switch, or "". It omits h2c, because
// the requests in such a tunnel would bypass the gateway.
func requestedUpgrade(r *http.Request) string {
	if r.ContentLength != 0 || !httpguts.HeaderValuesContainsToken(r.Header["Connection"], "upgrade") {
		return ""
	}
	var protocols []string
	for p := range listElements(r.Header["Upgrade"]) {
		if !strings.EqualFold(p, "h2c") {
			protocols = append(protocols, p)
		}
	}
	return strings.Join(protocols, ", ")
}

// acceptsUpgrade reports whether a response selects at least one protocol, and only requested ones.
func acceptsUpgrade(response http.Header, requested string) (ok bool) {
	for p := range listElements(response["Upgrade"]) {
		if ok = httpguts.HeaderValuesContainsToken([]string{requested}, p); !ok {
			break
		}
	}
	return ok
}

// listElements yields the non-empty elements of a comma-separated field.
func listElements(values []string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for e := range strings.SplitSeq(strings.Join(values, ","), ",") {
			if e = textproto.TrimString(e); e != "" && !yield(e) {
				return
			}
		}
	}
}

// traceIDOf returns the trace ID of a valid W3C traceparent field, or "".
func traceIDOf(h http.Header) string {
	values := h["Traceparent"]
	if len(values) != 1 {
		return ""
	}
	version, rest, _ := strings.Cut(values[0], "-")
	trace, rest, _ := strings.Cut(rest, "-")
	parent, rest, _ := strings.Cut(rest, "-")
	flags, _, extended := strings.Cut(rest, "-")
	validVersion := isHex(version, 2) && version != "ff" && (version != "00" || !extended)
	if !validVersion || !isID(trace, 32) || !isID(parent, 16) || !isHex(flags, 2) {
		return ""
	}
	return trace
}

func isHex(s string, digits int) bool {
	return len(s) == digits && strings.TrimLeft(s, "0123456789abcdef") == ""
}

func isID(s string, digits int) bool { return isHex(s, digits) && strings.TrimLeft(s, "0") != "" }
