package instancenet

import (
	"encoding/binary"
	"net/netip"
	"os"
	"slices"

	"golang.org/x/sys/unix"
)

// This file reads and writes the few packets that the relay handles itself: those that open or refuse a TCP
// connection, and replies over UDP.

const (
	ipv4HeaderSize, ipv6HeaderSize = 20, 40
	tcpHeaderSize, udpHeaderSize   = 20, 8

	tcpFlagsOffset                       = 13
	tcpChecksumOffset, udpChecksumOffset = 16, 6
	tcpSYN, tcpRST, tcpACK               = 0x02, 0x04, 0x10

	hopLimit = 64
)

// flow is the two ends of a connection or of an exchange of datagrams, as the program sees them.
type flow struct{ from, to netip.AddrPort }

func (f flow) reversed() flow { return flow{from: f.to, to: f.from} }

// syn is the first segment of a TCP connection.
type syn struct {
	flow
	segment []byte
}

// parseSYN reads an IP packet that the rules have held back. The program may have crafted it.
func parseSYN(packet []byte) (_ syn, ok bool) {
	var from, to netip.Addr
	var headerSize int
	switch {
	case len(packet) >= ipv4HeaderSize && packet[0]>>4 == 4:
		from, to = netip.AddrFrom4([4]byte(packet[12:])), netip.AddrFrom4([4]byte(packet[16:]))
		headerSize = int(packet[0]&0xf) * 4
	case len(packet) >= ipv6HeaderSize && packet[6] == unix.IPPROTO_TCP:
		from, to = netip.AddrFrom16([16]byte(packet[8:])), netip.AddrFrom16([16]byte(packet[24:]))
		headerSize = ipv6HeaderSize
	default:
		return syn{}, false
	}
	if len(packet) < headerSize+tcpHeaderSize {
		return syn{}, false
	}
	s := syn{segment: slices.Clone(packet[headerSize:])}
	s.from = netip.AddrPortFrom(from, binary.BigEndian.Uint16(s.segment))
	s.to = netip.AddrPortFrom(to, binary.BigEndian.Uint16(s.segment[2:]))
	return s, true
}

// packet returns the segment as it was sent.
func (s syn) packet() []byte { return ipPacket(s.flow, unix.IPPROTO_TCP, s.segment, tcpChecksumOffset) }

// refusal returns the packet that makes the program's connect fail with ECONNREFUSED.
func (s syn) refusal() []byte {
	reset := make([]byte, tcpHeaderSize)
	binary.BigEndian.PutUint32(reset[8:], binary.BigEndian.Uint32(s.segment[4:])+1) // acknowledges the sequence number
	reset[12], reset[tcpFlagsOffset] = tcpHeaderSize/4<<4, tcpRST|tcpACK
	return ipPacket(s.reversed(), unix.IPPROTO_TCP, reset, tcpChecksumOffset)
}

func datagram(f flow, payload []byte) []byte {
	message := append(make([]byte, udpHeaderSize, udpHeaderSize+len(payload)), payload...)
	binary.BigEndian.PutUint16(message[4:], uint16(len(message)))
	return ipPacket(f, unix.IPPROTO_UDP, message, udpChecksumOffset)
}

// ipPacket puts a TCP or UDP message into a packet, and sets the message's ports and checksum.
func ipPacket(f flow, protocol byte, message []byte, checksumOffset int) []byte {
	var header []byte
	if f.to.Addr().Is4() { // the kernel fills in the length and the checksum
		header = []byte{4<<4 | ipv4HeaderSize/4, 0, 0, 0, 0, 0, 0, 0, hopLimit, protocol, 0, 0}
	} else {
		header = []byte{6 << 4, 0, 0, 0, byte(len(message) >> 8), byte(len(message)), protocol, hopLimit}
	}
	addresses := append(f.from.Addr().AsSlice(), f.to.Addr().AsSlice()...)
	packet := slices.Concat(header, addresses, message)
	message = packet[len(packet)-len(message):]
	binary.BigEndian.PutUint16(message, f.from.Port())
	binary.BigEndian.PutUint16(message[2:], f.to.Port())
	binary.BigEndian.PutUint16(message[checksumOffset:], 0)
	sum := sumWords(addresses) + uint32(protocol) + uint32(len(message)) + sumWords(message)
	binary.BigEndian.PutUint16(message[checksumOffset:], finishChecksum(sum))
	return packet
}

// sumWords and finishChecksum compute the checksum of RFC 1071.
func sumWords(data []byte) (sum uint32) {
	for ; len(data) > 1; data = data[2:] {
		sum += uint32(binary.BigEndian.Uint16(data))
	}
	if len(data) == 1 {
		sum += uint32(data[0]) << 8
	}
	return sum
}

func finishChecksum(sum uint32) uint16 {
	for sum > 0xffff {
		sum = sum>>16 + sum&0xffff
	}
	if sum == 0xffff { // UDP takes zero to mean that there is no checksum
		return 0xffff
	}
	return ^uint16(sum)
}

// injector sends packets with any addresses in a namespace. It has a raw socket for each family.
type injector map[*family]int

// openInjector must run in the namespace.
func openInjector(stacks []stack) (injector, error) {
	in := injector{}
	for _, s := range stacks {
		fd, err := unix.Socket(s.domain, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.IPPROTO_RAW)
		if err != nil {
			return nil, os.NewSyscallError("socket", err)
		}
		if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_MARK, injectedMark); err != nil {
			return nil, os.NewSyscallError("setsockopt", err)
		}
		in[s.family] = fd
	}
	return in, nil
}

// send delivers a packet to the address to. Like a network, it may lose the packet.
func (in injector) send(packet []byte, to netip.Addr) {
	var address unix.Sockaddr = &unix.SockaddrInet6{Addr: to.As16()}
	if to.Is4() {
		address = &unix.SockaddrInet4{Addr: to.As4()}
	}
	_ = unix.Sendto(in[familyOf(to)], packet, 0, address)
}
