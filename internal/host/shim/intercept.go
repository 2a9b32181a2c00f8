package shim

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
	"unsafe"
)

// This file intercepts an instance's connections to service addresses; see seccomp_unotify(2). The kernel
// suspends each connect(2), and the shim either lets it continue or connects the socket to its own listener.
// Unlike a listener at each service's address, that needs no privilege and occupies no port. The filter is
// not a security boundary: a program that evades it reaches no service.

// Numbers that package syscall lacks.
var arch = map[string]struct{ audit, seccomp, readMemory, writeMemory uint32 }{
	"amd64": {0xc000003e, 317, 310, 311},
	"arm64": {0xc00000b7, 277, 270, 271},
}[runtime.GOARCH]

const (
	sysPidfdOpen, sysPidfdGetfd = 434, 438

	seccompSetModeFilter        = 1
	flagSpecAllow, flagListener = 1 << 2, 1 << 3
	flagWaitKillable            = 1 << 5 // since Linux 5.19
	returnNotify, returnAllow   = 0x7fc00000, 0x7fff0000
	flagContinue                = 1

	ioctlReceive, ioctlSend, ioctlIDValid = 0xc0502100, 0xc0182101, 0x80082102

	ioctlSetFlags, flagSyncWakeUp = 0x40082104, 1

	pollIn, pollHangUp = 0x1, 0x10
)

// notification is struct seccomp_notif.
type notification struct {
	id            uint64
	thread, _     uint32
	syscall, arch uint32
	_             uint64
	args          [6]uint64
}

// response is struct seccomp_notif_resp.
type response struct {
	id    uint64
	_     int64
	errno int32 // negative
	flags uint32
}

// proceed is the result of a system call that the kernel must execute as usual.
const proceed = ^syscall.Errno(0)

const offsetNumber, offsetArch, offsetArgs = 0, 4, 16 // in struct seccomp_data

// load, skip and verdict are the instructions of a seccomp filter.
func load(offset uint32) syscall.SockFilter {
	return syscall.SockFilter{Code: syscall.BPF_LD | syscall.BPF_W | syscall.BPF_ABS, K: offset}
}

func skip(comparison uint16, value uint32, ifTrue, ifFalse uint8) syscall.SockFilter {
	return syscall.SockFilter{Code: syscall.BPF_JMP | comparison | syscall.BPF_K, K: value, Jt: ifTrue, Jf: ifFalse}
}

func verdict(action uint32) syscall.SockFilter {
	return syscall.SockFilter{Code: syscall.BPF_RET, K: action}
}

// installFilter makes the children of the calling thread wait for the returned listener in connect(2), and
// optionally in listen(2) and in the form of sendto(2) with which musl sends a DNS query.
func installFilter(listens, queries bool) (int, error) {
	if arch.audit == 0 {
		return 0, errors.ErrUnsupported
	}
	notify, allow := verdict(returnNotify), verdict(returnAllow)
	const maxQuery = 280 // bytes
	program := []syscall.SockFilter{
		load(offsetArch), skip(syscall.BPF_JEQ, arch.audit, 1, 0), allow,
		load(offsetNumber), skip(syscall.BPF_JEQ, syscall.SYS_CONNECT, 0, 1), notify,
	}
	if listens {
		program = append(program, skip(syscall.BPF_JEQ, syscall.SYS_LISTEN, 0, 1), notify)
	}
	if queries {
		program = append(program, skip(syscall.BPF_JEQ, syscall.SYS_SENDTO, 0, 7),
			load(offsetArgs+2*8), skip(syscall.BPF_JGT, maxQuery, 5, 0),
			load(offsetArgs+3*8), skip(syscall.BPF_JEQ, syscall.MSG_NOSIGNAL, 0, 3),
			load(offsetArgs+5*8), skip(syscall.BPF_JEQ, syscall.SizeofSockaddrInet4, 0, 1), notify)
	}
	program = append(program, allow)
	header := syscall.SockFprog{Len: uint16(len(program)), Filter: &program[0]}
	for flags, privileged := uintptr(flagListener|flagSpecAllow|flagWaitKillable), true; ; {
		fd, _, errno := syscall.RawSyscall(uintptr(arch.seccomp), seccompSetModeFilter, flags, uintptr(unsafe.Pointer(&header)))
		switch {
		case errno == 0:
			return int(fd), nil
		case errno == syscall.EINVAL && flags&flagWaitKillable != 0:
			flags &^= flagWaitKillable
		case errno == syscall.EACCES && privileged && forbidNewPrivileges() == nil:
			privileged = false
		default:
			return 0, os.NewSyscallError("seccomp", errno)
		}
	}
}

func ioctl[T any](fd, request uintptr, arg *T) syscall.Errno {
	_, _, errno := syscall.RawSyscall(syscall.SYS_IOCTL, fd, request, uintptr(unsafe.Pointer(arg)))
	return errno
}

// poll returns the events of a descriptor, after waiting up to timeout for one of the wanted events.
func poll(fd uintptr, wanted int16, timeout time.Duration) int16 {
	p := struct {
		fd               int32
		events, returned int16
	}{fd: int32(fd), events: wanted}
	for t := syscall.NsecToTimespec(int64(timeout)); ; {
		_, _, errno := syscall.Syscall6(syscall.SYS_PPOLL, uintptr(unsafe.Pointer(&p)), 1, uintptr(unsafe.Pointer(&t)), 0, 0, 0)
		if errno != syscall.EINTR {
			return p.returned
		}
	}
}

// intercept serves the listener of a seccomp filter until no process has the filter.
func (n *network) intercept(listener int) {
	defer syscall.Close(listener)
	// A signal can interrupt the call until it is received here, and not every program expects that. So this
	// waits in a thread of its own, to which the kernel switches directly since Linux 6.6.
	fd := uintptr(listener)
	_, _, _ = syscall.RawSyscall(syscall.SYS_IOCTL, fd, ioctlSetFlags, flagSyncWakeUp)
	<-n.ready
	for ; ; runtime.Gosched() { // the sender must keep up with a flood
		events, c := poll(fd, pollIn, 24*time.Hour), call{listener: fd} // receiving would block even after the last process has exited
		if events&pollIn != 0 && ioctl(fd, ioctlReceive, &c.notification) == 0 {
			r := response{id: c.id, flags: flagContinue}
			if result := n.handle(&c); result != proceed {
				r.errno, r.flags = -int32(result), 0
			}
			ioctl(fd, ioctlSend, &r) // it fails if the call was interrupted
		} else if events&pollHangUp != 0 {
			return
		}
	}
}

// call is a suspended system call.
type call struct {
	notification
	listener uintptr
}

// copyMemory reads or writes the caller's memory, depending on the system call.
func (c *call) copyMemory(number uint32, local []byte, remote uint64) bool {
	here, there := syscall.Iovec{Base: &local[0], Len: uint64(len(local))}, [2]uint64{remote, uint64(len(local))}
	n, _, _ := syscall.RawSyscall6(uintptr(number), uintptr(c.thread), uintptr(unsafe.Pointer(&here)), 1, uintptr(unsafe.Pointer(&there)), 1, 0)
	return int(n) == len(local)
}

// address returns a copy of a socket address in the caller's memory, and its IPv4 address, if it has one.
func (c *call) address(pointer, length uint64) (addr, ip []byte) {
	if length = uint64(uint32(length)); length < syscall.SizeofSockaddrInet4 || length > 128 {
		return nil, nil
	}
	if addr = make([]byte, length); !c.copyMemory(arch.readMemory, addr, pointer) {
		return nil, nil
	}
	switch family := binary.NativeEndian.Uint16(addr); {
	case family == syscall.AF_INET:
		ip = addr[4:8]
	case family == syscall.AF_INET6 && length >= 24 && string(addr[8:20]) == "\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\xff\xff":
		ip = addr[20:24]
	}
	return addr, ip
}

// socket returns a descriptor for the socket in the first argument.
func (c *call) socket() (int, syscall.Errno) {
	pidfd, _, errno := syscall.RawSyscall(sysPidfdOpen, uintptr(c.thread), 0, 0)
	if errno != 0 { // it is not the process's first thread
		_, rest, _ := strings.Cut(readProc(int(c.thread), "status"), "\nTgid:\t")
		text, _, _ := strings.Cut(rest, "\n")
		pid, _ := strconv.Atoi(text)
		if pidfd, _, errno = syscall.RawSyscall(sysPidfdOpen, uintptr(pid), 0, 0); errno != 0 {
			return 0, errno
		}
	}
	defer syscall.Close(int(pidfd))
	if errno := ioctl(c.listener, ioctlIDValid, &c.id); errno != 0 { // the thread's ID may have been reused
		return 0, errno
	}
	fd, _, errno := syscall.RawSyscall(sysPidfdGetfd, pidfd, uintptr(uint32(c.args[0])), 0)
	return int(fd), errno
}

// machineResolvers are the sockets through which glibc would ask the machine instead of reading resolv.conf.
var machineResolvers = []string{"/var/run/nscd/socket", "/run/systemd/resolve/io.systemd.Resolve"}

func (n *network) handle(c *call) syscall.Errno {
	switch {
	case c.arch != arch.audit:
	case c.syscall == syscall.SYS_LISTEN:
		return confineToLoopback(c)
	case c.syscall == syscall.SYS_SENDTO:
		// musl accepts a reply only from the address in this structure, so the structure itself is changed.
		if addr, ip := c.address(c.args[4], c.args[5]); bytes.Equal(ip, n.listenerAddr.Addr[:]) && portOf(addr) == dnsPort {
			c.copyMemory(arch.writeMemory, binary.BigEndian.AppendUint16(nil, uint16(n.lookupPort)), c.args[4]+2)
		}
	default:
		switch addr, ip := c.address(c.args[1], c.args[2]); {
		case ip != nil:
			return n.connect(c, addr, ip)
		case addr != nil && n.Process && slices.Contains(machineResolvers, strings.TrimRight(string(addr[2:]), "\x00")):
			return syscall.ENOENT
		}
	}
	return proceed
}

func portOf(addr []byte) int { return int(binary.BigEndian.Uint16(addr[2:])) }

// connect handles connect(2) to addr, of which ip is a part.
func (n *network) connect(c *call, addr, ip []byte) syscall.Errno {
	message, isOurServer := []byte{MessageLookup}, bytes.Equal(ip, n.listenerAddr.Addr[:])
	if isServiceAddress(ip) {
		message = callMessage(ip, portOf(addr))
	} else if portOf(addr) != dnsPort || !isOurServer && (!n.Process || n.ResolvConf != "") {
		return proceed
	}
	fd, errno := c.socket()
	if errno != 0 {
		return errno
	}
	defer syscall.Close(fd)
	redirect := func(port int) syscall.Errno {
		copy(ip, n.listenerAddr.Addr[:])
		binary.BigEndian.PutUint16(addr[2:], uint16(port))
		_, _, errno := syscall.Syscall(syscall.SYS_CONNECT, uintptr(fd), uintptr(unsafe.Pointer(&addr[0])), uintptr(len(addr)))
		return errno
	}
	if kind, _ := syscall.GetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_TYPE); kind != syscall.SOCK_STREAM {
		if isOurServer {
			return redirect(n.lookupPort)
		}
		return proceed
	}
	if _, err := syscall.Getpeername(fd); err == nil { // a signal restarted the call, or the program is polling
		if errno := redirect(n.listenerAddr.Port); errno != syscall.EISCONN {
			return errno
		}
		return 0
	}
	n.accepting.Lock()
	defer n.accepting.Unlock()
	n.acceptFrom(nil, 0) // others can connect to the listener too, and must not fill its queue
	if errno = redirect(n.listenerAddr.Port); errno != 0 && errno != syscall.EINPROGRESS && errno != syscall.EINTR {
		return errno
	}
	conn := n.acceptFrom(localAddress(fd), time.Second)
	if conn < 0 {
		return syscall.ECONNREFUSED
	}
	if n.enqueue(message, conn); errno == syscall.EINTR {
		return 0
	}
	return errno
}

func localAddress(fd int) *syscall.SockaddrInet4 {
	switch a, _ := syscall.Getsockname(fd); a := a.(type) {
	case *syscall.SockaddrInet4:
		return a
	case *syscall.SockaddrInet6:
		return &syscall.SockaddrInet4{Port: a.Port, Addr: [4]byte(a.Addr[12:])}
	}
	return nil
}

// acceptFrom returns the connection from peer, or -1 if it does not arrive in time. It resets any others.
func (n *network) acceptFrom(peer *syscall.SockaddrInet4, timeout time.Duration) int {
	for {
		fd, from, err := syscall.Accept4(n.listener, syscall.SOCK_CLOEXEC)
		switch a, _ := from.(*syscall.SockaddrInet4); {
		case err == nil && a != nil && peer != nil && a.Addr == peer.Addr && a.Port == peer.Port:
			return fd
		case err == nil:
			reset(fd)
		case !errors.Is(err, syscall.EAGAIN) || timeout == 0 || poll(uintptr(n.listener), pollIn, timeout)&pollIn == 0:
			return -1
		}
	}
}

// confineToLoopback handles listen(2). A socket that cannot be confined must not listen.
func confineToLoopback(c *call) syscall.Errno {
	const soBindToIfindex, loopback = 62, 1
	fd, errno := c.socket()
	if errno != 0 {
		return errno
	}
	defer syscall.Close(fd)
	device, _ := syscall.GetsockoptInt(fd, syscall.SOL_SOCKET, soBindToIfindex)
	if localAddress(fd) != nil && device != loopback && syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, soBindToIfindex, loopback) != nil {
		return syscall.EACCES
	}
	return proceed
}

// checkInterception returns an error if the calling thread could not intercept its children's connections.
func checkInterception() error {
	listener, err := installFilter(false, false)
	if err != nil {
		return err
	}
	child, err := syscall.ForkExec(ThisProgram, []string{Name, argPause}, &syscall.ProcAttr{
		Sys: &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}, Files: []uintptr{0},
	})
	if err != nil {
		return err
	}
	defer func() {
		_ = syscall.Kill(child, syscall.SIGKILL)
		_, _ = syscall.Wait4(child, nil, 0, nil)
	}()
	pidfd, _, openErr := syscall.RawSyscall(sysPidfdOpen, uintptr(child), 0, 0)
	if _, _, errno := syscall.RawSyscall(sysPidfdGetfd, pidfd, 0, 0); errno != 0 {
		return os.NewSyscallError("pidfd_getfd", cmp.Or(openErr, errno))
	}
	return syscall.Close(listener)
}
