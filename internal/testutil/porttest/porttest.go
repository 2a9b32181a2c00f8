// Package porttest reserves loopback ports for tests. [Refusing] returns a port that refuses
// connections, and [Free] one on which the test can listen. Opening and closing a listener is not
// enough, because the kernel may immediately reassign its port.
package porttest

import (
	"fmt"
	"net"
	"os"
	"strconv"
	"sync/atomic"
	"syscall"
	"testing"
)

// Port is a reserved port that refuses connections until Listen is called.
type Port struct {
	file    *os.File // a bound socket that is not listening
	address string
}

// Refusing reserves a port on 127.0.0.1 that refuses connections until Listen is called or the test
// finishes.
func Refusing(t testing.TB) *Port {
	t.Helper()
	syscall.ForkLock.RLock() // child processes must not inherit the socket
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM, 0)
	if err == nil {
		syscall.CloseOnExec(fd)
	}
	syscall.ForkLock.RUnlock()
	if err != nil {
		t.Fatalf("cannot open a socket: %v", err)
	}
	p := &Port{file: os.NewFile(uintptr(fd), "reserved port")}
	t.Cleanup(func() { p.file.Close() })
	if err := syscall.Bind(fd, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}); err != nil {
		t.Fatalf("cannot bind a port: %v", err)
	}
	name, err := syscall.Getsockname(fd)
	in4, ok := name.(*syscall.SockaddrInet4)
	if err != nil || !ok {
		t.Fatalf("cannot get the socket's port: %v", err)
	}
	p.address = loopback(in4.Port)
	return p
}

// Address returns "127.0.0.1:PORT".
func (p *Port) Address() string { return p.address }

// Listen starts accepting connections on the port. It may be called once, and the caller must close
// the listener.
func (p *Port) Listen(t testing.TB) net.Listener {
	t.Helper()
	if err := syscall.Listen(int(p.file.Fd()), syscall.SOMAXCONN); err != nil {
		t.Fatalf("cannot listen on %s: %v", p.address, err)
	}
	l, err := net.FileListener(p.file)
	if err != nil {
		t.Fatalf("cannot listen on %s: %v", p.address, err)
	}
	if err := p.file.Close(); err != nil { // FileListener duplicated the descriptor
		t.Fatal(err)
	}
	return l
}

// The ports that [Free] hands out. They are above those of the kubelet and kube-proxy (10248 to 10259), and below
// those of instances (20000+) and ephemeral ports.
const firstPort, numPorts = 10300, 8700

var portCounter atomic.Int32

// Free returns a loopback address on which the test can listen repeatedly. A UDP socket reserves the
// port against other callers of Free, in any process, until the test finishes. It is bound to another
// loopback address, so that the test can use the port for UDP too.
func Free(t testing.TB) string {
	t.Helper()
	address, release, err := Reserve()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(release)
	return address
}

// Reserve is like [Free], but the port stays reserved until release is called.
func Reserve() (address string, release func(), err error) {
	for range numPorts {
		port := firstPort + (os.Getpid()*37+int(portCounter.Add(1)))%numPorts
		reservation, err := net.ListenPacket("udp4", "127.0.0.254:"+strconv.Itoa(port))
		if err != nil {
			continue // already reserved
		}
		syscall.ForkLock.RLock() // a child process would keep the port bound until its exec
		l, err := net.Listen("tcp4", loopback(port))
		if err == nil {
			l.Close()
		}
		syscall.ForkLock.RUnlock()
		if err != nil {
			reservation.Close()
			continue
		}
		return loopback(port), func() { reservation.Close() }, nil
	}
	return "", nil, fmt.Errorf("there is no free port between %d and %d", firstPort, firstPort+numPorts-1)
}

func loopback(port int) string { return "127.0.0.1:" + strconv.Itoa(port) }
