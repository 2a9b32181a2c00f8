package proxy

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/stream/balance"
	"github.com/fairlead-platform/fairlead/view"
)

// listeners keeps a socket open at each port of the names that a machine's programs have looked up. It is
// safe for concurrent use.
type listeners struct {
	m         *Machine
	accepting context.Context

	mu    sync.Mutex
	names map[string]*listenedName
	taken map[uint16]takenPort
}

type listenedName struct {
	closers map[int]func() // by port
	existed time.Time      // when the name was last known to exist
	saved   bool
	failure string // the latest that was logged
}

// takenPort is a port on which another program has listened.
type takenPort struct{ seen, tried time.Time }

const (
	// portGrace is how long a port is left to its program, which could not restart if the proxy took it.
	portGrace = time.Minute
	// nameRetention is how long a deleted service or tag keeps its sockets, for programs that cache its address.
	nameRetention = 24 * time.Hour
)

func newListeners(accepting context.Context, m *Machine) *listeners {
	_ = os.MkdirAll(m.cfg.NamesDir, 0o700) // without it, names must be looked up again after a restart
	// After a reboot no program has an address, so the machine's own servers get their ports first.
	files, _ := filepath.Glob(filepath.Join(m.cfg.NamesDir, "*"))
	for _, path := range files {
		if info, err := os.Stat(path); err == nil && info.ModTime().Before(bootTime()) {
			_ = os.Remove(path)
		}
	}
	return &listeners{m: m, accepting: accepting, names: map[string]*listenedName{}, taken: map[uint16]takenPort{}}
}

// refresh follows the services' ports, and the names that other processes have recorded.
func (ls *listeners) refresh() {
	files, _ := os.ReadDir(ls.m.cfg.NamesDir)
	ls.mu.Lock()
	defer ls.mu.Unlock()
	for _, f := range files {
		ls.entryLocked(f.Name()).saved = true
	}
	for name, n := range ls.names {
		tag, service, tagged := naming.CutTag(name)
		if e, exists := ls.m.p.describe(service); exists && (!tagged || slices.Contains(e.Tags, tag)) {
			n.existed = time.Now()
		}
		if time.Since(n.existed) < nameRetention {
			ls.updateLocked(name, n)
			continue
		}
		for _, closeListener := range n.closers {
			closeListener()
		}
		delete(ls.names, name)
		ls.m.p.metrics.unserved.DeleteLabelValues(name)
		_ = os.Remove(filepath.Join(ls.m.cfg.NamesDir, name)) // otherwise it is kept for another day
	}
}

func (ls *listeners) entryLocked(name string) *listenedName {
	if ls.names[name] == nil {
		ls.names[name] = &listenedName{closers: map[int]func(){}, existed: time.Now()}
	}
	return ls.names[name]
}

// listen implements [CallerConfig.Listen].
func (ls *listeners) listen(name string) bool {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	return ls.updateLocked(name, ls.entryLocked(name))
}

// updateLocked opens and closes a name's sockets, and reports whether the proxy has all of its ports.
func (ls *listeners) updateLocked(name string, n *listenedName) bool {
	_, service, _ := naming.CutTag(name)
	p := ls.m.p
	v, address := ls.m.view(service), p.addresses.assign(name)
	if v != nil && len(v.Revoked) > 0 {
		_ = ls.m.cfg.Revoked.Add(v.Revoked) // it applies even if it cannot be saved
	}
	if v == nil || v.Deleted || !address.IsValid() || ls.accepting.Err() != nil {
		return len(n.closers) > 0 && n.failure == ""
	}
	for port, closeListener := range n.closers {
		if _, _, ok := SelectPort(v, port); !ok || ls.m.cfg.Pods.hasHostPort(port) {
			closeListener()
			delete(n.closers, port)
		}
	}
	var failure error
	for _, port := range portsOf(v) {
		if n.closers[port] != nil {
			continue
		}
		closeListener, err := ls.open(netip.AddrPortFrom(address, uint16(port)))
		if failure = cmp.Or(failure, err); err == nil {
			n.closers[port] = closeListener
		}
	}
	if failure == nil && len(n.closers) == 0 {
		failure = errcode.New(errcode.Invalid, "declare the service's port, as with --service-port", "its endpoints have no port in common")
	}
	if failure == nil {
		n.saved, n.failure = n.saved || os.WriteFile(filepath.Join(ls.m.cfg.NamesDir, name), nil, 0o600) == nil, ""
		p.metrics.unserved.DeleteLabelValues(name)
	} else if n.failure != failure.Error() {
		n.failure = failure.Error()
		p.metrics.unserved.WithLabelValues(name).Set(1)
		p.cfg.Log.Error("a service's name does not resolve on this machine", "name", name, "error", failure, "hint", errcode.HintOf(failure))
	}
	return failure == nil
}

// portsOf returns the ports on which programs call a service.
func portsOf(v *view.Service) (ports []int) {
	if ports = append(ports, v.ServicePort); v.Protocol != view.TCP {
		ports = append(ports, 80)
	} else if v.ServicePort == 0 && len(v.Ports) == 0 && !v.Deployed { // a deployed service's ports change
		for _, e := range v.Endpoints {
			_, port, _ := balance.HostPort(e.Address)
			ports = append(ports, int(port))
		}
		if ports = slices.Compact(ports[1:]); len(ports) > 1 {
			return nil
		}
	}
	for _, p := range v.Ports {
		ports = append(ports, p.Number)
	}
	for _, port := range v.FurtherPorts {
		ports = append(ports, int(port))
	}
	return slices.DeleteFunc(ports, func(port int) bool { return port == 0 })
}

// open serves the connections to an address until the result is called, or the machine stops accepting.
func (ls *listeners) open(address netip.AddrPort) (closeListener func(), _ error) {
	port, now := address.Port(), time.Now()
	taken := ls.taken[port]
	if now.Sub(taken.tried) < time.Second || ls.m.cfg.Pods.hasHostPort(int(port)) {
		return nil, listenError(address, syscall.EADDRINUSE)
	}
	l, err := ListenShared(address.String())
	if errors.Is(err, syscall.EADDRINUSE) {
		ls.taken[port] = takenPort{seen: now, tried: now}
	} else if err == nil && now.Sub(taken.seen) < portGrace {
		l.Close()
		ls.taken[port], err = takenPort{seen: taken.seen, tried: now}, syscall.EADDRINUSE
	}
	if err != nil {
		return nil, listenError(address, err)
	}
	return ls.accept(l, func(conn *net.TCPConn) { ls.m.serve(conn, address) }), nil
}

// accept passes l's connections to serve, until the result is called or the machine stops accepting.
func (ls *listeners) accept(l net.Listener, serve func(*net.TCPConn)) (closeListener func()) {
	ctx, cancel := context.WithCancel(ls.accepting)
	context.AfterFunc(ctx, func() { l.Close() })
	ls.m.p.connections.Go(func() {
		for ctx.Err() == nil {
			if conn, err := l.Accept(); err == nil {
				serve(conn.(*net.TCPConn))
			} else { // no file descriptor is free, or it has stopped
				time.Sleep(50 * time.Millisecond)
			}
		}
	})
	return cancel
}

func listenError(address netip.AddrPort, err error) error {
	hint := ""
	if errors.Is(err, syscall.EADDRINUSE) {
		hint = "another program or a pod's hostPort has this port on all addresses; give it a specific address, and wait a minute"
	} else if errors.Is(err, syscall.EACCES) {
		hint = "give the agent CAP_NET_BIND_SERVICE, as its systemd unit does"
	}
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		err = errno
	}
	return errcode.New(errcode.Unavailable, hint, "cannot listen on %s: %w", address, err)
}
