package process

import (
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"
)

// SocketState describes whether an instance is listening on its assigned address.
type SocketState struct {
	Detail    string // why the instance cannot serve; may be empty if no diagnosis was requested
	Unknown   bool   // the machine's sockets could not be listed
	Suspended bool   // the listening process is paused by SIGSTOP or a debugger

	socket *instanceSocket
}

// Listening reports whether one of the instance's processes listens on the assigned address.
func (s SocketState) Listening() bool { return s.socket != nil }

// CheckListening checks whether the instance listens on addr. With diagnose, it runs a slower search
// to explain a failure. Calls on one Tree must not overlap.
func (t *Tree) CheckListening(addr netip.AddrPort, diagnose bool) SocketState {
	s := SocketState{socket: t.socket}
	if s.socket == nil || !s.socket.isOpen() {
		s = t.findSocket(addr, diagnose)
	}
	if t.socket = s.socket; s.socket == nil {
		return s
	}
	pid, _ := strconv.Atoi(strings.Split(s.socket.fdPath, "/")[2]) // the link is /proc/PID/fd/N
	if p, err := Stat(pid); err != nil || p.State != 'T' && p.State != 't' {
		t.suspendedChecks = 0
	} else if t.suspendedChecks++; t.suspendedChecks > 1 { // profilers stop a process briefly
		s.Suspended = true
		s.Detail = fmt.Sprintf("process %d is stopped (SIGSTOP or a debugger) and cannot serve "+
			"connections; resume it with kill -CONT %[1]d", pid)
	}
	return s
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

// findSocket looks for a socket listening on addr among the processes in the instance's Unix session.
// With diagnose, it runs a slower search to explain a failure.
func (t *Tree) findSocket(addr netip.AddrPort, diagnose bool) SocketState {
	all, err := machineListeners()
	if err != nil {
		return SocketState{Detail: err.Error(), Unknown: true}
	}
	onPort := slices.ContainsFunc(all, func(l listener) bool { return l.addr.Port() == addr.Port() })
	if !onPort && !diagnose {
		return SocketState{}
	}
	if !diagnose {
		if s := matchSockets(all, openSockets(t.mainProc.pid), addr); s.socket != nil {
			return s
		}
	}
	own := map[uint64]string{} // /proc links, keyed by inode
	pids, detached := t.sessionPIDs(diagnose)
	for _, pid := range pids {
		maps.Copy(own, openSockets(pid))
	}
	s := matchSockets(all, own, addr)
	if s.socket == nil && len(detached) > 0 {
		s.Detail = daemonizedMessage(detached[0])
	}
	return s
}

// sessionPIDs returns the PIDs in the instance's Unix session, main process first. With findDetached,
// it also returns the descendants that have left the session.
func (t *Tree) sessionPIDs(findDetached bool) (pids []int, detached []Info) {
	pids = []int{t.mainProc.pid}
	if !findDetached {
		all, _ := List() // empty on failure
		for _, p := range all {
			if p.session == t.mainProc.pid && p.PID != t.mainProc.pid {
				pids = append(pids, p.PID)
			}
		}
		return pids, nil
	}
	procs, err := t.snapshot().findDescendants()
	if err != nil {
		return pids, nil
	}
	t.setDescendants(procs)
	for _, p := range procs {
		if p.session == t.mainProc.pid {
			pids = append(pids, p.PID)
		} else {
			detached = append(detached, p)
		}
	}
	return pids, detached
}

// matchSockets finds the instance's socket that listens on wantAddr, or describes the mismatch.
// listeners covers the whole machine. fdPaths maps the instance's socket inodes to /proc paths.
func matchSockets(listeners []listener, fdPaths map[uint64]string, wantAddr netip.AddrPort) SocketState {
	var addrs []netip.AddrPort
	socket := &instanceSocket{}
	for _, l := range listeners {
		link, ok := fdPaths[l.inode]
		if !ok {
			continue
		}
		addrs = append(addrs, l.addr)
		if l.addr.Port() == wantAddr.Port() {
			if r, _ := matchListeners([]netip.AddrPort{l.addr}, wantAddr); r != unreachable || socket.fdPath == "" {
				*socket = instanceSocket{link, l.inode}
			}
		}
	}
	r, detail := matchListeners(addrs, wantAddr)
	if r == maybeReachable && !canDial(wantAddr) {
		r, detail = unreachable, fmt.Sprintf("listens on [::]:%d for IPv6 only; bind to %s or %s", wantAddr.Port(), wildcardAddress(wantAddr.Addr()), wantAddr.Addr())
	}
	if r == unreachable {
		return SocketState{Detail: detail}
	}
	return SocketState{socket: socket}
}

func canDial(a netip.AddrPort) bool {
	c, err := net.DialTimeout("tcp", a.String(), time.Second)
	return err == nil && c.Close() == nil
}
