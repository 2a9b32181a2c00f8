package headers

import (
	"net/http"
	"strings"
)

// TraceID returns the trace ID of a valid W3C traceparent field, or "".
func TraceID(h http.Header) string {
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
