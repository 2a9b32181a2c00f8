package gateway

import (
	"errors"
	"net"
	"net/http"
	"time"

	"golang.org/x/sys/unix"
)

// Closing a socket with unread data sends a reset, which can discard the response before the client
// reads it. Such connections are half-closed instead, and drained until the client closes them or
// lingerTimeout passes.

// Close closes the connection and cancels any request in flight. Unread input is first discarded in
// the background, and a second call does not interrupt that.
func (c *downstreamConn) Close() error {
	if c.closing.Swap(true) && c.listener.isLingering(c) {
		return nil
	}
	c.listener.remove(c)
	var err error
	switch {
	case c.truncated.Load():
		err = errors.Join(c.SetLinger(0), c.deadlineConn.Close())
	case !c.hasPendingInput() || c.CloseWrite() != nil || !c.listener.linger(c):
		err = c.deadlineConn.Close()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.canceler != nil {
		c.canceler.cancel()
	}
	return err
}

// hasPendingInput reports whether the client has sent, or may still send, data that will not be read.
func (c *downstreamConn) hasPendingInput() bool {
	return c.unreadBody.Load() || c.receivedData.Load() || unreadBytes(c.TCPConn) > 0
}

// unreadBytes returns the number of bytes in the socket's receive buffer.
func unreadBytes(c *net.TCPConn) int {
	raw, err := c.SyscallConn()
	if err != nil {
		return 0
	}
	n := 0
	if err := raw.Control(func(fd uintptr) { n, err = unix.IoctlGetInt(int(fd), unix.SIOCINQ) }); err != nil {
		return 0
	}
	return n
}

// closeIfBodyUnread is the server's ConnState hook. It closes a connection after the response, before
// net/http can parse the rest of an unread body as a request.
func closeIfBodyUnread(c net.Conn, s http.ConnState) {
	if c, ok := c.(*downstreamConn); ok && s == http.StateIdle && c.unreadBody.Load() {
		_ = c.Close() // the client may have disconnected already
	}
}

// linger discards c's remaining input in the background before closing it, so that a TCP reset does
// not destroy the response. It returns false after stopLingering.
func (l *downstreamListener) linger(c *downstreamConn) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.stopped {
		return false
	}
	l.lingering[c] = struct{}{}
	l.lingerWG.Go(func() {
		if c.readDeadline.setOnSocket(time.Now().Add(lingerTimeout)) == nil {
			discardInput(c.TCPConn)
		}
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.lingering, c)
		_ = c.TCPConn.Close()
	})
	return true
}

// discardInput reads and drops data until the peer closes c or the read deadline passes.
func discardInput(c *net.TCPConn) {
	buf := copyBuffers.Get().(*[]byte)
	defer copyBuffers.Put(buf)
	for {
		if _, err := c.Read(*buf); err != nil {
			return
		}
	}
}

// isLingering reports whether c is being kept open only to discard its remaining input.
func (l *downstreamListener) isLingering(c *downstreamConn) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	_, ok := l.lingering[c]
	return ok
}

// stopLingering closes the connections kept open only to discard input, and prevents new ones.
func (l *downstreamListener) stopLingering() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.stopped = true
	for c := range l.lingering {
		_ = c.TCPConn.Close() // unblocks discardInput
	}
}
