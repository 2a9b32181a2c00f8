package container

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/base/splice"
)

// This file relays TCP connections from an address on the host into a container's network
// namespace. The relay is a child process: it listens on the host and then enters the namespace with
// that socket open, so both of its connections use the kernel's TCP stack.
//
// The child is this same program. It runs from an init function, and the package has few imports, so that
// the rest of the program is never initialized and the child needs little memory.

// The first argument of each stage. nsenter cannot set the program name.
const (
	stageListen = "fairlead-port-listen"
	stageRelay  = "fairlead-port-relay"
)

const (
	readyFD    = 3
	backlog    = 65535 // the kernel reduces it to its own limit
	retryDelay = 50 * time.Millisecond
)

// forwarderArgs returns the arguments, including the name, with which this program relays connections from the
// address listen to the address target. enter is the nsenter command for the target's namespace. The
// process writes to file descriptor 3 when it is ready.
func forwarderArgs(listen, target string, enter []string) []string {
	return append([]string{"fairlead-port-forwarder", stageListen, listen, target}, enter...)
}

func init() {
	var err error
	switch args := os.Args; {
	case len(args) > 4 && args[1] == stageListen:
		err = listenAndEnter(args[2], args[3], args[4:])
	case len(args) == 3 && args[1] == stageRelay:
		err = serve(args[2])
	default:
		return
	}
	fmt.Fprintln(os.Stderr, "cannot forward the container's port:", err)
	os.Exit(1)
}

// listenAndEnter replaces this process with the relay stage, whose standard input is the listener.
func listenAndEnter(address, target string, enter []string) error {
	ln, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	socket, err := ln.(*net.TCPListener).File()
	if err != nil {
		return err
	}
	defer socket.Close()
	if err := syscall.Dup3(int(socket.Fd()), syscall.Stdin, 0); err != nil {
		return err
	}
	self, err := syscall.Open("/proc/self/exe", syscall.O_RDONLY, 0)
	if err != nil {
		return err
	}
	args := slices.Concat(enter, []string{fmt.Sprint("/proc/self/fd/", self), stageRelay, target})
	return syscall.Exec(args[0], args, os.Environ())
}

func serve(target string) error {
	ln, err := net.FileListener(os.Stdin)
	if err != nil {
		return err
	}
	if _, err := syscall.Write(readyFD, []byte{1}); err != nil {
		return err
	}
	f := &forwarder{listener: ln.(*net.TCPListener), target: target}
	if closures, err := watchListeners(netip.MustParseAddrPort(target).Port()); err == nil { // the kernel may lack tcp_diag
		go f.followTarget(closures)
	}
	return f.run()
}

// forwarder relays the connections of one listener. If the target stops listening, so does the
// forwarder: a client may retry any request after a refused connection, but not after a reset.
type forwarder struct {
	listener *net.TCPListener // must be bound to an explicit port, which it then keeps while paused
	target   string
	reached  atomic.Bool // the target has accepted a connection, and so is no longer starting
}

// run accepts connections until the listener is closed or cannot be resumed.
func (f *forwarder) run() error {
	for {
		conn, err := f.listener.AcceptTCP()
		switch {
		case err == nil:
			go f.relay(conn)
		case errors.Is(err, net.ErrClosed):
			return err
		case errors.Is(err, syscall.EINVAL): // paused
			if err := f.resume(); err != nil {
				return err
			}
		default: // out of file descriptors or memory
			time.Sleep(retryDelay)
		}
	}
}

// watchListeners returns a socket that receives a message whenever a listener on the port has been closed in this network
// namespace; see sock_diag(7).
func watchListeners(port uint16) (*os.File, error) {
	const (
		closedTCP4, closedTCP6 = 1 << 0, 1 << 2             // multicast groups
		offsetPorts            = syscall.SizeofNlMsghdr + 4 // in struct inet_diag_msg; a listener has no remote port
	)
	fd, err := syscall.Socket(syscall.AF_NETLINK, syscall.SOCK_RAW|syscall.SOCK_CLOEXEC|syscall.SOCK_NONBLOCK, syscall.NETLINK_INET_DIAG)
	if err != nil {
		return nil, err
	}
	filter := []unix.SockFilter{
		{Code: syscall.BPF_LD | syscall.BPF_W | syscall.BPF_ABS, K: offsetPorts},
		{Code: syscall.BPF_JMP | syscall.BPF_JEQ | syscall.BPF_K, K: uint32(port) << 16, Jf: 1},
		{Code: syscall.BPF_RET, K: syscall.SizeofNlMsghdr},
		{Code: syscall.BPF_RET},
	}
	err = unix.SetsockoptSockFprog(fd, syscall.SOL_SOCKET, syscall.SO_ATTACH_FILTER, &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]})
	if err = errors.Join(err, syscall.Bind(fd, &syscall.SockaddrNetlink{Groups: closedTCP4 | closedTCP6})); err != nil {
		syscall.Close(fd)
		return nil, err
	}
	return os.NewFile(uintptr(fd), "closed listeners"), nil
}

// followTarget pauses as soon as the target has closed its last listener, so that no client has to find that out.
func (f *forwarder) followTarget(closures *os.File) {
	for {
		if _, err := closures.Read(make([]byte, syscall.SizeofNlMsghdr)); err != nil && !errors.Is(err, syscall.ENOBUFS) {
			return
		}
		if conn, err := net.Dial("tcp", f.target); err == nil {
			conn.Close()
		} else if errors.Is(err, syscall.ECONNREFUSED) {
			f.pause()
		}
	}
}

// pause makes the kernel refuse connections. The socket stays open, because this process cannot
// create another in the host's namespace.
func (f *forwarder) pause() {
	_ = f.control(func(fd int) error { return syscall.Shutdown(fd, syscall.SHUT_RD) }) // it may be paused
}

// resume waits until the target accepts a connection, and then listens again.
func (f *forwarder) resume() error {
	for {
		if conn, err := net.Dial("tcp", f.target); err == nil {
			conn.Close()
			return f.control(func(fd int) error { return syscall.Listen(fd, backlog) })
		}
		time.Sleep(retryDelay)
	}
}

// control calls op with the listener's file descriptor.
func (f *forwarder) control(op func(fd int) error) error {
	raw, err := f.listener.SyscallConn()
	if err != nil {
		return err
	}
	var opErr error
	err = raw.Control(func(fd uintptr) { opErr = op(int(fd)) })
	return errors.Join(err, opErr)
}

func (f *forwarder) relay(client *net.TCPConn) {
	server, err := net.Dial("tcp", f.target)
	if err != nil {
		if errors.Is(err, syscall.ECONNREFUSED) && f.reached.Load() {
			f.pause()
		}
		splice.Reset(client)
		return
	}
	f.reached.Store(true)
	splice.Start(client, server, func() {})
}
