package gateway

import (
	"bufio"
	"errors"
	"net"
	"net/textproto"
	"sync/atomic"
	"syscall"
	"time"
)

var errHeadTooLarge = errors.New("response headers are too large")

// upstreamConn is a connection to an instance. It carries one request at a time.
type upstreamConn struct {
	tcp  *deadlineConn
	pool *connPool
	raw  syscall.RawConn
	br   *bufio.Reader
	bw   *bufio.Writer
	text textproto.Reader

	// written and received count the bytes of the current request and response.
	written  atomic.Int64
	received atomic.Int64
	// readLimit is the number of header bytes still allowed, or negative for no limit.
	readLimit int
	readErr   error
	idleSince time.Time
	closed    atomic.Bool
	// checkDead does a non-blocking read, and sets dead if it finds data, EOF or an error.
	checkDead func(fd uintptr) bool
	dead      bool
	scratch   [1]byte
}

func newUpstreamConn(tcp *net.TCPConn, p *connPool) (*upstreamConn, error) {
	raw, err := tcp.SyscallConn()
	if err != nil {
		return nil, err
	}
	c := &upstreamConn{tcp: newDeadlineConn(tcp), pool: p, raw: raw, readLimit: -1}
	c.br = bufio.NewReaderSize(c, 4<<10)
	c.bw = bufio.NewWriterSize(c, 4<<10)
	c.text.R = c.br
	c.checkDead = func(fd uintptr) bool {
		_, err := syscall.Read(int(fd), c.scratch[:])
		c.dead = err != syscall.EAGAIN
		return true
	}
	return c, nil
}

// alive reports whether an idle connection is reusable: not expired, not closed and without
// unsolicited data.
func (c *upstreamConn) alive() bool {
	if c.closed.Load() || c.br.Buffered() > 0 || time.Since(c.idleSince) > upstreamIdleTimeout {
		return false
	}
	err := c.raw.Read(c.checkDead)
	if isTimeout(err) { // deadline left over from an earlier request
		if err = c.tcp.readDeadline.setOnSocket(time.Time{}); err == nil {
			err = c.raw.Read(c.checkDead)
		}
	}
	return err == nil && !c.dead
}

func (c *upstreamConn) Read(b []byte) (int, error) {
	if c.readLimit < 0 {
		n, err := c.tcp.Read(b)
		c.countBytesRead(n)
		return n, err
	}
	if c.readLimit == 0 {
		c.readErr = errHeadTooLarge
		return 0, errHeadTooLarge
	}
	n, err := c.tcp.Read(b[:min(len(b), c.readLimit)])
	c.readLimit -= n
	c.countBytesRead(n)
	if err != nil {
		c.readErr = err
	}
	return n, err
}

func (c *upstreamConn) countBytesRead(n int) {
	if n > 0 {
		c.received.Add(int64(n))
		c.pool.reads.Add(1)
	}
}

func (c *upstreamConn) Write(b []byte) (int, error) {
	n, err := c.tcp.Write(b)
	if n > 0 {
		c.written.Add(int64(n))
	}
	return n, err
}

// Close is idempotent and safe for concurrent use.
func (c *upstreamConn) Close() {
	if c.closed.CompareAndSwap(false, true) {
		c.tcp.Close()
		c.pool.remove(c)
	}
}
