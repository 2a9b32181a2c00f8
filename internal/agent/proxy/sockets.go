package proxy

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

// ListenShared listens on a TCP address at which another process of the same user may be listening. All new
// connections then come to this one, so the other can close its socket without losing any.
func ListenShared(address string) (net.Listener, error) {
	l, err := sharedSockets().Listen(context.Background(), "tcp", address)
	if err != nil {
		return nil, err
	}
	if err := preferSuccessor(l.(syscall.Conn)); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}

func sharedSockets() *net.ListenConfig {
	c := &net.ListenConfig{Control: func(_, _ string, raw syscall.RawConn) (err error) {
		controlErr := raw.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1) })
		return cmp.Or(controlErr, err)
	}}
	c.SetMultipathTCP(false) // it does not support preferSuccessor
	return c
}

// preferSuccessor makes the kernel choose the second of the sockets that share conn's address, if there is one.
func preferSuccessor(conn syscall.Conn) error {
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}
	program := &unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: 1}}
	controlErr := raw.Control(func(fd uintptr) {
		err = unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_REUSEPORT_CBPF, program)
	})
	return cmp.Or(controlErr, err)
}

// socketOwner returns the user of this machine's socket that sends from one IPv4 address to another. The user
// is not known if the program has closed the socket. See sock_diag(7) for the messages.
func socketOwner(protocol uint8, from, to netip.AddrPort) (uid uint32, known bool, _ error) {
	if protocol == unix.IPPROTO_UDP { // the kernel finds the socket that would receive such a datagram
		from, to = to, from
	}
	reply, err := describeSocket(protocol, from, to)
	// If there is no such connection, the kernel may describe a listener.
	if err != nil || len(reply) < 72 || protocol == unix.IPPROTO_TCP && binary.BigEndian.Uint16(reply[6:]) != to.Port() {
		return 0, false, fmt.Errorf("cannot find its socket on this machine: %w", cmp.Or[error](err, unix.ENOENT))
	}
	// A closed socket has no inode, and may appear to belong to root.
	uid, inode := binary.NativeEndian.Uint32(reply[64:]), binary.NativeEndian.Uint32(reply[68:])
	return uid, uid != 0 || inode != 0, nil
}

const loopbackIndex = 1

func describeSocket(protocol uint8, local, remote netip.AddrPort) ([]byte, error) {
	request := make([]byte, 56)
	request[0], request[1] = unix.AF_INET, protocol
	binary.BigEndian.PutUint16(request[8:], local.Port())
	binary.BigEndian.PutUint16(request[10:], remote.Port())
	copy(request[12:], local.Addr().Unmap().AsSlice())
	copy(request[28:], remote.Addr().Unmap().AsSlice())
	binary.NativeEndian.PutUint32(request[44:], loopbackIndex) // it also finds sockets that are bound to no interface
	binary.NativeEndian.PutUint64(request[48:], ^uint64(0))    // any cookie
	return askKernel(unix.NETLINK_SOCK_DIAG, unix.SOCK_DIAG_BY_FAMILY, 0, request)
}

// listenerOwner returns the user of the socket that would accept a connection to a loopback address.
func listenerOwner(address netip.AddrPort) (uid uint32, listening bool) {
	reply, err := describeSocket(unix.IPPROTO_TCP, address, netip.AddrPortFrom(address.Addr(), 0))
	if err != nil || len(reply) < 72 {
		return 0, false
	}
	return binary.NativeEndian.Uint32(reply[64:]), true
}

// canFindListeners reports whether the kernel supports listenerOwner.
var canFindListeners = sync.OnceValue(func() bool {
	l, err := net.Listen("tcp4", "127.0.0.1:0")
	if err != nil {
		return true // assume so, because that is safe
	}
	defer l.Close()
	_, found := listenerOwner(l.Addr().(*net.TCPAddr).AddrPort())
	return found
})

// addLocalRoute makes all addresses of an IPv4 network this machine's own. See rtnetlink(7).
func addLocalRoute(network netip.Prefix) error {
	attribute := func(kind uint16, value []byte) []byte {
		return append(binary.NativeEndian.AppendUint16(binary.NativeEndian.AppendUint16(nil, 8), kind), value...)
	}
	_, err := askKernel(unix.NETLINK_ROUTE, unix.RTM_NEWROUTE, unix.NLM_F_ACK|unix.NLM_F_CREATE|unix.NLM_F_REPLACE, slices.Concat(
		[]byte{unix.AF_INET, byte(network.Bits()), 0, 0, unix.RT_TABLE_LOCAL, unix.RTPROT_STATIC, unix.RT_SCOPE_HOST, unix.RTN_LOCAL, 0, 0, 0, 0},
		attribute(unix.RTA_DST, network.Addr().AsSlice()), attribute(unix.RTA_OIF, binary.NativeEndian.AppendUint32(nil, loopbackIndex))))
	return err
}

// askKernel sends a netlink request, and returns the body of the reply.
func askKernel(family int, kind, flags uint16, body []byte) ([]byte, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, family) // the reply is immediate
	if err != nil {
		return nil, err
	}
	defer unix.Close(fd)
	header := unix.NlMsghdr{Len: uint32(unix.SizeofNlMsghdr + len(body)), Type: kind, Flags: unix.NLM_F_REQUEST | flags}
	request, _ := binary.Append(nil, binary.NativeEndian, header) // it has a fixed size
	if _, err := unix.Write(fd, append(request, body...)); err != nil {
		return nil, err
	}
	reply := make([]byte, 256)
	n, err := unix.Read(fd, reply)
	if err != nil {
		return nil, err
	}
	if code := int32(binary.NativeEndian.Uint32(reply[unix.SizeofNlMsghdr:])); binary.NativeEndian.Uint16(reply[4:]) == unix.NLMSG_ERROR && code != 0 {
		return nil, syscall.Errno(-code)
	}
	return reply[unix.SizeofNlMsghdr:n], nil
}
