package service

import (
	"net/netip"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/model/routing"
)

// GatewayListeners returns the listeners of the reachable gateways. If no listener of a kind is
// reachable, it returns all of that kind: the leader may be new or partitioned, and gateways serve
// without it.
func GatewayListeners(gateways []KnownGateway) routing.GatewayListeners {
	return routing.GatewayListeners{
		Public:   listenerAddresses(gateways, func(g KnownGateway) string { return g.Public }),
		Internal: listenerAddresses(gateways, func(g KnownGateway) string { return g.Internal }),
		Peer:     listenerAddresses(gateways, func(g KnownGateway) string { return g.PeerListener }),
	}
}

func listenerAddresses(gateways []KnownGateway, listener func(KnownGateway) string) []string {
	var reachable, all []string
	for _, g := range gateways {
		if address, ok := g.dialable(listener(g)); ok {
			if all = append(all, address); !g.Stale() {
				reachable = append(reachable, address)
			}
		}
	}
	if len(reachable) == 0 {
		reachable = all
	}
	slices.Sort(reachable)
	return slices.Compact(reachable)
}

// dialable replaces a wildcard in one of the gateway's listen addresses with the gateway's IP address.
func (g Gateway) dialable(listen string) (address string, ok bool) {
	a, err := netip.ParseAddrPort(listen)
	if err != nil || !a.Addr().IsUnspecified() {
		return listen, err == nil || listen != "" && listen == g.PeerListener // which may have a host name
	}
	ip, _ := netip.ParseAddr(g.PeerIP)
	// A gateway on the leader's machine connects over loopback, which other machines cannot use.
	if hosts, err := netip.ParseAddrPort(g.HostAddress); err == nil && ip.IsLoopback() && !hosts.Addr().IsUnspecified() {
		ip = hosts.Addr()
	}
	return netip.AddrPortFrom(ip, a.Port()).String(), ip.IsValid()
}
