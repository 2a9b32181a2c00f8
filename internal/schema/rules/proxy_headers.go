package rules

import "net/http"

// ProxyHeaders are the fields that show that a request has passed through a proxy.
var ProxyHeaders = []string{"Forwarded", "X-Forwarded-For", "X-Real-Ip", "Via"}

// RemoveProxyHeaders prepares a call for a plaintext listener of a gateway. That would otherwise take the
// caller for a proxy, and refuse the service's built-in name to the caller's own client.
func RemoveProxyHeaders(h http.Header) {
	for _, name := range ProxyHeaders {
		delete(h, name)
	}
}
