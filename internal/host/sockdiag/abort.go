package sockdiag

import (
	"encoding/binary"
	"errors"
	"syscall"

	"golang.org/x/sys/unix"
)

// markAttribute is INET_DIAG_MARK, which the kernel reports to a caller that has CAP_NET_ADMIN.
const markAttribute = 15

// markIn returns the socket's mark among the attributes that follow a [diagReply], or zero.
func markIn(attributes []byte) uint32 {
	for len(attributes) >= unix.SizeofRtAttr {
		size := int(binary.NativeEndian.Uint16(attributes))
		if size < unix.SizeofRtAttr || size > len(attributes) {
			break
		}
		if binary.NativeEndian.Uint16(attributes[2:]) == markAttribute && size == unix.SizeofRtAttr+4 {
			return binary.NativeEndian.Uint32(attributes[unix.SizeofRtAttr:])
		}
		padded := (size + unix.RTA_ALIGNTO - 1) &^ (unix.RTA_ALIGNTO - 1)
		attributes = attributes[min(padded, len(attributes)):]
	}
	return 0
}

// AbortMarked resets the established TCP connections in the calling thread's network namespace whose sockets have a
// mark, whichever process holds them. It needs CAP_NET_ADMIN there, and a kernel with CONFIG_INET_DIAG_DESTROY.
func AbortMarked(mark uint32) error {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	var marked []diagReply
	err = dump(fd, Established, 0, func(r diagReply, attributes []byte) {
		if markIn(attributes) == mark {
			marked = append(marked, r)
		}
	})
	if err != nil {
		return err
	}
	for _, r := range marked {
		req := diagRequest{Family: r.Family, Protocol: unix.IPPROTO_TCP, ID: r.ID}
		req.Header = unix.NlMsghdr{Len: uint32(binary.Size(req)), Type: unix.SOCK_DESTROY, Flags: unix.NLM_F_REQUEST | unix.NLM_F_ACK}
		if err := exchange(fd, req, nil); err != nil && !errors.Is(err, syscall.ENOENT) { // it may have just closed
			return err
		}
	}
	return nil
}
