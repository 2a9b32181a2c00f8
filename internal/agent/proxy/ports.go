package proxy

import (
	"cmp"
	"net"
	"regexp"
	"slices"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/tunnel"
	"github.com/fairlead-platform/fairlead/view"
)

// This file decides which of a service's ports a connection is for, and what it carries.

// tunnelPort stands for all the ports that a deployed service's tunnels carry. No port can have this name.
const tunnelPort = "/tunnel"

// SelectPort returns the name of the service's port that has a number, and its protocol. The first port has
// no name. A service that declares no number answers on all, so that `db:5432` works without a setting.
func SelectPort(v *view.Service, number int) (name string, protocol view.Protocol, ok bool) {
	if tunnel.Carries(v, number) {
		return tunnelPort, view.TCP, true
	}
	if i := slices.IndexFunc(v.Ports, func(p view.Port) bool { return p.Number == number }); i > 0 {
		return v.Ports[i].Name, v.Ports[i].Protocol, true
	} else if i == 0 {
		return "", v.Protocol, true
	}
	isDefaultHTTP := number == 80 && v.Protocol != view.TCP
	declaresNoPort := v.ServicePort == 0 && len(v.Ports) == 0
	return "", v.Protocol, number == v.ServicePort || isDefaultHTTP || declaresNoPort
}

// viewOfPort returns the view for a result of SelectPort, or nil if the service has no such port.
func viewOfPort(v *view.Service, name string) *view.Service {
	if name == tunnelPort {
		return tunnel.View(v)
	}
	return v.ForPort(name)
}

// guessesHTTP reports whether a port may carry any protocol, although it counts as HTTP/1.1. That excludes one whose
// calls go through gateways or rules, which need requests.
func guessesHTTP(v *view.Service, port string) bool {
	guessed := v.AllPorts && port == "" && cmp.Or(v.Protocol, view.HTTP) == view.HTTP
	needsRequests := v.ScaledToZero || v.Standby != nil || v.Rules != ""
	return guessed && !needsRequests
}

// firstBytesWait is how long a client has to speak before its server is assumed to speak first.
const firstBytesWait = 250 * time.Millisecond

var requestLine = regexp.MustCompile(`^[A-Z]+ \S+ HTTP/1\.[01]\r?\n`)

// beginsHTTP1 reports whether the first data on conn is an HTTP/1 request, and leaves it unread. In case of doubt
// the answer is no, because TCP carries HTTP too.
func beginsHTTP1(conn *net.TCPConn) bool {
	raw, err := conn.SyscallConn()
	if err != nil || conn.SetReadDeadline(time.Now().Add(firstBytesWait)) != nil {
		return false
	}
	defer func() { _ = conn.SetReadDeadline(time.Time{}) }() // it fails only if conn is closed
	data, n := make([]byte, 4<<10), 0
	err = raw.Read(func(fd uintptr) bool {
		var err error
		n, _, err = syscall.Recvfrom(int(fd), data, syscall.MSG_PEEK)
		return err != syscall.EAGAIN
	})
	return err == nil && n > 0 && requestLine.Match(data[:n])
}
