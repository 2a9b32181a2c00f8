// Package porttest gives tests loopback ports that stay what they were given as:
// [Dead] ones, at which nobody listens, and [Free] ones, at which a process of
// the test will. A port that was listened at and closed is neither: the kernel
// gives it to whoever asks next, and on a busy machine that is soon. It belongs
// to tests and never serves at a port itself.
package porttest

import (
	"net"
	"os"
	"strconv"
	"sync/atomic"
	"syscall"
	"testing"
)

// A Port at which connections are refused until somebody listens.
type Port struct {
	file    *os.File // a socket that is bound and does not listen
	address string
}

// Dead is a port of 127.0.0.1 that is refused until the test ends or Listen is
// called, and that nobody else is given meanwhile.
func Dead(t testing.TB) *Port {
	t.Helper()
	syscall.ForkLock.RLock() // no child may inherit it
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM, 0)
	if err == nil {
		syscall.CloseOnExec(fd)
	}
	syscall.ForkLock.RUnlock()
	if err != nil {
		t.Fatalf("cannot open a socket: %v", err)
	}
	p := &Port{file: os.NewFile(uintptr(fd), "dead port")}
	t.Cleanup(func() { p.file.Close() })
	if err := syscall.Bind(fd, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}); err != nil {
		t.Fatalf("cannot bind a port: %v", err)
	}
	name, err := syscall.Getsockname(fd)
	in4, ok := name.(*syscall.SockaddrInet4)
	if err != nil || !ok {
		t.Fatalf("cannot learn the port of a socket: %v", err)
	}
	p.address = at(in4.Port)
	return p
}

// Address is "127.0.0.1:PORT".
func (p *Port) Address() string { return p.address }

// Listen brings it to life: the listener is the caller's, and the port with it. It
// may be called once.
func (p *Port) Listen(t testing.TB) net.Listener {
	t.Helper()
	if err := syscall.Listen(int(p.file.Fd()), syscall.SOMAXCONN); err != nil {
		t.Fatalf("cannot listen at %s: %v", p.address, err)
	}
	l, err := net.FileListener(p.file)
	if err != nil {
		t.Fatalf("cannot listen at %s: %v", p.address, err)
	}
	if err := p.file.Close(); err != nil { // the listener has a descriptor of its own
		t.Fatal(err)
	}
	return l
}

// The range of Free: below the ports of instances (20000) and those that the
// kernel gives out by itself (32768).
const first, ports = 10000, 9000

var last atomic.Int32

// Free is an address of 127.0.0.1 at which a process of the test may listen, as
// often as it likes until the test ends. Its number is held against all other
// callers of Free, those of other processes too, by a UDP socket.
func Free(t testing.TB) string {
	t.Helper()
	for range ports {
		port := first + (os.Getpid()*37+int(last.Add(1)))%ports
		held, err := net.ListenPacket("udp4", at(port))
		if err != nil {
			continue // somebody else's
		}
		l, err := net.Listen("tcp4", at(port))
		if err != nil {
			held.Close()
			continue
		}
		l.Close()
		t.Cleanup(func() { held.Close() })
		return at(port)
	}
	t.Fatalf("there is no free port between %d and %d", first, first+ports-1)
	return ""
}

func at(port int) string { return "127.0.0.1:" + strconv.Itoa(port) }
