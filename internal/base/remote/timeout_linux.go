package remote

import (
	"syscall"

	"golang.org/x/sys/unix"
)

func setUserTimeout(raw syscall.RawConn) {
	_ = raw.Control(func(fd uintptr) { // the connection is usable without the option
		if ms, _ := unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT); ms == 0 {
			_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(UserTimeout.Milliseconds()))
		}
	})
}
