// Package instancenet gives an instance a network of its own, and relays what may cross its border. ADR 0108
// explains the design.
//
// The instance's network namespace has no link to any other, so a program can listen on any address without
// becoming reachable. Every address is local there, and nftables rules divert the traffic for foreign addresses to
// this package's sockets. No system call of the program is intercepted, and nothing needs root.
//
// The package runs in the shim of a process, and in a helper beside a container. It has few imports, because both
// start during package initialization.
package instancenet

import (
	"net/netip"
	"slices"
)

// Config describes an instance's network.
type Config struct {
	// Workload is the name of the instance's service, job or pool.
	Workload string
	// Container is set unless the instance is a process. A process shares the machine's addresses: if it does not
	// listen on one of their ports itself, a connection to that port goes to the machine.
	Container bool
	// Advertised is the machine's address for its instances.
	Advertised netip.Addr
	// ControlSocket is the path at which to create the socket for [Dial] and [Publish].
	ControlSocket string

	// Target is where the program accepts its clients, in its own network. It is zero if it has no main port.
	Target netip.AddrPort
	// Public, if set, is the machine's address that leads to Target.
	Public netip.AddrPort
	// Inbound, if set, is the machine's address whose connections go to the agent, which expects mutual TLS.
	Inbound netip.AddrPort
	// SharedPorts are the further ports at which a process's listeners also appear on the machine.
	SharedPorts []PortRange

	// Agent is the path of the agent's SOCK_SEQPACKET socket, or empty if the host has no agent.
	Agent string
	// Hello is the content of [MessageHello].
	Hello []byte
	// Names sends lookups, and connections to [ServiceNetwork], to the agent.
	Names bool

	Access Access
}

// PortRange is the first and the last port of a range.
type PortRange struct{ First, Last uint16 }

// Contains reports whether port is in the range.
func (r PortRange) Contains(port uint16) bool { return r.First <= port && port <= r.Last }

// Without returns the ports of ranges that are not in excluded.
func Without(ranges []PortRange, excluded PortRange) (rest []PortRange) {
	for _, r := range ranges {
		if r.First < excluded.First {
			rest = append(rest, PortRange{r.First, min(r.Last, excluded.First-1)})
		}
		if r.Last > excluded.Last {
			rest = append(rest, PortRange{max(r.First, excluded.Last+1), r.Last})
		}
	}
	return rest
}

// Access says what an instance may reach besides the network, or that it may not reach that either.
type Access struct {
	// Loopback opens every server on the machine's loopback addresses, except instances that the workload may not call.
	Loopback bool
	// Metadata opens the link-local addresses, and the others at which clouds serve a machine's credentials.
	Metadata bool
	// Ports are the ports on the machine's 127.0.0.1 that a container may reach in any case.
	Ports []uint16
	// Blocked closes everything but Ports. The agent decides which services the instance can call by name.
	Blocked bool
}

func (a Access) opensPort(port uint16) bool { return slices.Contains(a.Ports, port) }

// Addresses in every instance's network. The IPv4 ranges are reserved for benchmarks, and so unlikely to hide a real
// network.
var (
	// ServiceNetwork contains the addresses of services.
	ServiceNetwork = netip.MustParsePrefix("198.19.0.0/17")
	// HostLoopback leads to the machine's 127.0.0.1.
	HostLoopback = netip.MustParseAddr("198.19.255.2")
	// HostNameServer leads to the machine's first name server.
	HostNameServer = netip.MustParseAddr("198.19.255.3")
	// OwnIP is the address of a container, and of a process on a host that advertises a loopback address.
	OwnIP = netip.MustParseAddr("198.19.255.100")
	// NameServer is where the agent answers lookups, if [Config.Names] is set.
	NameServer = netip.MustParseAddrPort("127.0.0.53:53")

	privateSubnet = netip.MustParsePrefix("198.19.255.0/24")
	ownIPv6       = netip.MustParseAddr("fd66:6169:726c::100")
	relayIPv4     = netip.MustParseAddrPort("198.19.255.53:1")
	relayIPv6     = netip.MustParseAddrPort("[fd66:6169:726c::53]:1")
)

// IsRelay reports whether a listener in an instance's network belongs to this package, and not to the program.
func IsRelay(listener netip.AddrPort) bool { return listener == relayIPv4 || listener == relayIPv6 }
