package balance

import (
	"net"
	"net/http"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/remote"
)

// SilenceLimit returns how long an instance's machine may leave a request unacknowledged on an HTTP/1.1 connection, or 0 for no
// limit. A lost machine sends no reset, so its idle connections would otherwise hold their next requests until those time out.
// The limit would also end an upload or a tunnel that a working instance reads slowly.
func SilenceLimit(req *http.Request) time.Duration {
	hasBody := req.Body != nil && req.Body != http.NoBody
	if hasBody || req.Header["Upgrade"] != nil {
		return 0
	}
	return remote.UserTimeout
}

// SetSilenceLimit applies a result of [SilenceLimit] to a TCP connection, or to TLS over one. It has effect only on Linux.
func SetSilenceLimit(c net.Conn, limit time.Duration) {
	if secured, ok := c.(interface{ NetConn() net.Conn }); ok {
		c = secured.NetConn()
	}
	if tcp, ok := c.(*net.TCPConn); ok {
		setUserTimeout(tcp, limit)
	}
}
