package instancenet

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"syscall"

	"github.com/fairlead-platform/fairlead/internal/base/unixsock"
	"github.com/fairlead-platform/fairlead/internal/host/sockdiag"
)

// This file lets the host and its agent into an instance's network, which they cannot enter without root.

// The requests to [Config.ControlSocket]. An instance may be older than its host, so their meaning must not change.
const (
	requestPublish    = "publish"
	requestDisconnect = "disconnect"
	requestDial       = "dial"  // a space and a port follow
	requestProbe      = "probe" // likewise
)

// Dial connects a client to a port in the network that has the given [Config.ControlSocket]. Port 0 stands for
// [Config.Target]. As under Docker, a container's loopback listeners are its own, and it must not take a client for one
// of its processes, which it may trust.
func Dial(ctx context.Context, controlSocket string, port uint16) (net.Conn, error) {
	return requestConn(ctx, controlSocket, requestDial, port)
}

// Probe is like [Dial], but also reaches a container's loopback listeners, as a sidecar may have.
func Probe(ctx context.Context, controlSocket string, port uint16) (net.Conn, error) {
	return requestConn(ctx, controlSocket, requestProbe, port)
}

func requestConn(ctx context.Context, controlSocket, verb string, port uint16) (net.Conn, error) {
	link, err := unixsock.Dial(ctx, "unixpacket", controlSocket)
	if err != nil {
		return nil, err
	}
	return unixsock.AskForConn(ctx, link, verb+" "+strconv.Itoa(int(port)))
}

// Publish makes the network open [Config.Public] now, if the program listens.
func Publish(ctx context.Context, controlSocket string) error {
	return request(ctx, controlSocket, requestPublish)
}

// Disconnect resets the connections of the instance's clients.
func Disconnect(ctx context.Context, controlSocket string) error {
	return request(ctx, controlSocket, requestDisconnect)
}

func request(ctx context.Context, controlSocket, text string) error {
	link, err := unixsock.Dial(ctx, "unixpacket", controlSocket)
	if err != nil {
		return err
	}
	_, err = unixsock.Ask(ctx, link, text)
	return err
}

func (n *Network) answer(ctx context.Context, _ *net.UnixConn, request string) (reply unixsock.Reply, err error) {
	verb, argument, _ := strings.Cut(request, " ")
	switch verb {
	case requestPublish:
		return reply, n.publisher.update()
	case requestDisconnect:
		return reply, n.ns.do(func() error { return sockdiag.AbortMarked(clientMark) })
	case requestDial, requestProbe:
		port, err := strconv.ParseUint(argument, 10, 16)
		if err != nil {
			return reply, err
		}
		reply.Conn, err = n.dialFirst(ctx, n.addressesOf(uint16(port), verb == requestProbe || !n.cfg.Container))
		return reply, err
	}
	return reply, errors.ErrUnsupported
}

// addressesOf returns the addresses at which the program may listen on a port, most likely first.
func (n *Network) addressesOf(port uint16, withLoopback bool) (addresses []netip.AddrPort) {
	if port == 0 {
		return []netip.AddrPort{n.cfg.Target}
	}
	ips := []netip.Addr{OwnIP}
	if !n.cfg.Container {
		ips = append(ips, n.cfg.Advertised)
	}
	if withLoopback {
		ips = append([]netip.Addr{netip.AddrFrom4([4]byte{127, 0, 0, 1}), netip.IPv6Loopback()}, ips...)
	}
	for _, ip := range ips {
		addresses = append(addresses, netip.AddrPortFrom(ip, port))
	}
	return addresses
}

// dialFirst connects to the first of the addresses, which have one port, that accepts the connection. It skips those
// without a listener, because in a process's network they lead to the machine.
func (n *Network) dialFirst(ctx context.Context, addresses []netip.AddrPort) (net.Conn, error) {
	listeners, err := n.ns.listeners(addresses[0].Port())
	if err != nil {
		return nil, err
	}
	for _, address := range addresses {
		if !address.IsValid() || !accepts(listeners, address) {
			continue
		}
		if conn, err := n.ns.dial(ctx, netip.Addr{}, address); !errors.Is(err, syscall.ECONNREFUSED) {
			return asConn(conn, err)
		}
	}
	return nil, syscall.ECONNREFUSED
}
