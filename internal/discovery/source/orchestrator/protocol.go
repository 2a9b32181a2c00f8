package orchestrator

import (
	"strings"

	"github.com/fairlead-platform/fairlead/view"
)

// ProtocolOf returns the protocol of a port, or "" if it is not known. Without an appProtocol it follows
// the names grpc, http2 and h2c, which may have a suffix such as "-api". Other names are not trusted, because
// "tcp" is a common name for an HTTP port.
func ProtocolOf(appProtocol, portName string) view.Protocol {
	if prefix, _, _ := strings.Cut(portName, "-"); appProtocol == "" && !strings.HasPrefix(portName, "grpc-web") {
		if prefix == "grpc" || prefix == "http2" || prefix == "h2c" {
			appProtocol = prefix
		}
	}
	switch strings.TrimPrefix(strings.ToLower(appProtocol), "kubernetes.io/") {
	case "http", "ws", "grpc-web":
		return view.HTTP
	case "h2c", "http2":
		return view.HTTP2
	case "grpc":
		return view.GRPC
	case "tcp", "tls", "https", "wss", "grpcs", "mongo", "mongodb", "mysql", "postgres", "postgresql", "redis":
		return view.TCP // proxies can only pass these through
	}
	return ""
}
