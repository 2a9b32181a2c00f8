// Package tunnel describes how a caller reaches the further ports of a deployed service. Each instance has one port for
// all of them, which requires mutual TLS. A client names the port that it wants as the application protocol of its handshake.
package tunnel

import (
	"cmp"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/fairlead-platform/fairlead/view"
)

const protocolPrefix = "fairlead-port/"

// Protocol returns the application protocol that asks for a port.
func Protocol(port int) string { return protocolPrefix + strconv.Itoa(port) }

// Requested returns the port that a client's application protocols ask for. Zero stands for the main port.
func Requested(protocols []string) (port int, _ error) {
	for _, p := range protocols {
		if text, ok := strings.CutPrefix(p, protocolPrefix); ok {
			number, err := strconv.ParseUint(text, 10, 16)
			return int(number), err
		}
	}
	return 0, nil
}

// Carries reports whether a call to a port of the service goes through a tunnel.
func Carries(v *view.Service, port int) bool {
	switch {
	case !v.Deployed:
		return false
	case slices.Contains(v.FurtherPorts, uint32(port)):
		return true
	case !v.AllPorts || port == v.ServicePort:
		return false
	case slices.ContainsFunc(v.Ports, func(p view.Port) bool { return p.Number == port }):
		return false
	case v.Protocol == view.TCP:
		return true
	}
	return v.ServicePort != 0 && port != 80 // every number leads to a main port that has none
}

// View returns the view of a TCP service whose endpoints are the tunnels of v's. Gateways have none.
func View(v *view.Service) *view.Service {
	local := cmp.Or(v.Standby, v)
	out := *local
	out.Protocol, out.Protocols, out.Ports, out.Rules, out.Sum = view.TCP, nil, nil, "", [2]uint64{}
	out.Gateways, out.ScaledToZero, out.Failover, out.Endpoints = nil, false, view.Failover{}, nil
	for _, e := range local.Endpoints {
		address, err := netip.ParseAddrPort(e.Address)
		port := e.Metadata.Decode().Tunnel
		if err != nil || port == 0 {
			continue
		}
		e.Address, e.MTLS = netip.AddrPortFrom(address.Addr(), uint16(port)).String(), true
		out.Endpoints = append(out.Endpoints, e)
	}
	out.Empty = local.Empty || len(out.Endpoints) == 0 && len(local.Endpoints) > 0
	return &out
}
