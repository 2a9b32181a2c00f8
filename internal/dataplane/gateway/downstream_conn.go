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

// downstreamConn is a client connection.
//
// net/http detects disconnects with a one-byte background read during each request, which costs about
// as much as the gateway's own work. Read disables this by returning no data for the first such read,
// and downstreamListener watches only long-running requests instead. A second consecutive one-byte
// read is performed normally.
type downstreamConn struct {
	*deadlineConn
	listener *downstreamListener
	// skippedRead is set if the last Read returned no data. allowReadAhead enables net/http's
	// background read.
	skippedRead, allowReadAhead atomic.Bool
	// unreadBody is set if a request body was not fully read. The remaining bytes must not be parsed as
	// a request, which would allow request smuggling.
	unreadBody atomic.Bool
	// receivedData is set if data arrived since the last response. closing is set by Close.
	receivedData, closing atomic.Bool
	// truncated is set if a close-delimited response was cut short. Close then resets the connection so
	// that the client does not accept the response as complete.
	truncated atomic.Bool

	mu       sync.Mutex
	canceler *canceler // of the watched request, or nil
	since    time.Time
	ctx      context.Context // of the request
	// watched is set once disconnect detection has started. It uses either a peek goroutine, which
	// closes peeked when it exits, or a callback on the request context, which unwatch removes.
	watched bool
	peeked  chan struct{}
	unwatch func() bool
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

// startRequest arranges for e to be canceled if the client disconnects. The connection must not be
// read until finishRequest.
func (c *downstreamConn) startRequest(r *http.Request, e *canceler, now time.Time) {
	c.mu.Lock()
	c.canceler, c.ctx, c.since = e, r.Context(), now
	c.mu.Unlock()
	c.listener.wakeUp()
}

// finishRequest stops disconnect detection. It returns false if the request's canceler may still
// fire.
func (c *downstreamConn) finishRequest() bool {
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
	// This fails only on a closed connection, which also unblocks peek.
	_ = c.in.force(time.Unix(1, 0))
	<-c.peeked
	return true
}

// watchIfSlow starts disconnect detection if the current request started before the given time.
// recheck is true if the request started later, so the caller must try again.
func (c *downstreamConn) watchIfSlow(before time.Time) (recheck bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.canceler == nil || c.watched {
		return false
	}
	if c.since.After(before) {
		return true
	}
	c.watched = true
	if c.in.busy() { // net/http's background read is active
		c.unwatch = context.AfterFunc(c.ctx, c.canceler.cancel)
		return false
	}
	c.peeked = make(chan struct{})
	// This fails only on a closed connection, which peek detects.
	_ = c.in.force(time.Time{})
	go c.peek(c.canceler, c.peeked)
	return false
}

// peek waits until the connection is readable and cancels e if it was closed. It consumes no data.
func (c *downstreamConn) peek(e *canceler, done chan<- struct{}) {
	defer close(done)
	raw, err := c.SyscallConn()
	if err != nil {
		e.cancel()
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
		e.cancel()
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
