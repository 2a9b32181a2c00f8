package gateway

import (
	"context"
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// Linux TCP states of a connection that the peer has closed.
const (
	tcpClose     = 7
	tcpCloseWait = 8
)

// peerClosed reports whether the peer has closed c, without reading from it.
func peerClosed(c *net.TCPConn) bool {
	raw, err := c.SyscallConn()
	if err != nil {
		return true
	}
	closed := false
	err = raw.Control(func(fd uintptr) {
		info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
		closed = err == nil && (info.State == tcpClose || info.State == tcpCloseWait)
	})
	return err != nil || closed
}

// pollDisconnect calls onDisconnect if the client closes the connection before ctx is done. net/http
// does not detect this while a body is unread.
func pollDisconnect(ctx context.Context, onDisconnect func(), c *downstreamConn) {
	tick := time.NewTicker(disconnectInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			if peerClosed(c.TCPConn) {
				onDisconnect()
				return
			}
		}
	}
}
