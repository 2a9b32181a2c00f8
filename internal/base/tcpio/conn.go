// Package tcpio makes the reads and writes of a proxy cheaper.
package tcpio

import (
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"unsafe"
)

// maxDirect is the size in bytes of the largest transfer that keeps its processor.
const maxDirect = 128 << 10

// Conn is a TCP connection whose system calls bypass the scheduler. They cannot block, but a write to a local peer
// takes long enough for the runtime to wake its monitor, and often to hand the processor to another thread. For a small
// message that costs as much as the call.
type Conn struct {
	*net.TCPConn
	raw              syscall.RawConn
	reading, writing transfer
}

// transfer is one direction's call in progress.
type transfer struct {
	mu    sync.Mutex
	data  []byte
	done  int // bytes
	errno syscall.Errno
	// try is made once, so that a call allocates nothing. It returns false to wait for the socket.
	try func(fd uintptr) bool
}

// Wrap returns a Conn that uses c.
func Wrap(c *net.TCPConn) *Conn {
	wrapped := &Conn{TCPConn: c}
	wrapped.raw, _ = c.SyscallConn() // it fails only for a zero TCPConn
	wrapped.reading.try = wrapped.reading.receive
	wrapped.writing.try = wrapped.writing.send
	return wrapped
}

// NetConn returns the socket.
func (c *Conn) NetConn() net.Conn { return c.TCPConn }

func (c *Conn) Read(p []byte) (int, error) {
	if len(p) == 0 || len(p) > maxDirect {
		return c.TCPConn.Read(p)
	}
	n, err := c.reading.run(c.raw.Read, p)
	if n == 0 && err == nil {
		return 0, io.EOF
	}
	return n, c.describe("read", err)
}

func (c *Conn) Write(p []byte) (int, error) {
	if len(p) == 0 || len(p) > maxDirect {
		return c.TCPConn.Write(p)
	}
	n, err := c.writing.run(c.raw.Write, p)
	return n, c.describe("write", err)
}

// describe returns err as package net would.
func (c *Conn) describe(op string, err error) error {
	switch cause := err.(type) {
	case nil:
		return nil
	case *net.OpError:
		err = cause.Err
	case syscall.Errno:
		err = os.NewSyscallError(op, cause)
	}
	return &net.OpError{Op: op, Net: "tcp", Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: err}
}

func (t *transfer) run(poll func(func(fd uintptr) bool) error, data []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.data, t.done, t.errno = data, 0, 0
	err := poll(t.try)
	t.data = nil
	if err == nil && t.errno != 0 {
		err = t.errno
	}
	return t.done, err
}

func (t *transfer) receive(fd uintptr) (finished bool) {
	t.done, t.errno = Receive(fd, t.data, 0)
	return t.errno != syscall.EAGAIN
}

func (t *transfer) send(fd uintptr) (finished bool) {
	for t.done < len(t.data) {
		var n int
		n, t.errno = call(syscall.SYS_SENDTO, fd, t.data[t.done:], syscall.MSG_NOSIGNAL)
		if t.errno != 0 {
			return t.errno != syscall.EAGAIN
		}
		t.done += n
	}
	return true
}

// Receive is recv(2) for a non-blocking socket, without the scheduler. p must not be empty.
func Receive(fd uintptr, p []byte, flags int) (int, syscall.Errno) {
	return call(syscall.SYS_RECVFROM, fd, p, flags)
}

func call(trap, fd uintptr, p []byte, flags int) (int, syscall.Errno) {
	for {
		n, _, errno := syscall.RawSyscall6(trap, fd, uintptr(unsafe.Pointer(&p[0])), uintptr(len(p)), uintptr(flags), 0, 0)
		switch errno {
		case 0:
			return int(n), 0
		case syscall.EINTR:
		default:
			return 0, errno
		}
	}
}
