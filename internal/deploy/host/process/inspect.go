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

// SocketState is the result of Inspect.
type SocketState struct {
	Detail  string // why the instance cannot serve; may be empty after a shallow check
	Unknown bool   // the machine's sockets could not be listed
	Stopped bool   // the listening process is stopped, although its socket accepts connections

	held *ownSocket
}

// Listening reports whether a process in the instance's session listens on its address.
func (s SocketState) Listening() bool { return s.held != nil }

// Inspect checks whether the instance listens on addr. A deep check costs more, and also finds out
// what it listens on instead. Calls on one Tree must not overlap.
func (t *Tree) Inspect(addr netip.AddrPort, deep bool) SocketState {
	s := SocketState{held: t.socket}
	if s.held == nil || !s.held.open() {
		s = t.findSocket(addr, deep)
	}
	if t.socket = s.held; s.held == nil {
		return s
	}
	pid, _ := strconv.Atoi(strings.Split(s.held.link, "/")[2]) // the link is /proc/PID/fd/N
	if p, err := Stat(pid); err != nil || p.State != 'T' && p.State != 't' {
		t.stoppedChecks = 0
	} else if t.stoppedChecks++; t.stoppedChecks > 1 { // profilers stop a process briefly
		s.Stopped = true
		s.Detail = fmt.Sprintf("its process %d is stopped (SIGSTOP or a debugger) and cannot answer "+
			"connections; resume it with kill -CONT %[1]d", pid)
	}
	return s
}

// ownSocket is a listening socket that a process of the session holds. As long
// as the link leads to it, it is open.
type ownSocket struct {
	link  string
	inode uint64
}

func (o *ownSocket) open() bool {
	inode, ok := socketAt(o.link)
	return ok && inode == o.inode
}

// findSocket looks for a listening socket of the session at the instance's
// address.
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
		if s := judgeSockets(all, socketsOf(t.leader.pid), addr); s.held != nil {
			return s
		}
	}
	own := map[uint64]string{} // :: inode → link
	holders, strangers := t.sessionOf(deep)
	for _, pid := range holders {
		maps.Copy(own, socketsOf(pid))
	}
	s := judgeSockets(all, own, addr)
	if s.held == nil && len(strangers) > 0 {
		s.Detail = leftDetail(strangers[0])
	}
	return s
}

// sessionOf gives the processes of the instance's session, its leader first,
// and, on a deep look, those that left it.
func (t *Tree) sessionOf(deep bool) (pids []int, strangers []Info) {
	pids = []int{t.leader.pid}
	if !deep {
		all, err := List()
		if err != nil {
			return pids, nil
		}
		for _, p := range all {
			if p.session == t.leader.pid && p.PID != t.leader.pid {
				pids = append(pids, p.PID)
			}
		}
		return pids, nil
	}
	procs, err := t.family().members()
	if err != nil {
		return pids, nil
	}
	t.record(procs)
	for _, p := range procs {
		if p.session == t.leader.pid {
			pids = append(pids, p.PID)
		} else {
			strangers = append(strangers, p)
		}
	}
	return pids, strangers
}

// judgeSockets says whether one of the session's own sockets is at its address.
func judgeSockets(all []listener, own map[uint64]string, want netip.AddrPort) SocketState {
	var addrs []netip.AddrPort
	held := &ownSocket{}
	for _, l := range all {
		link, ok := own[l.inode]
		if !ok {
			continue
		}
		addrs = append(addrs, l.addr)
		if l.addr.Port() == want.Port() {
			if r, _ := judgeListeners([]netip.AddrPort{l.addr}, want); r != reachNo || held.link == "" {
				*held = ownSocket{link, l.inode}
			}
		}
	}
	r, detail := judgeListeners(addrs, want)
	if r == reachMaybe && !dials(want) {
		r, detail = reachNo, fmt.Sprintf("listens on [::]:%d for IPv6 only; bind to %s or %s", want.Port(), wildcard(want.Addr()), want.Addr())
	}
	if r == reachNo {
		return SocketState{Detail: detail}
	}
	return SocketState{held: held}
}

func dials(a netip.AddrPort) bool {
	c, err := net.DialTimeout("tcp", a.String(), time.Second)
	if err != nil {
		return false
	}
	return c.Close() == nil
}
