package instancenet

import (
	"net"
	"net/netip"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"
)

// family holds what differs between IPv4 and IPv6.
type family struct {
	domain   int
	table    nftables.TableFamily
	loopback netip.Prefix
	relay    netip.AddrPort // of the sockets to which traffic is diverted
	// destinationOffset is the position of the destination address in the IP header.
	destinationOffset uint32
	// transparent lets a socket receive for any address, and originalDestination tells it which.
	transparent, originalDestination option
}

var (
	ipv4 = &family{
		domain: unix.AF_INET, table: nftables.TableFamilyIPv4, relay: relayIPv4, destinationOffset: 16,
		loopback:    netip.MustParsePrefix("127.0.0.0/8"),
		transparent: option{unix.SOL_IP, unix.IP_TRANSPARENT}, originalDestination: option{unix.SOL_IP, unix.IP_RECVORIGDSTADDR},
	}
	ipv6 = &family{
		domain: unix.AF_INET6, table: nftables.TableFamilyIPv6, relay: relayIPv6, destinationOffset: 24,
		loopback:    netip.MustParsePrefix("::1/128"),
		transparent: option{unix.SOL_IPV6, unix.IPV6_TRANSPARENT}, originalDestination: option{unix.SOL_IPV6, unix.IPV6_RECVORIGDSTADDR},
	}
)

func familyOf(ip netip.Addr) *family {
	if ip.Is4() {
		return ipv4
	}
	return ipv6
}

// stack is how an instance uses one family.
type stack struct {
	*family
	// own is the instance's address. It is invalid if the instance has only the loopback address.
	own netip.Addr
	// local lists the addresses at which the instance's own listeners answer.
	local []netip.Prefix
}

// machineAddresses returns the addresses of the calling thread's network.
func machineAddresses() ([]netip.Addr, error) {
	addrs, err := net.InterfaceAddrs()
	var ips []netip.Addr
	for _, a := range addrs {
		if prefix, err := netip.ParsePrefix(a.String()); err == nil {
			ips = append(ips, prefix.Addr())
		}
	}
	return ips, err
}

// planStacks gives an instance the families that its machine has, so that programs choose the same addresses as outside.
func planStacks(cfg Config, machine []netip.Addr) []stack {
	stacks := []stack{planStack(cfg, ipv4, OwnIP, machine)}
	hasIPv6, own := false, netip.Addr{}
	for _, ip := range machine {
		if ip.Is6() {
			hasIPv6 = true
		}
		if ip.Is6() && ip.IsGlobalUnicast() {
			own = ownIPv6
		}
	}
	if hasIPv6 {
		stacks = append(stacks, planStack(cfg, ipv6, own, machine))
	}
	return stacks
}

func planStack(cfg Config, f *family, own netip.Addr, machine []netip.Addr) stack {
	s := stack{family: f, own: own, local: []netip.Prefix{f.loopback}}
	addLocal := func(ip netip.Addr) {
		if ip.IsGlobalUnicast() && familyOf(ip) == f {
			s.local = append(s.local, netip.PrefixFrom(ip, ip.BitLen()))
		}
	}
	addLocal(own)
	if cfg.Container {
		return s
	}
	for _, ip := range machine {
		addLocal(ip)
	}
	if cfg.Advertised.IsGlobalUnicast() && familyOf(cfg.Advertised) == f { // a program may tell others where it is
		s.own = cfg.Advertised.WithZone("")
		addLocal(s.own) // a floating address, or one from a local route, may be on no interface
	}
	return s
}
