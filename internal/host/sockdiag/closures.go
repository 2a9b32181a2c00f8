package sockdiag

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// Closures reports when TCP listeners are closed.
type Closures struct{ socket *os.File }

// WatchClosures watches the listeners on a port in the calling thread's network namespace. Port 0 has none.
func WatchClosures(port uint16) (*Closures, error) {
	if port == 0 {
		return &Closures{}, nil
	}
	const (
		closedTCP4, closedTCP6 = 1 << 0, 1 << 2          // multicast groups
		offsetPorts            = unix.SizeofNlMsghdr + 4 // in struct inet_diag_msg; a listener has no remote port
	)
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return nil, os.NewSyscallError("socket", err)
	}
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: offsetPorts},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: uint32(port) << 16, Jf: 1},
		{Code: unix.BPF_RET, K: unix.SizeofNlMsghdr},
		{Code: unix.BPF_RET},
	}
	err = unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]})
	if err = errors.Join(err, unix.Bind(fd, &unix.SockaddrNetlink{Groups: closedTCP4 | closedTCP6})); err != nil {
		unix.Close(fd)
		return nil, err
	}
	return &Closures{os.NewFile(uintptr(fd), "closed listeners")}, nil
}

// Notify signals closed after each closure, unless a signal is pending. It returns only if nothing can be watched.
func (c *Closures) Notify(closed chan<- struct{}) {
	for message := make([]byte, unix.SizeofNlMsghdr); c.socket != nil; {
		if _, err := c.socket.Read(message); err != nil && !errors.Is(err, unix.ENOBUFS) {
			return
		}
		select {
		case closed <- struct{}{}:
		default:
		}
	}
}
