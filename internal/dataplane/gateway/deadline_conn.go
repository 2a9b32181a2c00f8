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
	in, out lazyDeadline
}

func newDeadlineConn(tcp *net.TCPConn) *deadlineConn {
	l := &deadlineConn{TCPConn: tcp}
	l.in.apply, l.out.apply = tcp.SetReadDeadline, tcp.SetWriteDeadline
	return l
}

// lazyDeadline is a read or write deadline. During I/O, the socket's deadline is never later than the
// requested one. If it fires early, it is updated and the I/O is retried. A deadline that advances
// with each request thus costs one update per timeout period.
type lazyDeadline struct {
	apply func(time.Time) error // sets the socket's deadline

	mu                 sync.Mutex
	requested, applied time.Time // zero means no deadline
	waiting            bool      // I/O is in progress
}

// set changes the deadline, including for I/O in progress.
func (d *lazyDeadline) set(t time.Time) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.requested = t
	if d.waiting {
		return d.tightenLocked()
	}
	return nil
}

// tightenLocked applies the requested deadline if it is earlier than the applied one.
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

// force sets the socket's deadline directly. The requested deadline still applies to the next Read or
// Write.
func (d *lazyDeadline) force(t time.Time) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.applyLocked(t)
}

func (d *lazyDeadline) startIO() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := d.tightenLocked(); err != nil {
		return err
	}
	d.waiting = true
	return nil
}

// finishIO reports whether the I/O timed out early and should be retried. If so, it applies the
// requested deadline.
func (d *lazyDeadline) finishIO(err error) (early bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.waiting = false
	if err == nil || !errors.Is(err, os.ErrDeadlineExceeded) {
		return false
	}
	if !d.requested.IsZero() && !time.Now().Before(d.requested) {
		return false
	}
	return d.applyLocked(d.requested) == nil
}

// busy reports whether I/O is in progress.
func (d *lazyDeadline) busy() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.waiting
}

func (c *deadlineConn) Read(b []byte) (int, error) {
	for {
		if err := c.in.startIO(); err != nil {
			return 0, err
		}
		n, err := c.TCPConn.Read(b)
		if !c.in.finishIO(err) {
			return n, err
		}
	}
}

func (c *deadlineConn) Write(b []byte) (n int, err error) {
	for {
		if err := c.out.startIO(); err != nil {
			return n, err
		}
		k, err := c.TCPConn.Write(b[n:])
		n += k
		if !c.out.finishIO(err) {
			return n, err
		}
	}
}

func (c *deadlineConn) SetReadDeadline(t time.Time) error { return c.in.set(t) }

func (c *deadlineConn) SetWriteDeadline(t time.Time) error { return c.out.set(t) }

func (c *deadlineConn) SetDeadline(t time.Time) error {
	return errors.Join(c.in.set(t), c.out.set(t))
}

// unwrap clears all deadlines and returns the underlying connection.
func (c *deadlineConn) unwrap() (*net.TCPConn, error) {
	return c.TCPConn, errors.Join(c.SetDeadline(time.Time{}), c.in.force(time.Time{}), c.out.force(time.Time{}))
}
