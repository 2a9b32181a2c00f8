package process

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/instancenet"
	"github.com/fairlead-platform/fairlead/internal/host/shim"
	"github.com/fairlead-platform/fairlead/internal/host/sockdiag"
)

// CheckListening implements [driver.Instance].
func (inst *Instance) CheckListening(diagnose bool) driver.SocketState {
	return inst.CheckSocket(inst.ref.Addr, diagnose)
}

// CheckSocket is like CheckListening, for an address in the main process's network namespace. Once
// it has found the socket, a check only reads one link and one file in /proc.
func (inst *Instance) CheckSocket(addr netip.AddrPort, diagnose bool) driver.SocketState {
	inst.mu.Lock()
	defer inst.mu.Unlock()
	if inst.socket == nil || !inst.socket.isOpen() {
		match, err := inst.findSocket(addr, diagnose)
		if err != nil {
			return driver.SocketState{Detail: err.Error(), Unknown: true}
		}
		if inst.socket = nil; match.socket == nil {
			return driver.SocketState{Detail: match.detail, OtherListener: match.other}
		}
		if err := inst.Publish(); err != nil {
			return driver.SocketState{Detail: err.Error()}
		}
		inst.socket = match.socket
	}
	s := driver.SocketState{Listening: true}
	pid, _ := strconv.Atoi(strings.Split(inst.socket.fdPath, "/")[2]) // the link is /proc/PID/fd/N
	serving := append([]int{pid}, inst.status.Helpers...)
	if i := slices.IndexFunc(serving, isSuspended); i < 0 {
		inst.suspendedChecks = 0
	} else if inst.suspendedChecks++; inst.suspendedChecks > 1 { // profilers stop a process briefly
		s.Suspended = true
		s.Detail = fmt.Sprintf("process %d is stopped (SIGSTOP or a debugger) and cannot serve "+
			"connections; resume it with kill -CONT %[1]d", serving[i])
	}
	return s
}

func isSuspended(pid int) bool {
	p, err := Stat(pid)
	return err == nil && (p.State == 'T' || p.State == 't')
}

// NamespaceListeners returns the addresses of the listeners in the workload's network namespace, except the relay's.
func (inst *Instance) NamespaceListeners() (addrs []netip.AddrPort) {
	listeners, _ := readSockets(inst.PID(), sockdiag.Listen) // fails once the process has exited
	for _, l := range listeners {
		if !instancenet.IsRelay(l.Addr) {
			addrs = append(addrs, l.Addr)
		}
	}
	return addrs
}

// WildcardListener returns the lowest address, such as "0.0.0.0:80", at which one of the workload's
// processes accepts TCP connections to any address of its network, or "" if there is none. It is also "" if
// that network is not the machine's.
func (inst *Instance) WildcardListener() string {
	if inst.HasNetwork() {
		return ""
	}
	own := inst.ownSockets()
	if len(own) == 0 {
		return ""
	}
	listeners, _ := readSockets(inst.PID(), sockdiag.Listen) // fails once the process has exited
	listeners = slices.DeleteFunc(listeners, func(l sockdiag.Socket) bool { return own[l.Inode] == "" || !l.Addr.Addr().IsUnspecified() })
	if len(listeners) == 0 {
		return ""
	}
	return slices.MinFunc(listeners, func(a, b sockdiag.Socket) int { return a.Addr.Compare(b.Addr) }).Addr.String()
}

// HasHiddenSocket reports whether something listens on addr while the workload has a process whose
// sockets the host may not list, as in a rootless container that has switched users.
func (inst *Instance) HasHiddenSocket(addr netip.AddrPort) bool {
	if !slices.ContainsFunc(withDescendants(inst.PID()), func(pid int) bool {
		_, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", pid))
		return errors.Is(err, os.ErrPermission)
	}) {
		return false
	}
	r, _ := matchListeners(inst.NamespaceListeners(), addr)
	return r != unreachable
}

// socketMatch is an instance's listening socket, or an optional explanation of why it has none.
type socketMatch struct {
	socket *instanceSocket
	detail string
	other  netip.AddrPort // see [driver.SocketState.OtherListener]
}

// instanceSocket is an instance's listening socket. It is open while fdPath links to inode.
type instanceSocket struct {
	fdPath string
	inode  uint64
}

func (s *instanceSocket) isOpen() bool {
	inode, ok := socketInode(s.fdPath)
	return ok && inode == s.inode
}

// findSocket looks for a socket listening on addr among the workload's processes. With diagnose, it
// also considers their sockets on other ports.
func (inst *Instance) findSocket(addr netip.AddrPort, diagnose bool) (socketMatch, error) {
	accepts := inst.acceptsClients
	if sharesNetwork(inst.PID()) {
		if onPort, err := sockdiag.Query(sockdiag.Listen, addr.Port()); err == nil { // the kernel may lack sock_diag
			var match socketMatch
			if len(onPort) > 0 {
				match = matchSockets(onPort, inst.ownSockets(), addr, accepts)
			}
			if match.socket != nil || !diagnose {
				return match, nil
			}
		}
	}
	own := inst.ownSockets()
	if len(own) == 0 {
		return socketMatch{detail: NotListeningMessage(int(addr.Port()))}, nil
	}
	all, err := readSockets(inst.PID(), sockdiag.Listen)
	return matchSockets(all, own, addr, accepts), err
}

// ownSockets returns the /proc paths of the workload's sockets by inode, excluding those of helpers and sidecars.
// For a shared socket it prefers the parent process, which tends to outlive its workers.
func (inst *Instance) ownSockets() map[uint64]string {
	own := map[uint64]string{}
	for _, child := range slices.Backward(shim.Children(inst.status.ShimPID)) {
		if slices.Contains(inst.status.Helpers, child) || inst.isSidecar(child) {
			continue
		}
		for _, pid := range slices.Backward(withDescendants(child)) {
			maps.Copy(own, openSockets(pid))
		}
	}
	return own
}

// sharesNetwork reports whether a process is in the host's network namespace.
func sharesNetwork(pid int) bool {
	ours, _ := os.Readlink("/proc/self/ns/net")
	theirs, _ := os.Readlink(fmt.Sprintf("/proc/%d/ns/net", pid))
	return ours == theirs
}

// matchSockets finds the instance's socket that listens on wantAddr, or describes the mismatch.
// fdPaths maps the instance's socket inodes to /proc paths. accepts tests whether a socket bound to
// [::] also serves an IPv4 address.
func matchSockets(listeners []sockdiag.Socket, fdPaths map[uint64]string, wantAddr netip.AddrPort, accepts func(netip.AddrPort) bool) socketMatch {
	var addrs []netip.AddrPort
	socket := &instanceSocket{}
	for _, l := range listeners {
		link, ok := fdPaths[l.Inode]
		if !ok {
			continue
		}
		addrs = append(addrs, l.Addr)
		if l.Addr.Port() == wantAddr.Port() {
			if r, _ := matchListeners([]netip.AddrPort{l.Addr}, wantAddr); r != unreachable || socket.fdPath == "" {
				*socket = instanceSocket{link, l.Inode}
			}
		}
	}
	r, detail := matchListeners(addrs, wantAddr)
	if r == maybeReachable && !accepts(wantAddr) {
		r, detail = unreachable, fmt.Sprintf("listens on [::]:%d for IPv6 only; bind to %s or %s",
			wantAddr.Port(), wildcardAddress(wantAddr.Addr()), wantAddr.Addr())
	}
	if len(addrs) > 0 && socket.fdPath == "" {
		return socketMatch{detail: detail, other: addrs[0]}
	}
	if r == unreachable {
		return socketMatch{detail: detail}
	}
	return socketMatch{socket: socket}
}

func canDial(a netip.AddrPort) bool {
	c, err := net.DialTimeout("tcp", a.String(), time.Second)
	return err == nil && c.Close() == nil
}
