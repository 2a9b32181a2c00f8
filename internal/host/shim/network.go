package shim

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"syscall"
	"time"
)

// This file connects an instance to the host's agent. The shim owns the sockets, so that connections and
// lookups wait while the agent restarts. See docs/adr/0097.

// Network describes how an instance calls services by name, and how it is called with mutual TLS.
type Network struct {
	// Ports, if set, limits the commands that have a [Command.PrivateTemp].
	Ports *Ports `json:",omitempty"`
	// Agent is the path of the agent's SOCK_SEQPACKET socket. If it is empty, the following fields are unused.
	Agent string
	// Hello is the content of [MessageHello].
	Hello []byte
	// Process makes the shim intercept the connections of its commands, which share the host's network.
	Process bool
	// ResolvConf, if set with Process, is a file to create that replaces /etc/resolv.conf for the commands.
	// That needs CAP_SYS_ADMIN. Without it, all lookups over TCP are intercepted.
	ResolvConf string
	// Container makes the shim accept descriptors at [NetworkSocket]: those from [OpenSockets], and the
	// listeners of seccomp filters for connect(2).
	Container bool
	// InboundIP and InboundPort, if set, are an address whose connections go to the agent. With Process,
	// the commands then accept connections only on the loopback interface.
	InboundIP   []byte
	InboundPort int
}

// NetworkSocket is the name of a stream socket beside [Spec.ExitPath].
const NetworkSocket = "network.sock"

// The first byte of each message to the agent. A message carries one descriptor.
const (
	MessageHello   = 'H' // the first; the descriptor, if any, is the UDP socket for lookups
	MessageCall    = 'C' // a connection to a service; the IPv4 address and big-endian port follow
	MessageLookup  = 'L' // a connection to the name server
	MessageInbound = 'I' // a connection to the inbound address
)

// ServiceNetwork contains the addresses of services. It is reserved for benchmarks, and so unlikely to hide
// a real network. No packet is ever sent to it.
const ServiceNetwork = "198.19.0.0/17"

func isServiceAddress(ip []byte) bool { return ip[0] == 198 && ip[1] == 19 && ip[2] < 128 }

const (
	dnsPort = 53
	// maxQueued and maxQueueTime limit the connections that wait for the agent.
	maxQueued    = 4096
	maxQueueTime = 15 * time.Second
)

// network holds an instance's sockets and its link to the agent.
type network struct {
	Network
	resolvConf *os.File // at ResolvConf
	queue      chan handoff
	ready      chan struct{} // closed once the fields below are set

	listener, lookups int // in the instance's network namespace; see OpenSockets
	listenerAddr      syscall.SockaddrInet4
	lookupPort        int
	accepting         sync.Mutex // held from a connect to the matching accept
}

// handoff is a connection that waits to be sent to the agent.
type handoff struct {
	message []byte
	fd      int
	queued  time.Time
}

// startNetwork opens the instance's sockets. It returns nil if there is no agent.
func startNetwork(cfg Network, stateDir string) (*network, error) {
	if cfg.Agent == "" {
		return nil, nil
	}
	n := &network{Network: cfg, queue: make(chan handoff, maxQueued), ready: make(chan struct{}), lookups: -1}
	if cfg.InboundPort != 0 {
		if err := n.listenInbound(); err != nil {
			return nil, fmt.Errorf("cannot listen on port %d: %w", cfg.InboundPort, err)
		}
	}
	go n.sendAll()
	switch pid := os.Getpid(); {
	case cfg.Container:
		return n, n.receiveDescriptors(stateDir + "/" + NetworkSocket)
	case cfg.Process:
		listener, lookups, err := OpenSockets([4]byte{127, byte(128 + pid>>16), byte(pid >> 8), byte(pid)})
		if err != nil {
			return nil, err
		}
		return n, n.setSockets(listener, lookups)
	}
	close(n.ready)
	return n, nil
}

// OpenSockets opens the two sockets that a shim needs in its instance's network namespace, at a loopback
// address: a TCP listener for intercepted connections, and a UDP socket for lookups. The latter has port 53
// if that is possible.
func OpenSockets(ip [4]byte) (listener, lookups int, err error) {
	if listener, err = bind(syscall.SOCK_STREAM, &syscall.SockaddrInet4{Addr: ip}); err == nil {
		if lookups, err = bind(syscall.SOCK_DGRAM, &syscall.SockaddrInet4{Addr: ip, Port: dnsPort}); err != nil {
			lookups, err = bind(syscall.SOCK_DGRAM, &syscall.SockaddrInet4{Addr: ip})
		}
	}
	if err != nil {
		return 0, 0, fmt.Errorf("cannot open the sockets for calls by name: %w", err)
	}
	return listener, lookups, nil
}

// bind returns a non-blocking socket, which listens unless it is for datagrams.
func bind(kind int, addr syscall.Sockaddr) (int, error) {
	family, reuse := syscall.AF_UNIX, false
	switch a := addr.(type) {
	case *syscall.SockaddrInet4:
		family, reuse = syscall.AF_INET, a.Port != 0
	case *syscall.SockaddrInet6:
		family, reuse = syscall.AF_INET6, true
	}
	fd, err := syscall.Socket(family, kind|syscall.SOCK_NONBLOCK|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	if reuse { // for UDP, so that a name server can still bind to all addresses
		_ = syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1)
	}
	if err = syscall.Bind(fd, addr); err == nil && kind == syscall.SOCK_STREAM {
		err = syscall.Listen(fd, maxQueued)
	}
	if err != nil {
		syscall.Close(fd)
	}
	return fd, err
}

func (n *network) setSockets(listener, lookups int) error {
	tcp, tcpErr := syscall.Getsockname(listener)
	udp, udpErr := syscall.Getsockname(lookups)
	if err := cmp.Or(tcpErr, udpErr); err != nil {
		return err
	}
	n.listener, n.lookups = listener, lookups
	n.listenerAddr, n.lookupPort = *tcp.(*syscall.SockaddrInet4), udp.(*syscall.SockaddrInet4).Port
	close(n.ready)
	return nil
}

func (n *network) listenInbound() error {
	_, addr := socketAddress(n.InboundIP, n.InboundPort)
	fd, err := bind(syscall.SOCK_STREAM, addr)
	if err == nil {
		go acceptEach(os.NewFile(uintptr(fd), "inbound"), func(conn int) { n.enqueue([]byte{MessageInbound}, conn) })
	}
	return err
}

// receiveDescriptors serves NetworkSocket in the background.
func (n *network) receiveDescriptors(path string) error {
	var fd int
	err := withShortPath(path, func(addr *syscall.SockaddrUnix) (err error) {
		fd, err = bind(syscall.SOCK_STREAM, addr)
		return err
	})
	if err != nil {
		return fmt.Errorf("cannot listen on %s: %w", path, err)
	}
	go acceptEach(os.NewFile(uintptr(fd), "network"), func(conn int) {
		go func() {
			defer syscall.Close(conn)
			switch fds := receiveRights(conn); len(fds) {
			case 1:
				n.intercept(fds[0])
			case 2:
				_ = n.setSockets(fds[0], fds[1]) // they come from OpenSockets, and only once
			}
		}()
	})
	return nil
}

// receiveRights reads a stream until descriptors arrive, and returns them. It must not wait for the end of the
// stream, which `runc exec` keeps open while its command runs.
func receiveRights(conn int) (fds []int) {
	data, control := make([]byte, 4<<10), make([]byte, syscall.CmsgSpace(8))
	_ = syscall.SetNonblock(conn, false) // otherwise the first read may fail
	for {
		n, controlSize, _, _, err := syscall.Recvmsg(conn, data, control, syscall.MSG_CMSG_CLOEXEC)
		if errors.Is(err, syscall.EINTR) {
			continue
		} else if err != nil || n == 0 {
			return fds
		}
		if messages, _ := syscall.ParseSocketControlMessage(control[:controlSize]); len(messages) > 0 {
			fds, _ = syscall.ParseUnixRights(&messages[0])
			return fds
		}
	}
}

// withShortPath calls f with an address for a socket path that may exceed the kernel's limit.
func withShortPath(path string, f func(*syscall.SockaddrUnix) error) error {
	i := strings.LastIndexByte(path, '/')
	dir, err := syscall.Open(path[:i], syscall.O_RDONLY|syscall.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer syscall.Close(dir)
	return f(&syscall.SockaddrUnix{Name: fmt.Sprintf("/proc/self/fd/%d%s", dir, path[i:])})
}

// enqueue takes ownership of a connection.
func (n *network) enqueue(message []byte, fd int) {
	select {
	case n.queue <- handoff{message, fd, time.Now()}:
	default:
		reset(fd)
	}
}

func reset(fd int) {
	_ = syscall.SetsockoptLinger(fd, syscall.SOL_SOCKET, syscall.SO_LINGER, &syscall.Linger{Onoff: 1})
	syscall.Close(fd)
}

// sendAll passes queued connections to whichever agent is running.
func (n *network) sendAll() {
	<-n.ready
	next := handoff{fd: -1}
	for pause := time.Millisecond; ; pause = min(2*pause, 100*time.Millisecond) {
		if link, err := n.dialAgent(); err == nil {
			next, pause = n.sendOn(link, next), time.Millisecond
		}
		time.Sleep(pause)
		for next.fd < 0 && len(n.queue) > 0 || next.fd >= 0 && time.Since(next.queued) > maxQueueTime {
			if next.fd >= 0 {
				reset(next.fd)
				next.fd = -1
			} else {
				next = <-n.queue
			}
		}
	}
}

func (n *network) dialAgent() (*os.File, error) {
	fd, err := syscall.Socket(syscall.AF_UNIX, syscall.SOCK_SEQPACKET|syscall.SOCK_NONBLOCK|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	if err := withShortPath(n.Agent, func(addr *syscall.SockaddrUnix) error { return syscall.Connect(fd, addr) }); err != nil {
		syscall.Close(fd)
		return nil, err
	}
	return os.NewFile(uintptr(fd), "agent"), nil
}

// sendOn sends next, if it is set, and then the queue, until the agent closes link. It returns the
// connection that it could not send.
func (n *network) sendOn(link *os.File, next handoff) handoff {
	defer link.Close()
	closed := make(chan struct{})
	go func() {
		_, _ = link.Read(make([]byte, 1)) // the agent sends nothing
		close(closed)
	}()
	if sendMessage(link, append([]byte{MessageHello}, n.Hello...), n.lookups) != nil {
		return next
	}
	for ; ; next.fd = -1 {
		if next.fd < 0 {
			select {
			case next = <-n.queue:
			case <-closed:
				return next
			}
		}
		if sendMessage(link, next.message, next.fd) != nil {
			return next
		}
		syscall.Close(next.fd)
	}
}

func sendMessage(link *os.File, message []byte, fd int) error {
	var rights []byte
	if fd >= 0 {
		rights = syscall.UnixRights(fd)
	}
	raw, err := link.SyscallConn()
	if err != nil {
		return err
	}
	waitErr := raw.Write(func(socket uintptr) bool {
		err = syscall.Sendmsg(int(socket), message, rights, nil, syscall.MSG_NOSIGNAL)
		return !errors.Is(err, syscall.EAGAIN)
	})
	return cmp.Or(waitErr, err)
}

func callMessage(ip []byte, port int) []byte {
	return binary.BigEndian.AppendUint16(append([]byte{MessageCall}, ip...), uint16(port))
}

// searchDomain is the first in an instance's search list. The node proxy takes the names in it for short names,
// which depend on the caller's application, unlike those directly in fairlead.internal.
const searchDomain = "short.fairlead.internal"

// SearchList returns an instance's search domains, separated by spaces, given the machine's resolv.conf.
func SearchList(machine []byte) string {
	var domains []string
	for line := range strings.Lines(string(machine)) {
		if f := strings.Fields(line); len(f) > 1 && (f[0] == "search" || f[0] == "domain") && f[1] != "." {
			domains = f[1:]
		}
	}
	return strings.Join(append([]string{searchDomain}, domains...), " ")
}

// ResolvConf returns an instance's resolv.conf, given the machine's. It names no other server, because musl
// asks all of them and believes the first.
func ResolvConf(server [4]byte, machine []byte) []byte {
	out := fmt.Appendf(nil, "nameserver %d.%d.%d.%d\nsearch %s\n", server[0], server[1], server[2], server[3], SearchList(machine))
	for line := range bytes.Lines(machine) {
		if bytes.HasPrefix(line, []byte("options")) {
			out = fmt.Appendf(out, "%s\n", bytes.TrimSpace(line))
		}
	}
	return out
}
