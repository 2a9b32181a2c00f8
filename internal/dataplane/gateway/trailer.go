package gateway

import (
	"maps"
	"net/http"
	"slices"
	"strings"
)

// allowedTrailer reports whether a field may be forwarded as a trailer. Framing, routing,
// authentication and content fields may not, because a recipient might merge trailers into the header
// (RFC 9110, 6.5.1).
func allowedTrailer(key string) bool {
	switch key {
	case "Host", "Authorization", "Www-Authenticate", "Cookie", "Set-Cookie", "Expect", "Range", "Max-Forwards", "Cache-Control", "Pragma",
		"Forwarded", "X-Request-Id", "X-Real-Ip":
		return false
	}
	for _, prefix := range []string{"Content-", "If-", "X-Forwarded-", "Fairlead-"} {
		if strings.HasPrefix(key, prefix) {
			return false
		}
	}
	return !hopByHop(key)
}

// trailerNames returns the sorted names of the request trailers to forward. Undeclared ones appear
// only after the body has been read.
func (b *requestBody) trailerNames() []string {
	var keys []string
	for _, k := range slices.Sorted(maps.Keys(b.trailer)) {
		if allowedTrailer(k) && !b.hopByHop[k] {
			keys = append(keys, k)
		}
	}
	return keys
}

// initTrailers records the request's declared trailers.
func (b *requestBody) initTrailers(r *http.Request) {
	b.trailer, b.hopByHop = r.Trailer, connectionHeaders(r.Header["Connection"])
	b.declaredTrailers = strings.Join(b.trailerNames(), ", ")
}
