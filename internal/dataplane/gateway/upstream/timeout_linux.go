package upstream

import (
	"net"

	"golang.org/x/sys/unix"
)

// setUserTimeout makes the connection fail once sent data has been unacknowledged for userTimeout.
func setUserTimeout(c *net.TCPConn) {
	if raw, err := c.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { // the connection is usable without the option
			_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(userTimeout.Milliseconds()))
		})
	}
}
