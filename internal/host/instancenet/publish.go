package instancenet

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/localport"
	"github.com/fairlead-platform/fairlead/internal/base/splice"
	"github.com/fairlead-platform/fairlead/internal/host/sockdiag"
)

// This file opens an instance's ports on the machine. A port is open only while the program listens, because a client
// may retry any request after a refused connection, but not after a reset.

// The kernel reports when a listener closes, but not when one opens. So the publisher looks for missing ones, less
// and less often. The host also asks it to look, before it tells anyone that the instance is ready.
const firstLookDelay, maxLookDelay = 20 * time.Millisecond, time.Second

// publisher keeps the machine's listeners in step with the program's.
type publisher struct {
	cfg    Config
	ns     *Namespace
	relays *relays
	closed chan struct{} // signaled when the program closes a listener on its main port

	mu      sync.Mutex
	open    map[netip.AddrPort]*port // by address on the machine
	stopped bool
}

// port is a listener on the machine.
type port struct {
	listener     net.Listener
	announcement io.Closer
}

// openPort listens on the machine. The announcement comes first, so that no instance connects unchecked.
func openPort(address netip.AddrPort, server localport.Server, handle func(*net.TCPConn)) (*port, error) {
	announcement, err := localport.Announce(address, server)
	if err != nil {
		return nil, fmt.Errorf("cannot listen on the host's %s, because another instance does: %w", address, errors.Unwrap(err))
	}
	listener, err := listenerWith().Listen(context.Background(), "tcp", address.String())
	if err != nil {
		return nil, errors.Join(fmt.Errorf("cannot listen on the host's %s: %w", address, errors.Unwrap(err)), announcement.Close())
	}
	go acceptEach(listener, handle)
	return &port{listener, announcement}, nil
}

// Close implements [io.Closer].
func (p *port) Close() error { return errors.Join(p.listener.Close(), p.announcement.Close()) }

// run follows the program's listeners. It does not return.
func (p *publisher) run() {
	for delay := firstLookDelay; ; delay = min(2*delay, maxLookDelay) {
		var look <-chan time.Time
		if p.expectsListeners() {
			look = time.After(delay)
		}
		select {
		case <-look:
		case <-p.closed:
			delay = firstLookDelay
		}
		_ = p.update() // the host asks for the error
	}
}

func (p *publisher) expectsListeners() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.cfg.SharedPorts) > 0 || p.cfg.Public.IsValid() && p.open[p.cfg.Public] == nil
}

// update opens and closes ports to match the program's listeners. It returns why the main port could not be opened.
func (p *publisher) update() (mainErr error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	listeners, err := p.ns.listeners(0)
	if err != nil {
		return err
	}
	var wanted map[netip.AddrPort]netip.AddrPort
	if !p.stopped {
		wanted = wantedPorts(p.cfg, listeners)
	}
	for address, open := range p.open {
		if !wanted[address].IsValid() {
			_ = open.Close()
			delete(p.open, address)
		}
	}
	for address, target := range wanted {
		if p.open[address] != nil {
			continue
		}
		if opened, err := p.publish(address, target); err == nil {
			p.open[address] = opened
		} else if address == p.cfg.Public {
			mainErr = err
		}
	}
	return mainErr
}

// wantedPorts maps the addresses that should be open on the machine to their targets in the instance's network.
func wantedPorts(cfg Config, listeners []netip.AddrPort) map[netip.AddrPort]netip.AddrPort {
	wanted := map[netip.AddrPort]netip.AddrPort{}
	for _, l := range listeners {
		isShared := slices.ContainsFunc(cfg.SharedPorts, func(r PortRange) bool { return r.Contains(l.Port()) })
		if isShared && l.Port() != cfg.Target.Port() && !IsRelay(l) {
			wanted[l] = l
		}
	}
	if cfg.Public.IsValid() && accepts(listeners, cfg.Target) {
		wanted[cfg.Public] = cfg.Target
	}
	return wanted
}

// accepts reports whether one of the listeners may take a connection to address.
func accepts(listeners []netip.AddrPort, address netip.AddrPort) bool {
	return slices.ContainsFunc(listeners, func(l netip.AddrPort) bool {
		coversFamily := l.Addr().Is6() || address.Addr().Is4() // a listener on [::] usually takes IPv4 too
		isWildcard := l.Addr().IsUnspecified() && coversFamily
		return l == address || isWildcard && l.Port() == address.Port()
	})
}

func (p *publisher) publish(address, target netip.AddrPort) (*port, error) {
	server := localport.Server{Workload: p.cfg.Workload, Dial: func(ctx context.Context) (net.Conn, error) {
		return asConn(p.ns.dial(ctx, netip.Addr{}, target))
	}}
	return openPort(address, server, func(client *net.TCPConn) { go p.relay(client, target) })
}

// asConn avoids an interface that holds a nil pointer.
func asConn(conn *net.TCPConn, err error) (net.Conn, error) {
	if err != nil {
		return nil, err
	}
	return conn, nil
}

func (p *publisher) relay(client *net.TCPConn, target netip.AddrPort) {
	var from netip.Addr
	if !p.cfg.Container { // a process may trust the machine's own addresses, so it must see where a client is
		from = addressOf(client.RemoteAddr()).Addr()
	}
	if target.Addr().IsUnspecified() {
		target = addressOf(client.LocalAddr())
	}
	ctx, cancel := context.WithTimeout(context.Background(), dialTimeout)
	defer cancel()
	inside, err := p.ns.dial(ctx, from, target)
	if err != nil {
		splice.Reset(client)
		return
	}
	p.relays.start(inside, client)
}

// stop closes all ports for good.
func (p *publisher) stop() {
	p.mu.Lock()
	p.stopped = true
	p.mu.Unlock()
	_ = p.update() // it opens nothing
}

func addressOf(a net.Addr) netip.AddrPort {
	address := a.(*net.TCPAddr).AddrPort()
	return netip.AddrPortFrom(address.Addr().Unmap().WithZone(""), address.Port())
}

// listeners returns the addresses of the TCP listeners in the namespace that have a port, or any port if that is zero.
func (ns *Namespace) listeners(port uint16) ([]netip.AddrPort, error) {
	var sockets []sockdiag.Socket
	err := ns.do(func() (err error) {
		sockets, err = sockdiag.Query(sockdiag.Listen, port)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("cannot list sockets, which needs the kernel's tcp_diag: %w", err)
	}
	addresses := make([]netip.AddrPort, len(sockets))
	for i, s := range sockets {
		addresses[i] = s.Addr
	}
	return addresses, nil
}
