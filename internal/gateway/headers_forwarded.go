package gateway

import (
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"

	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

// TrustedProxies lists the networks whose statements about a request's origin are accepted.
type TrustedProxies []netip.Prefix

func (t TrustedProxies) contains(ip string) bool {
	if len(t) == 0 {
		return false
	}
	addr, err := netip.ParseAddr(ip)
	addr = addr.Unmap().WithZone("")
	return err == nil && slices.ContainsFunc(t, func(p netip.Prefix) bool { return p.Contains(addr) })
}

// ContainsPeer reports whether the IP:PORT address is in one of the networks.
func (t TrustedProxies) ContainsPeer(address string) bool { return t.contains(peerIP(address)) }

// ClientIP returns the nearest address in r's chain of proxies that is not a trusted proxy.
func (t TrustedProxies) ClientIP(r *http.Request) string {
	ip := peerIP(r.RemoteAddr)
	for _, previous := range slices.Backward(slices.Collect(listElements(r.Header["X-Forwarded-For"]))) {
		if a, err := netip.ParseAddrPort(previous); err == nil { // some proxies add the port
			previous = a.Addr().String()
		}
		if _, err := netip.ParseAddr(previous); err != nil || !t.contains(ip) {
			break
		}
		ip = previous
	}
	return ip
}

// Rewrite turns r.Header into the header to send to an instance. It removes hop-by-hop fields and
// invalid trace context. It extends the forwarding fields of a trusted peer, and replaces any other's.
func (t TrustedProxies) Rewrite(r *http.Request) {
	h, peer := r.Header, peerIP(r.RemoteAddr)
	trusted := t.contains(peer)
	cleanHeaders(h, trusted)
	addForwarded(r, peer, trusted)
}

// rewriteFromGateway is like [TrustedProxies.Rewrite] for a request that another region's gateway has
// already rewritten. It keeps the forwarding fields as they are, so the instance sees only one hop.
func rewriteFromGateway(h http.Header) { cleanHeaders(h, true) }

// cleanHeaders removes the fields that an instance must not receive.
func cleanHeaders(h http.Header, trusted bool) {
	connection, te := h["Connection"], h["Te"]
	for name := range h {
		if origin := setByProxies(name); origin && !trusted || !origin && hopByHop(name, connection) {
			delete(h, name)
		}
	}
	if httpguts.HeaderValuesContainsToken(te, "trailers") {
		h["Te"] = teTrailers
	}
	if h["User-Agent"] == nil {
		h["User-Agent"] = nil // suppresses the default of net/http
	}
	if traceIDOf(h) == "" {
		delete(h, "Traceparent")
		delete(h, "Tracestate")
	}
}

var teTrailers = []string{"trailers"}

func addForwarded(r *http.Request, peer string, trusted bool) {
	h, proto, node := r.Header, "http", peer
	if r.TLS != nil {
		proto = "https"
	}
	if strings.Contains(peer, ":") {
		node = `"[` + peer + `]"`
	}
	values := [...]string{ // one allocation for all fields
		appendElement(h["X-Forwarded-For"], peer), r.Host, proto,
		appendElement(h["Forwarded"], "for="+node+`;host="`+r.Host+`";proto=`+proto),
	}
	// Frameworks prefer Forwarded, so starting it here would hide what an earlier proxy reported.
	if !trusted || h["Forwarded"] != nil {
		h["Forwarded"] = values[3:4:4]
	}
	h["X-Forwarded-For"] = values[0:1:1]
	if h["X-Forwarded-Host"] == nil {
		h["X-Forwarded-Host"] = values[1:2:2]
	}
	if h["X-Forwarded-Proto"] == nil {
		h["X-Forwarded-Proto"] = values[2:3:3]
	}
}

func appendElement(values []string, element string) string {
	if list := strings.Join(values, ", "); list != "" {
		return list + ", " + element
	}
	return element
}

// setByProxies reports whether applications expect a field to come from a proxy.
func setByProxies(name string) bool {
	name = rules.Hyphenate(name)
	return name == "Forwarded" || name == "X-Real-Ip" ||
		strings.HasPrefix(name, "X-Forwarded-") || strings.HasPrefix(name, reservedPrefix)
}

// namesField reports whether an application could take name for that of one of the fields.
func namesField(fields http.Header, name string) bool {
	for other := range fields {
		if rules.Hyphenate(other) == rules.Hyphenate(name) {
			return true
		}
	}
	return false
}

// replaceFields sets fields in h, and removes any that could be taken for them. A field without values is only removed.
func replaceFields(h, fields http.Header) {
	if len(fields) == 0 {
		return
	}
	maps.DeleteFunc(h, func(name string, _ []string) bool { return namesField(fields, name) })
	for name, values := range fields {
		if len(values) > 0 {
			h[name] = values
		}
	}
}

// headersForAuthentication returns the part of a request header that an authentication service receives. It lacks the
// fields about the body or the resource, and those with which a client could describe another request.
func headersForAuthentication(request http.Header) http.Header {
	h := request.Clone()
	cleanHeaders(h, false)
	maps.DeleteFunc(h, func(name string, _ []string) bool {
		return slices.ContainsFunc([]string{"X-Original-", "Content-", "If-", "Range", "Expect"}, func(prefix string) bool {
			return strings.HasPrefix(rules.Hyphenate(name), prefix)
		})
	})
	return h
}

// isProxied reports whether a request header claims to have passed through a proxy.
func isProxied(h http.Header) bool {
	return slices.ContainsFunc(rules.ProxyHeaders, func(name string) bool { return h[name] != nil })
}

func peerIP(address string) string {
	if i := strings.LastIndexByte(address, ':'); i >= 0 {
		return strings.Trim(address[:i], "[]")
	}
	return address
}
