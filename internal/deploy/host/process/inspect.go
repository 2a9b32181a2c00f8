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
	Detail  string // why the instance cannot serve; may be empty unless Inspect had deep set
	Unknown bool   // the machine's sockets could not be listed
	Stopped bool   // the listening process is stopped, although its socket accepts connections

	socket *ownSocket
}

// Listening reports whether a process in the instance's session listens on its address.
func (s SocketState) Listening() bool { return s.socket != nil }

// Inspect checks whether the instance listens on addr. A deep check costs more, and also finds out
// what it listens on instead. Calls on one Tree must not overlap.
func (t *Tree) Inspect(addr netip.AddrPort, deep bool) SocketState {
	s := SocketState{socket: t.socket}
	if s.socket == nil || !s.socket.isOpen() {
		s = t.findSocket(addr, deep)
	}
	if t.socket = s.socket; s.socket == nil {
		return s
	}
	pid, _ := strconv.Atoi(strings.Split(s.socket.link, "/")[2]) // the link is /proc/PID/fd/N
	if p, err := Stat(pid); err != nil || p.State != 'T' && p.State != 't' {
		t.stoppedChecks = 0
	} else if t.stoppedChecks++; t.stoppedChecks > 1 { // profilers stop a process briefly
		s.Stopped = true
		s.Detail = fmt.Sprintf("process %d is stopped (SIGSTOP or a debugger) and cannot serve "+
			"connections; resume it with kill -CONT %[1]d", pid)
	}
	return s
}

// ownSocket is a listening socket in the instance's session. It is open as long as its /proc/PID/fd
// link points to the inode.
type ownSocket struct {
	link  string
	inode uint64
}

func (o *ownSocket) isOpen() bool {
	inode, ok := socketInode(o.link)
	return ok && inode == o.inode
}

// findSocket searches the instance's session for a socket that listens on addr.
func (t *Tree) findSocket(addr netip.AddrPort, deep bool) SocketState {
	all, err := machineListeners()
	if err != nil {
		return SocketState{Detail: err.Error(), Unknown: true}
	}
	onPort := slices.ContainsFunc(all, func(l listener) bool { return l.addr.Port() == addr.Port() })
	if !onPort && !deep {
		return SocketState{}
	}
	if !deep {
		if s := matchSockets(all, openSockets(t.leader.pid), addr); s.socket != nil {
			return s
		}
	}
	own := map[uint64]string{} // /proc links, keyed by inode
	pids, detached := t.sessionMembers(deep)
	for _, pid := range pids {
		maps.Copy(own, openSockets(pid))
	}
	s := matchSockets(all, own, addr)
	if s.socket == nil && len(detached) > 0 {
		s.Detail = describeDetached(detached[0])
	}
	return s
}

// sessionMembers returns the PIDs in the instance's session, leader first. If deep is set, it also
// returns the descendants that have left the session.
func (t *Tree) sessionMembers(deep bool) (pids []int, detached []Info) {
	pids = []int{t.leader.pid}
	if !deep {
		all, _ := List() // empty on failure
		for _, p := range all {
			if p.session == t.leader.pid && p.PID != t.leader.pid {
				pids = append(pids, p.PID)
			}
		}
		return pids, nil
	}
	procs, err := t.snapshot().members()
	if err != nil {
		return pids, nil
	}
	t.record(procs)
	for _, p := range procs {
		if p.session == t.leader.pid {
			pids = append(pids, p.PID)
		} else {
			detached = append(detached, p)
		}
	}
	return pids, detached
}

// matchSockets finds the instance's socket that listens on want, or describes the mismatch. all lists
// the machine's listeners, and own maps the instance's socket inodes to their /proc links.
func matchSockets(all []listener, own map[uint64]string, want netip.AddrPort) SocketState {
	var addrs []netip.AddrPort
	socket := &ownSocket{}
	for _, l := range all {
		link, ok := own[l.inode]
		if !ok {
			continue
		}
		addrs = append(addrs, l.addr)
		if l.addr.Port() == want.Port() {
			if r, _ := matchListeners([]netip.AddrPort{l.addr}, want); r != unreachable || socket.link == "" {
				*socket = ownSocket{link, l.inode}
			}
		}
	}
	r, detail := matchListeners(addrs, want)
	if r == maybeReachable && !canDial(want) {
		r, detail = unreachable, fmt.Sprintf("listens on [::]:%d for IPv6 only; bind to %s or %s", want.Port(), wildcardAddress(want.Addr()), want.Addr())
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
