package instancenet

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"
)

// Namespace is an instance's network namespace. One thread of this process stays in it, and creates the sockets that
// belong there. The other threads keep the machine's network.
type Namespace struct {
	file  *os.File
	tasks chan func()
}

// NewNamespace creates a namespace. This needs CAP_SYS_ADMIN, if only in a user namespace.
func NewNamespace() (*Namespace, error) {
	ns := startThread()
	return ns, ns.do(func() (err error) {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return fmt.Errorf("cannot create a network namespace: %w", err)
		}
		ns.file, err = os.Open("/proc/thread-self/ns/net")
		return err
	})
}

// NamespaceOf returns the namespace of another process.
func NamespaceOf(pid string) (*Namespace, error) {
	file, err := os.Open("/proc/" + pid + "/ns/net")
	if err != nil {
		return nil, err
	}
	ns := startThread()
	ns.file = file
	return ns, ns.do(ns.Enter)
}

func startThread() *Namespace {
	ns := &Namespace{tasks: make(chan func())}
	go func() {
		runtime.LockOSThread() // for good, because without root the thread cannot return to the machine's network
		for task := range ns.tasks {
			task()
		}
	}()
	return ns
}

// Enter moves the calling thread, to which its goroutine must be locked, into the namespace.
func (ns *Namespace) Enter() error {
	return os.NewSyscallError("setns", unix.Setns(int(ns.file.Fd()), unix.CLONE_NEWNET))
}

// do runs f in the namespace. f must not wait for the program, because all new connections would wait too.
func (ns *Namespace) do(f func() error) error {
	result := make(chan error, 1)
	ns.tasks <- func() { result <- f() }
	return <-result
}

// clientMark tells the connections that come from outside the instance from those between its own processes.
const clientMark = 0x666c

// dial connects to an address in the namespace. The peer sees the address from, if that is valid.
func (ns *Namespace) dial(ctx context.Context, from netip.Addr, to netip.AddrPort) (*net.TCPConn, error) {
	var inside int
	err := ns.do(func() (err error) {
		inside, err = unix.Socket(familyOf(to.Addr()).domain, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
		return os.NewSyscallError("socket", err)
	})
	if err != nil {
		return nil, err
	}
	defer unix.Close(inside)
	if err := unix.SetsockoptInt(inside, unix.SOL_SOCKET, unix.SO_MARK, clientMark); err != nil {
		return nil, os.NewSyscallError("setsockopt", err)
	}
	dialer := net.Dialer{KeepAlive: -1, Control: control(func(fd int) error {
		return os.NewSyscallError("dup3", unix.Dup3(inside, fd, unix.O_CLOEXEC)) // replaces the dialer's own socket
	})}
	if from.IsValid() && from.Is4() == to.Addr().Is4() {
		dialer.LocalAddr = net.TCPAddrFromAddrPort(netip.AddrPortFrom(from, 0))
		if err := setOptions(inside, option{unix.SOL_IP, unix.IP_FREEBIND}, option{unix.SOL_IP, unix.IP_BIND_ADDRESS_NO_PORT}); err != nil {
			return nil, err
		}
	}
	conn, err := dialer.DialContext(ctx, "tcp", to.String())
	if err != nil {
		return nil, err
	}
	return conn.(*net.TCPConn), nil
}

// option is a Boolean socket option.
type option struct{ level, name int }

func setOptions(fd int, options ...option) error {
	for _, o := range options {
		if err := unix.SetsockoptInt(fd, o.level, o.name, 1); err != nil {
			return os.NewSyscallError("setsockopt", err)
		}
	}
	return nil
}

// control adapts f to [net.Dialer.Control].
func control(f func(fd int) error) func(_, _ string, raw syscall.RawConn) error {
	return func(_, _ string, raw syscall.RawConn) (err error) {
		controlErr := raw.Control(func(fd uintptr) { err = f(int(fd)) })
		return cmp.Or(controlErr, err)
	}
}

// listenerWith returns the settings for listeners that have the given options.
func listenerWith(options ...option) *net.ListenConfig {
	c := &net.ListenConfig{Control: control(func(fd int) error { return setOptions(fd, options...) })}
	c.SetMultipathTCP(false) // it supports few options, and the agent cannot take such a socket
	return c
}
