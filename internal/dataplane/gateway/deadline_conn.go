package gateway

import (
	"errors"
	"net"
	"os"
	"sync"
	"time"
)

// deadlineConn is a TCP connection that applies deadlines lazily, because each request sets several
// and they rarely expire.
type deadlineConn struct {
	*net.TCPConn
	readDeadline, writeDeadline lazyDeadline
}

func newDeadlineConn(tcp *net.TCPConn) *deadlineConn {
	l := &deadlineConn{TCPConn: tcp}
	l.readDeadline.apply, l.writeDeadline.apply = tcp.SetReadDeadline, tcp.SetWriteDeadline
	return l
}

// lazyDeadline is a read or write deadline that avoids updating the socket when it is extended. The
// socket keeps its older, earlier deadline. If that one fires, the socket is updated and the I/O is
// retried.
type lazyDeadline struct {
	apply func(time.Time) error // sets the socket's deadline

	mu                 sync.Mutex
	requested, applied time.Time // the caller's deadline and the socket's; zero means none
	ioActive           bool
}

// set changes the deadline, including for I/O in progress.
func (d *lazyDeadline) set(t time.Time) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.requested = t
	if d.ioActive {
		return d.tightenLocked()
	}
	return nil
}

// tightenLocked moves the socket's deadline to d.requested, unless it would already expire by then.
func (d *lazyDeadline) tightenLocked() error {
	if d.requested.IsZero() || !d.applied.IsZero() && !d.applied.After(d.requested) {
		return nil
	}
	return d.applyLocked(d.requested)
}

func (d *lazyDeadline) applyLocked(t time.Time) error {
	d.applied = t
	return d.apply(t)
}

// setOnSocket immediately applies t to the underlying socket, for raw I/O that bypasses deadlineConn.
// It does not change when deadlineConn's Read and Write time out.
func (d *lazyDeadline) setOnSocket(t time.Time) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.applyLocked(t)
}

// startIO begins a read or write, first making sure that the socket will time out by the deadline.
func (d *lazyDeadline) startIO() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := d.tightenLocked(); err != nil {
		return err
	}
	d.ioActive = true
	return nil
}

// finishIO ends a read or write that returned err. If the I/O timed out only because the socket's
// deadline was outdated, finishIO updates that deadline and returns true.
func (d *lazyDeadline) finishIO(err error) (retry bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.ioActive = false
	if err == nil || !errors.Is(err, os.ErrDeadlineExceeded) {
		return false
	}
	if !d.requested.IsZero() && !time.Now().Before(d.requested) {
		return false
	}
	return d.applyLocked(d.requested) == nil
}

func (d *lazyDeadline) ioInProgress() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.ioActive
}

func (c *deadlineConn) Read(b []byte) (int, error) {
	for {
		if err := c.readDeadline.startIO(); err != nil {
			return 0, err
		}
		n, err := c.TCPConn.Read(b)
		if !c.readDeadline.finishIO(err) {
			return n, err
		}
	}
}

func (c *deadlineConn) Write(b []byte) (n int, err error) {
	for {
		if err := c.writeDeadline.startIO(); err != nil {
			return n, err
		}
		k, err := c.TCPConn.Write(b[n:])
		n += k
		if !c.writeDeadline.finishIO(err) {
			return n, err
		}
	}
}

func (c *deadlineConn) SetReadDeadline(t time.Time) error { return c.readDeadline.set(t) }

func (c *deadlineConn) SetWriteDeadline(t time.Time) error { return c.writeDeadline.set(t) }

func (c *deadlineConn) SetDeadline(t time.Time) error {
	return errors.Join(c.readDeadline.set(t), c.writeDeadline.set(t))
}

// unwrap clears all deadlines and returns the underlying connection.
func (c *deadlineConn) unwrap() (*net.TCPConn, error) {
	return c.TCPConn, errors.Join(c.SetDeadline(time.Time{}), c.readDeadline.setOnSocket(time.Time{}), c.writeDeadline.setOnSocket(time.Time{}))
}
