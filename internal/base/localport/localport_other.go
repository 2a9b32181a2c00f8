//go:build !linux

package localport

import (
	"context"
	"io"
	"net"
	"net/netip"
)

// Announce does nothing, because only Linux runs instances.
func Announce(netip.AddrPort, Server) (io.Closer, error) { return io.NopCloser(nil), nil }

// Dial returns [ErrUnannounced].
func Dial(context.Context, netip.AddrPort) (net.Conn, error) { return nil, ErrUnannounced }
