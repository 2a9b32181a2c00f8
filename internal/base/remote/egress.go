package remote

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"time"
)

// This file opens connections to addresses that users supply. It checks each IP address at the
// moment of connecting, so a DNS name cannot resolve to one address for the check and another for use.

// ErrDenied is wrapped by the error for an address that a [Dialer] may not connect to.
var ErrDenied = errors.New("address not allowed")

// metadataServices hand out a cloud machine's credentials to any request from that machine.
var metadataServices = []netip.Addr{
	netip.MustParseAddr("169.254.169.254"), netip.MustParseAddr("169.254.170.2"), netip.MustParseAddr("169.254.170.23"),
	netip.MustParseAddr("fd00:ec2::254"), netip.MustParseAddr("fd00:ec2::23"), netip.MustParseAddr("fd20:ce::254"),
	netip.MustParseAddr("100.100.100.200"), netip.MustParseAddr("168.63.129.16"),
}

// IsMetadataService reports whether a cloud hands out credentials at ip.
func IsMetadataService(ip netip.Addr) bool { return slices.Contains(metadataServices, ip) }

// Dialer connects over TCP. The zero value accepts any address except that of a cloud metadata service,
// which suits addresses that an operator chose or whose owner has been verified.
type Dialer struct {
	// RoutableOnly also refuses loopback, link-local and unspecified addresses. Set it for an address
	// from anyone but an operator.
	RoutableOnly bool
	// Deny, if set, refuses further addresses by returning an error.
	Deny func(netip.AddrPort) error

	Timeout, KeepAlive time.Duration // as in net.Dialer
}

// Check returns an error that wraps [ErrDenied] unless d may connect to address.
func (d Dialer) Check(address netip.AddrPort) error {
	ip := address.Addr().Unmap().WithZone("")
	switch {
	case IsMetadataService(ip):
		return fmt.Errorf("%w: %s is a cloud metadata service", ErrDenied, ip)
	case d.RoutableOnly && !ip.IsGlobalUnicast():
		return fmt.Errorf("%w: %s is a loopback, link-local or other non-routable address", ErrDenied, ip)
	case d.Deny != nil:
		if err := d.Deny(netip.AddrPortFrom(ip, address.Port())); err != nil {
			return fmt.Errorf("%w: %w", ErrDenied, err)
		}
	}
	return nil
}

// DialContext is like the method of net.Dialer. It sends no packet to an address that d refuses.
func (d Dialer) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	dialer := net.Dialer{Timeout: d.Timeout, KeepAlive: d.KeepAlive, Control: func(_, resolved string, _ syscall.RawConn) error {
		target, err := netip.ParseAddrPort(resolved)
		if err != nil {
			return fmt.Errorf("%w: %w", ErrDenied, err)
		}
		return d.Check(target)
	}}
	return dialer.DialContext(ctx, network, address)
}

// UserTimeout is the TCP_USER_TIMEOUT of HTTP/2 connections to instances. Requests share them, and after
// a partition would otherwise wait for TCP's next retransmission, which can be two minutes away.
const UserTimeout = 10 * time.Second

// SetUserTimeout makes a TCP connection fail once sent data has been unacknowledged for [UserTimeout].
// It has effect only on Linux, and keeps a timeout that is already set.
func SetUserTimeout(c net.Conn) {
	if tcp, ok := c.(*net.TCPConn); ok {
		if raw, err := tcp.SyscallConn(); err == nil {
			setUserTimeout(raw)
		}
	}
}
