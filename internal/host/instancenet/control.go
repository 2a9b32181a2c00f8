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
	requestDial       = "dial " // a port follows
)

// Dial connects to a port in the network that has the given [Config.ControlSocket]. Port 0 stands for [Config.Target].
func Dial(ctx context.Context, controlSocket string, port uint16) (net.Conn, error) {
	link, err := unixsock.Dial(ctx, "unixpacket", controlSocket)
	if err != nil {
		return nil, err
	}
	return unixsock.AskForConn(ctx, link, requestDial+strconv.Itoa(int(port)))
}

// Publish makes the network open [Config.Public] now, if the program listens.
func Publish(ctx context.Context, controlSocket string) error {
	link, err := unixsock.Dial(ctx, "unixpacket", controlSocket)
	if err != nil {
		return err
	}
	_, err = unixsock.Ask(ctx, link, requestPublish)
	return err
}

// Disconnect resets the connections of the instance's clients.
func Disconnect(ctx context.Context, controlSocket string) error {
	link, err := unixsock.Dial(ctx, "unixpacket", controlSocket)
	if err != nil {
		return err
	}
	_, err = unixsock.Ask(ctx, link, requestDisconnect)
	return err
}

func (n *Network) answer(ctx context.Context, _ *net.UnixConn, request string) (unixsock.Reply, error) {
	if request == requestPublish {
		return unixsock.Reply{}, n.publisher.update()
	}
	if request == requestDisconnect {
		return unixsock.Reply{}, n.ns.do(func() error { return sockdiag.AbortMarked(clientMark) })
	}
	text, isDial := strings.CutPrefix(request, requestDial)
	port, err := strconv.ParseUint(text, 10, 16)
	if !isDial || err != nil {
		return unixsock.Reply{}, errors.ErrUnsupported
	}
	conn, err := n.dialPort(ctx, uint16(port))
	return unixsock.Reply{Conn: conn}, err
}

// dialPort connects to the program's listener on a port, whichever address that has. As under Docker, a container's
// loopback listeners are its own, and it must not take a client for one of its processes, which it may trust.
func (n *Network) dialPort(ctx context.Context, port uint16) (net.Conn, error) {
	wanted := n.cfg.Target
	if port != 0 && n.cfg.Container {
		wanted = netip.AddrPortFrom(OwnIP, port)
	} else if port != 0 {
		wanted = netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), port)
	}
	listeners, err := n.ns.listeners(wanted.Port())
	if err != nil {
		return nil, err
	}
	if wanted.IsValid() && accepts(listeners, wanted) {
		conn, err := n.ns.dial(ctx, netip.Addr{}, wanted)
		if port == 0 || !errors.Is(err, syscall.ECONNREFUSED) {
			return asConn(conn, err)
		}
	}
	for _, l := range listeners { // the program may have resolved its host name, or localhost
		private := IsRelay(l) || n.cfg.Container && (l.Addr().IsLoopback() || l.Addr().IsUnspecified())
		if port != 0 && !private {
			return asConn(n.ns.dial(ctx, netip.Addr{}, l))
		}
	}
	return nil, syscall.ECONNREFUSED
}
