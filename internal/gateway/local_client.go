package gateway

import (
	"net/http"
	"net/netip"
	"slices"
	"strings"
)

// A service has its built-in names without asking for them, and anyone can put one in a Host header. The public
// listeners therefore serve them only to local clients.

// mayUseBuiltInNames reports whether r came to the internal listener, or from a local client.
func mayUseBuiltInNames(r *http.Request) bool {
	l := listenerOf(r)
	if l.kind == InternalListener {
		return true
	}
	if !l.isLocal(r.RemoteAddr) {
		return false
	}
	if !isProxied(r.Header) {
		return true
	}
	// These need not be trusted, because a false address can only make its request count as remote.
	clients := forwardedFor(r.Header)
	return len(clients) > 0 && !slices.ContainsFunc(clients, func(address string) bool { return !l.isLocal(address) })
}

// isLocal reports whether an IP address, which may have a port, is on loopback or in a local network.
func (l servedListener) isLocal(address string) bool {
	a, err := netip.ParseAddrPort(address)
	ip := a.Addr()
	if err != nil {
		ip, _ = netip.ParseAddr(strings.Trim(address, "[]")) // an invalid one is in no network
	}
	ip = ip.Unmap().WithZone("")
	return ip.IsLoopback() || slices.ContainsFunc(l.local, func(n netip.Prefix) bool { return unmapPrefix(n).Contains(ip) })
}

// forwardedFor returns every client that proxies have named in a request's header.
func forwardedFor(h http.Header) []string {
	clients := slices.Collect(listElements(slices.Concat(h["X-Forwarded-For"], h["X-Real-Ip"])))
	for element := range listElements(h["Forwarded"]) {
		client := "unknown"
		for pair := range strings.SplitSeq(strings.ToLower(element), ";") {
			if value, ok := strings.CutPrefix(strings.TrimSpace(pair), "for="); ok {
				client = strings.Trim(value, `"`)
			}
		}
		clients = append(clients, client)
	}
	return clients
}
