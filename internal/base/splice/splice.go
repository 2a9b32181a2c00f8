// Package splice joins two TCP connections, so that their peers cannot tell them from one. Half-closes
// and resets are passed on, but never ahead of the data that preceded them.
package splice

import (
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/base/tcpio"
)

const (
	bufferSize    = 128 << 10
	tlsBufferSize = 16 << 10 // one record
	// flushTimeout is how long a peer may read nothing before the data that remains for it is discarded.
	flushTimeout = time.Minute
)

// Buffers are held only while there is data. With splice(2), an idle connection would hold two pipes.
var buffers = sync.Pool{New: func() any { return new([bufferSize]byte) }}

type pair struct {
	ends  [2]net.Conn
	ended atomic.Int32 // directions that will deliver no more data
	done  func()
	sent  func() // may be nil
}

// Start copies data between a and b in the background, with no time limit. When both directions have
// ended, it closes the connections and calls done. [Reset] on both connections ends them early.
//
// Each connection must be a *net.TCPConn, or a *tls.Conn over one.
func Start(a, b net.Conn, done func()) {
	p := &pair{ends: [2]net.Conn{a, b}, done: done}
	go p.run(a, b)
	go p.run(b, a)
}

// StartNotifying is like [Start], but calls sent once b's kernel has all that will ever be copied from a.
func StartNotifying(a, b net.Conn, sent func()) {
	p := &pair{ends: [2]net.Conn{a, b}, done: func() {}, sent: sent}
	go p.run(a, b)
	go p.run(b, a)
}

// Reset closes a connection so that its peer gets an error, instead of what looks like the end of the data.
func Reset(c net.Conn) {
	socket := socketOf(c)
	_ = socket.SetLinger(0) // these fail only if it is closed
	_ = socket.Close()
}

func socketOf(c net.Conn) *net.TCPConn {
	if wrapper, ok := c.(interface{ NetConn() net.Conn }); ok {
		return socketOf(wrapper.NetConn())
	}
	return c.(*net.TCPConn)
}

// run copies one direction. If dst fails, the opposite direction still delivers what dst has sent, such
// as an early error response. Meanwhile src is drained, because its peer may not read until it has written.
func (p *pair) run(dst, src net.Conn) {
	writable := true
	var out io.Writer = dst
	if socket, plain := dst.(*net.TCPConn); plain {
		out = tcpio.Wrap(socket)
	}
	err := receive(src, func(data []byte) {
		if writable {
			if _, err := out.Write(data); err != nil {
				writable = false
				go p.end() // it may wait for src's peer
			}
		}
	})
	switch {
	case !writable:
	case err != nil:
		flush(dst)
		Reset(dst)
	default:
		_ = dst.(interface{ CloseWrite() error }).CloseWrite() // it fails only if the peer is gone
		_ = socketOf(dst).CloseWrite()
	}
	if p.sent != nil && src == p.ends[0] {
		p.sent()
	}
	if writable {
		p.end()
	}
}

func (p *pair) end() {
	if p.ended.Add(1) < 2 {
		return
	}
	for _, c := range p.ends {
		flush(c) // if its peer sends more, the kernel resets the connection and discards the rest
		_ = socketOf(c).Close()
	}
	p.done()
}

// receive passes everything that arrives on c to deliver. It returns nil at the end of the data.
func receive(c net.Conn, deliver func([]byte)) (err error) {
	socket, plain := c.(*net.TCPConn)
	if !plain {
		for buf := make([]byte, tlsBufferSize); err == nil; {
			var n int
			if n, err = c.Read(buf); n > 0 {
				deliver(buf[:n])
			}
		}
		if errors.Is(err, io.EOF) {
			return nil
		}
		return err
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return err
	}
	var buf *[bufferSize]byte
	var n int
	var readErr syscall.Errno
	read := func(fd uintptr) bool {
		buf = buffers.Get().(*[bufferSize]byte)
		if n, readErr = tcpio.Receive(fd, buf[:], 0); readErr == syscall.EAGAIN {
			buffers.Put(buf)
			buf = nil
		}
		return buf != nil
	}
	for {
		if err := raw.Read(read); err != nil {
			return err
		}
		if n > 0 {
			deliver(buf[:n])
		}
		buffers.Put(buf)
		switch {
		case readErr != 0:
			return readErr
		case n == 0:
			return nil
		}
	}
}

// flush waits until c's peer has acknowledged everything that was written, or cannot.
func flush(c net.Conn) {
	raw, err := socketOf(c).SyscallConn()
	if err != nil {
		return
	}
	for last, progressAt, pause := 0, time.Now(), time.Millisecond; time.Since(progressAt) < flushTimeout; pause = min(2*pause, time.Second/10) {
		unacknowledged := 0
		_ = raw.Control(func(fd uintptr) { // it fails only if c is closed
			if _, err := unix.Getpeername(int(fd)); err == nil {
				unacknowledged, _ = unix.IoctlGetInt(int(fd), unix.SIOCOUTQ)
			}
		})
		if unacknowledged <= 1 { // the FIN counts as one byte
			return
		}
		if unacknowledged != last {
			last, progressAt = unacknowledged, time.Now()
		}
		time.Sleep(pause)
	}
}
