package reconnect

import (
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
)

const (
	// HeartbeatInterval is the default time between a client's heartbeats.
	HeartbeatInterval = time.Second
	// IdleTimeout ends a stream on which nothing is received.
	IdleTimeout = 3 * time.Second
	// AdmissionTimeout is how long a reachable server may take to accept a stream.
	AdmissionTimeout = 15 * time.Second
	// MaxMessageSize limits a received message, in bytes.
	MaxMessageSize = 256 << 20
)

// windowSize is the HTTP/2 flow-control window of each stream and connection, in bytes.
const windowSize = 1 << 20

// DialOptions returns the options for a connection with long-lived streams. Its flow-control windows are
// fixed: to size them dynamically, gRPC would answer nearly every update with a ping.
func DialOptions() []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(MaxMessageSize)),
		grpc.WithStaticStreamWindowSize(windowSize), grpc.WithStaticConnWindowSize(windowSize),
	}
}

// DialTarget converts an address to a gRPC target.
func DialTarget(address string) string {
	if strings.Contains(address, "://") || strings.HasPrefix(address, "unix:") {
		return address
	}
	return "passthrough:///" + address
}

// IsSecure reports whether the connection to p provides privacy and integrity, as mutual TLS does.
func IsSecure(p *peer.Peer) bool {
	info, ok := p.AuthInfo.(interface {
		GetCommonAuthInfo() credentials.CommonAuthInfo
	})
	return ok && info.GetCommonAuthInfo().SecurityLevel == credentials.PrivacyAndIntegrity
}
