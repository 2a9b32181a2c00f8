package balance

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

const (
	// SlowConnect is how long a connection may take before its name is looked up. An address that has been
	// given up often drops packets instead of refusing them.
	SlowConnect   = 250 * time.Millisecond
	lookupTimeout = time.Second
)

// DialFunc opens a connection, like the DialContext method of [net.Dialer].
type DialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

var lookUp = net.DefaultResolver.LookupNetIP // replaced in tests

// Dial connects to an endpoint. address and origin are the HOST:PORT of its address and of its origin; see
// view.Endpoint.Origin. If address cannot be reached and the origin's name no longer resolves to it, Dial
// connects to the name instead, because views do not follow the name while the control plane is down.
func Dial(ctx context.Context, dial DialFunc, address, origin string) (net.Conn, error) {
	if address == origin {
		return dial(ctx, "tcp", address)
	}
	first, cancel := context.WithCancel(ctx)
	defer cancel()
	moved := sync.OnceValue(func() bool { return Moved(first, address, origin) })
	slow := time.AfterFunc(SlowConnect, func() {
		if moved() {
			cancel()
		}
	})
	conn, err := dial(first, "tcp", address)
	if slow.Stop(); err == nil || ctx.Err() != nil || !moved() {
		return conn, err
	}
	return dial(ctx, "tcp", origin)
}

// Moved reports whether the name in origin now resolves only to other IP addresses than that in address. Both
// are HOST:PORT. A failed lookup proves nothing.
func Moved(ctx context.Context, address, origin string) bool {
	listed, err := netip.ParseAddrPort(address)
	name, _, nameErr := net.SplitHostPort(origin)
	if err != nil || nameErr != nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	current, err := lookUp(ctx, "ip", name)
	return err == nil && !slices.ContainsFunc(current, func(ip netip.Addr) bool { return ip.Unmap() == listed.Addr().Unmap() })
}
