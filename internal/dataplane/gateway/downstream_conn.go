package gateway

import (
	"context"
	"errors"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// downstreamConn is a client connection. It suppresses the background read with which net/http
// detects disconnects, because that costs about as much as the gateway's own work. Instead,
// downstreamListener checks only long-running requests for disconnects.
type downstreamConn struct {
	*deadlineConn
	listener *downstreamListener
	// allowReadAhead turns the suppression off. skippedRead is set if the last Read was suppressed.
	skippedRead, allowReadAhead atomic.Bool
	// unreadBody is set if a request body was not fully read. The remaining bytes must not be parsed as
	// a request, which would allow request smuggling.
	unreadBody atomic.Bool
	// receivedData is set if data arrived since the last response. closing is set by Close.
	receivedData, closing atomic.Bool
	// truncated is set if a close-delimited response was cut short. Close then resets the connection so
	// that the client does not accept the response as complete.
	truncated atomic.Bool

	mu           sync.Mutex
	canceler     *canceler // cancels the current request on disconnect; may be nil
	requestStart time.Time
	ctx          context.Context // the current request's context
	// watched is set once the current request is being monitored for a client disconnect.
	watched  bool
	peekDone chan struct{} // closed when the peekForDisconnect goroutine exits
	unwatch  func() bool   // stops monitoring ctx; nil if peekForDisconnect is used instead
}

// downstreamKey is the context key for a request's downstreamConn.
type downstreamKey struct{}

func withDownstream(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, downstreamKey{}, c)
}

func downstreamOf(r *http.Request) *downstreamConn {
	return r.Context().Value(downstreamKey{}).(*downstreamConn)
}

func (c *downstreamConn) Read(b []byte) (int, error) {
	if c.closing.Load() {
		return 0, net.ErrClosed
	}
	// net/http's background read asks for one byte. Skip it, but not a second one in a row.
	if len(b) != 1 {
		c.skippedRead.Store(false)
	} else if !c.allowReadAhead.Load() && c.skippedRead.CompareAndSwap(false, true) {
		return 0, nil
	}
	n, err := c.deadlineConn.Read(b)
	if n > 0 {
		c.receivedData.Store(true)
	}
	return n, err
}

// startRequest arranges for canceler to fire if the client disconnects. The connection must not be
// read until finishRequest.
func (c *downstreamConn) startRequest(r *http.Request, canceler *canceler, now time.Time) {
	c.mu.Lock()
	c.canceler, c.ctx, c.requestStart = canceler, r.Context(), now
	c.mu.Unlock()
	c.listener.wakeScanner()
}

// finishRequest stops watching for a client disconnect. It reports whether the canceler passed to
// startRequest is safe to reuse for another request.
func (c *downstreamConn) finishRequest() (cancelerReusable bool) {
	c.allowReadAhead.Store(false)
	c.receivedData.Store(false)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.canceler == nil {
		return true
	}
	c.canceler, c.ctx = nil, nil
	if !c.watched {
		return true
	}
	c.watched = false
	if c.unwatch != nil {
		stopped := c.unwatch()
		c.unwatch = nil
		return stopped
	}
	// This fails only on a closed connection, which also unblocks peekForDisconnect.
	_ = c.readDeadline.setOnSocket(time.Unix(1, 0))
	<-c.peekDone
	return true
}

// watchIfSlow starts disconnect detection if the current request began by cutoff. It returns true if
// the request is newer and must be checked again later.
func (c *downstreamConn) watchIfSlow(cutoff time.Time) (recheck bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.canceler == nil || c.watched {
		return false
	}
	if c.requestStart.After(cutoff) {
		return true
	}
	c.watched = true
	if c.readDeadline.ioInProgress() { // net/http's background read is active
		c.unwatch = context.AfterFunc(c.ctx, c.canceler.cancel)
		return false
	}
	c.peekDone = make(chan struct{})
	// This fails only on a closed connection, which peekForDisconnect detects.
	_ = c.readDeadline.setOnSocket(time.Time{})
	go c.peekForDisconnect(c.canceler, c.peekDone)
	return false
}

// peekForDisconnect waits until the connection is readable, without consuming data. It fires canceler
// if the client has disconnected, and closes done on return.
func (c *downstreamConn) peekForDisconnect(canceler *canceler, done chan<- struct{}) {
	defer close(done)
	raw, err := c.SyscallConn()
	if err != nil {
		canceler.cancel()
		return
	}
	n := 0
	waitErr := raw.Read(func(fd uintptr) bool {
		var one [1]byte
		for {
			if n, _, err = unix.Recvfrom(int(fd), one[:], unix.MSG_PEEK); err != unix.EINTR {
				return err != unix.EAGAIN
			}
		}
	})
	switch {
	case isTimeout(waitErr): // interrupted by finishRequest
	case waitErr != nil || err != nil || n == 0:
		canceler.cancel()
	}
}

// hijack returns the raw connection after net/http has released it. On error it closes the
// connection.
func (c *downstreamConn) hijack() (*net.TCPConn, error) {
	c.listener.remove(c)
	tcp, err := c.unwrap()
	if err != nil {
		return nil, errors.Join(err, tcp.Close())
	}
	return tcp, nil
}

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
