package instancenet

import (
	"errors"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// This file relays an instance's UDP traffic. Each flow has a socket in the machine's network, which receives replies
// only from the flow's destination.

const (
	maxDatagram = 1<<16 - 1 // bytes
	// maxFlows limits an instance's flows. A further one replaces another.
	maxFlows = 4096
	// flowTimeout ends a flow without traffic in either direction. A lookup gets less, because each has its own flow.
	flowTimeout, lookupFlowTimeout = 3 * time.Minute, 10 * time.Second
)

// Buffers are held only while there is a datagram, because most flows are idle.
var datagramBuffers = sync.Pool{New: func() any { return new([maxDatagram]byte) }}

// datagrams relays the UDP traffic of an instance.
type datagrams struct {
	border *border
	inject injector

	mu    sync.Mutex
	flows map[flow]*net.UDPConn
}

// serve passes on the datagrams that the rules divert to conn. It does not return.
func (d *datagrams) serve(conn *net.UDPConn) {
	control := make([]byte, unix.CmsgSpace(unix.SizeofSockaddrInet6))
	for {
		var f flow
		_ = receiveDatagram(conn, control, func(payload, control []byte, from unix.Sockaddr) { // an error loses one datagram
			f.from, f.to = addrPortOf(from), originalDestination(control)
			if outside := d.socketFor(f); outside != nil {
				keepFlow(f, outside)
				_, _ = outside.Write(payload)
			}
		})
	}
}

// socketFor returns the socket of a flow, or nil if the instance may not reach its destination.
func (d *datagrams) socketFor(f flow) *net.UDPConn {
	d.mu.Lock()
	defer d.mu.Unlock()
	if conn := d.flows[f]; conn != nil {
		return conn
	}
	address, refusal := d.border.route(f.to)
	if refusal == nil {
		refusal = d.border.admitMachine(f.to, address)
	}
	if refusal != nil {
		d.border.report(f.to, refusal)
		return nil
	}
	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(address))
	if err != nil {
		return nil
	}
	if len(d.flows) >= maxFlows {
		d.evictLocked()
	}
	d.flows[f] = conn
	go d.returnReplies(f, conn)
	return conn
}

func (d *datagrams) evictLocked() {
	for f, conn := range d.flows {
		delete(d.flows, f)
		conn.Close()
		return
	}
}

func keepFlow(f flow, outside *net.UDPConn) {
	timeout := flowTimeout
	if f.to.Port() == dnsPort {
		timeout = lookupFlowTimeout
	}
	_ = outside.SetReadDeadline(time.Now().Add(timeout)) // it fails only once the flow has ended
}

// returnReplies gives the program what the destination sends, until the flow ends.
func (d *datagrams) returnReplies(f flow, outside *net.UDPConn) {
	for {
		err := receiveDatagram(outside, nil, func(payload, _ []byte, _ unix.Sockaddr) {
			keepFlow(f, outside)
			d.inject.send(datagram(f.reversed(), payload), f.from.Addr())
		})
		if _, fromICMP := errors.AsType[syscall.Errno](err); err != nil && !fromICMP {
			break
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.flows[f] == outside {
		delete(d.flows, f)
	}
	outside.Close()
}

// receiveDatagram waits for a datagram, and passes it to handle, which must not keep it.
func receiveDatagram(conn *net.UDPConn, control []byte, handle func(payload, control []byte, from unix.Sockaddr)) error {
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}
	waitErr := raw.Read(func(fd uintptr) bool {
		buf := datagramBuffers.Get().(*[maxDatagram]byte)
		defer datagramBuffers.Put(buf)
		var n, controlSize int
		var from unix.Sockaddr
		if n, controlSize, _, from, err = unix.Recvmsg(int(fd), buf[:], control, 0); err == nil {
			handle(buf[:n], control[:controlSize], from)
		}
		return !errors.Is(err, unix.EAGAIN)
	})
	if waitErr != nil {
		return waitErr
	}
	return err
}

// originalDestination returns the address to which a diverted datagram was sent.
func originalDestination(control []byte) netip.AddrPort {
	messages, _ := unix.ParseSocketControlMessage(control)
	for _, m := range messages {
		if address, err := unix.ParseOrigDstAddr(&m); err == nil {
			return addrPortOf(address)
		}
	}
	return netip.AddrPortFrom(netip.IPv4Unspecified(), 0)
}

func addrPortOf(address unix.Sockaddr) netip.AddrPort {
	switch a := address.(type) {
	case *unix.SockaddrInet4:
		return netip.AddrPortFrom(netip.AddrFrom4(a.Addr), uint16(a.Port))
	case *unix.SockaddrInet6:
		return netip.AddrPortFrom(netip.AddrFrom16(a.Addr), uint16(a.Port))
	}
	return netip.AddrPort{}
}
