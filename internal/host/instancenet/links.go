package instancenet

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"os"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// This file sets up the interfaces and routes of a namespace; see rtnetlink(7).

const (
	loopbackIndex = 1
	// The Ethernet interface carries no packets. It exists because many programs look for one to learn their address.
	ethernetName = "eth0"
	peerName     = "peer0" // without it, the interface would have no carrier
	vethInfoPeer = 1       // VETH_INFO_PEER
)

// configureLinks must run in the namespace.
func configureLinks(stacks []stack) error {
	conn, err := netlink.Dial(unix.NETLINK_ROUTE, nil)
	if err != nil {
		return err
	}
	defer conn.Close()
	// A link-local address would make programs believe that the machine has IPv6. The file is missing without IPv6,
	// and may be read-only in a container.
	_ = os.WriteFile("/proc/sys/net/ipv6/conf/default/addr_gen_mode", []byte("1"), 0)

	r := &routeRequests{conn: conn}
	r.setUp(loopbackIndex)
	r.addEthernet()
	ethernet, peer := r.indexOf(ethernetName), r.indexOf(peerName)
	r.setUp(ethernet)
	r.setUp(peer)
	for _, s := range stacks {
		if s.own.IsValid() {
			r.addAddress(ethernet, s.own)
			r.makeEverythingLocal(s)
		}
	}
	r.addDefaultRoute(ethernet)
	return r.err
}

// routeRequests sends requests until one fails.
type routeRequests struct {
	conn *netlink.Conn
	err  error
}

func (r *routeRequests) send(action string, kind netlink.HeaderType, header any, attributes func(*netlink.AttributeEncoder)) {
	if r.err != nil {
		return
	}
	encoder := netlink.NewAttributeEncoder()
	attributes(encoder)
	body, err := encoder.Encode()
	if err == nil {
		_, err = r.conn.Execute(netlink.Message{
			Header: netlink.Header{Type: kind, Flags: netlink.Request | netlink.Acknowledge | netlink.Create},
			Data:   append(encodeStruct(header), body...),
		})
	}
	if err != nil {
		r.err = fmt.Errorf("cannot %s: %w", action, err)
	}
}

func encodeStruct(v any) []byte {
	b, _ := binary.Append(nil, binary.NativeEndian, v) // it cannot fail for a type of fixed size
	return b
}

func (r *routeRequests) indexOf(name string) uint32 {
	if r.err != nil {
		return 0
	}
	link, err := net.InterfaceByName(name)
	if err != nil {
		r.err = err
		return 0
	}
	return uint32(link.Index)
}

func (r *routeRequests) setUp(index uint32) {
	header := unix.IfInfomsg{Index: int32(index), Flags: unix.IFF_UP, Change: unix.IFF_UP}
	r.send("enable an interface", unix.RTM_NEWLINK, header, func(*netlink.AttributeEncoder) {})
}

func (r *routeRequests) addEthernet() {
	r.send("create a veth interface", unix.RTM_NEWLINK, unix.IfInfomsg{}, func(link *netlink.AttributeEncoder) {
		link.String(unix.IFLA_IFNAME, ethernetName)
		link.Nested(unix.IFLA_LINKINFO, func(info *netlink.AttributeEncoder) error {
			info.String(unix.IFLA_INFO_KIND, "veth")
			info.Nested(unix.IFLA_INFO_DATA, func(veth *netlink.AttributeEncoder) error {
				veth.Do(vethInfoPeer, encodePeer)
				return nil
			})
			return nil
		})
	})
}

func encodePeer() ([]byte, error) {
	peer := netlink.NewAttributeEncoder()
	peer.String(unix.IFLA_IFNAME, peerName)
	attributes, err := peer.Encode()
	return append(encodeStruct(unix.IfInfomsg{}), attributes...), err
}

// addAddress adds an address without a subnet, whose route would take precedence over the local one.
func (r *routeRequests) addAddress(index uint32, ip netip.Addr) {
	header := unix.IfAddrmsg{Family: uint8(familyOf(ip).domain), Prefixlen: uint8(ip.BitLen()), Flags: unix.IFA_F_NODAD, Index: index}
	r.send("add the address "+ip.String(), unix.RTM_NEWADDR, header, func(a *netlink.AttributeEncoder) {
		a.Bytes(unix.IFA_LOCAL, ip.AsSlice())
	})
}

// makeEverythingLocal sends the packets for every address through the loopback interface, where the rules see them.
func (r *routeRequests) makeEverythingLocal(s stack) {
	header := unix.RtMsg{
		Family: uint8(s.domain), Table: unix.RT_TABLE_LOCAL, Protocol: unix.RTPROT_STATIC, Scope: unix.RT_SCOPE_HOST, Type: unix.RTN_LOCAL,
	}
	r.send("add a local route", unix.RTM_NEWROUTE, header, func(a *netlink.AttributeEncoder) {
		a.Uint32(unix.RTA_OIF, loopbackIndex)
		a.Bytes(unix.RTA_PREFSRC, s.own.AsSlice())
	})
}

// addDefaultRoute adds a route that no packet takes. Programs read it to find their main interface.
func (r *routeRequests) addDefaultRoute(ethernet uint32) {
	header := unix.RtMsg{Family: unix.AF_INET, Table: unix.RT_TABLE_MAIN, Protocol: unix.RTPROT_STATIC, Type: unix.RTN_UNICAST}
	r.send("add a default route", unix.RTM_NEWROUTE, header, func(a *netlink.AttributeEncoder) {
		a.Uint32(unix.RTA_OIF, ethernet)
	})
}
