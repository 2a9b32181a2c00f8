// Package sockdiag asks the kernel about the TCP sockets of a network namespace; see sock_diag(7).
package sockdiag

import (
	"encoding/binary"
	"net/netip"
	"syscall"

	"golang.org/x/sys/unix"
)

// Socket is a TCP socket.
type Socket struct {
	Addr  netip.AddrPort // local
	Inode uint64
}

// State is the kernel's number for the state of a TCP socket.
type State uint8

// The states that callers ask for.
const (
	Established State = 1
	CloseWait   State = 8 // closed by the peer but not locally
	Listen      State = 10
)

// diagSocketID is struct inet_diag_sockid. Its ports are big-endian.
type diagSocketID struct {
	Port, PeerPort [2]byte
	Addr, PeerAddr [16]byte
	Interface      uint32
	Cookie         [2]uint32
}

// diagRequest is a netlink header and struct inet_diag_req_v2.
type diagRequest struct {
	Header                 unix.NlMsghdr
	Family, Protocol, _, _ uint8
	States                 uint32
	ID                     diagSocketID
}

// diagReply is struct inet_diag_msg.
type diagReply struct {
	Family, _, _, _ uint8
	ID              diagSocketID
	_               [4]uint32
	Inode           uint32
}

// Query returns the TCP sockets in the calling thread's network namespace that have a state and a local port, or any
// port if that is zero. The kernel filters them, which is far cheaper than formatting and parsing /proc/net/tcp.
func Query(state State, port uint16) ([]Socket, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return nil, err
	}
	defer unix.Close(fd)
	var found []Socket
	err = dump(fd, state, port, func(r diagReply, _ []byte) { found = append(found, r.socket()) })
	return found, err
}

// dump calls visit for each socket that [Query] would return.
func dump(fd int, state State, port uint16, visit func(r diagReply, attributes []byte)) error {
	req := diagRequest{Protocol: unix.IPPROTO_TCP, States: 1 << state}
	req.Header = unix.NlMsghdr{
		Len: uint32(binary.Size(req)), Type: unix.SOCK_DIAG_BY_FAMILY, Flags: unix.NLM_F_REQUEST | unix.NLM_F_DUMP,
	}
	binary.BigEndian.PutUint16(req.ID.Port[:], port)
	for _, req.Family = range []uint8{unix.AF_INET, unix.AF_INET6} {
		if err := exchange(fd, req, visit); err != nil {
			return err
		}
	}
	return nil
}

// exchange sends a request, and calls visit for each socket in the response.
func exchange(fd int, req diagRequest, visit func(r diagReply, attributes []byte)) error {
	b, _ := binary.Append(nil, binary.NativeEndian, req) // cannot fail for a type of fixed size
	if _, err := unix.Write(fd, b); err != nil {
		return err
	}
	buf := make([]byte, 8<<10)
	for {
		n, err := unix.Read(fd, buf)
		if err != nil {
			return err
		}
		messages, err := syscall.ParseNetlinkMessage(buf[:n])
		if err != nil {
			return err
		}
		for _, m := range messages {
			if m.Header.Type != unix.SOCK_DIAG_BY_FAMILY { // the end or an error, with a negated errno
				if code := int32(binary.NativeEndian.Uint32(m.Data)); code < 0 {
					return syscall.Errno(-code)
				}
				return nil
			}
			var r diagReply
			size, err := binary.Decode(m.Data, binary.NativeEndian, &r)
			if err != nil {
				return err
			}
			visit(r, m.Data[size:])
		}
	}
}

func (r diagReply) socket() Socket {
	addr := netip.AddrFrom16(r.ID.Addr).Unmap()
	if r.Family == unix.AF_INET {
		addr = netip.AddrFrom4([4]byte(r.ID.Addr[:]))
	}
	return Socket{netip.AddrPortFrom(addr, binary.BigEndian.Uint16(r.ID.Port[:])), uint64(r.Inode)}
}
