package postgrestest

import (
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"sync"
	"testing"
)

// Cut specifies how many bytes the proxy forwards before it closes a connection. A negative count
// means no limit.
type Cut struct {
	FromClient int
	FromServer int
	// Refuse makes the proxy refuse new connections after the cut, until Allow is called.
	Refuse bool
}

// Proxy is a loopback TCP proxy that injects connection failures between clients and a server.
type Proxy struct {
	// URL connects to the server through the proxy.
	URL string

	socket   string // path of the server's Unix socket
	listener net.Listener
	running  sync.WaitGroup

	mu        sync.Mutex
	links     map[*proxiedConn]bool // open connections
	armed     bool                  // whether cut is in effect
	cut       Cut
	target    *proxiedConn // the first connection on which a client sent data after Arm
	forwarded Cut          // bytes forwarded on target
	refusing  bool
}

type proxiedConn struct{ client, server net.Conn }

func (l *proxiedConn) close() {
	_ = l.client.Close()
	_ = l.server.Close()
}

// Proxy starts a proxy for s, and stops it when the test finishes.
func (s *Server) Proxy(t testing.TB) *Proxy {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p := &Proxy{
		URL:    fmt.Sprintf("postgres://postgres@%s/postgres?sslmode=disable", l.Addr()),
		socket: filepath.Join(s.Dir, ".s.PGSQL.5432"), listener: l,
		links: map[*proxiedConn]bool{},
	}
	p.running.Go(p.accept)
	t.Cleanup(p.close)
	return p
}

func (p *Proxy) close() {
	_ = p.listener.Close() // stops accept
	p.mu.Lock()
	p.refusing = true
	for l := range p.links {
		l.close()
	}
	p.mu.Unlock()
	p.running.Wait()
}

// Arm schedules a connection failure: the proxy picks the next connection on which a client sends
// data, and closes it after forwarding the number of bytes that c allows.
func (p *Proxy) Arm(c Cut) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.armed, p.cut, p.target, p.forwarded = true, c, nil, Cut{}
}

// Forwarded returns the bytes sent in each direction on the connection that Arm chose to break.
func (p *Proxy) Forwarded() Cut {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.forwarded
}

// DisconnectAll closes all open connections.
func (p *Proxy) DisconnectAll() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for l := range p.links {
		l.close()
	}
}

// Allow cancels any pending connection failure and accepts new connections again.
func (p *Proxy) Allow() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.refusing, p.armed = false, false
}

// Refuse closes new connections until Allow is called.
func (p *Proxy) Refuse() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.refusing = true
}

func (p *Proxy) accept() {
	for {
		client, err := p.listener.Accept()
		if err != nil {
			return // closed
		}
		if err := p.forward(client); err != nil {
			_ = client.Close()
		}
	}
}

func (p *Proxy) forward(client net.Conn) error {
	server, err := net.Dial("unix", p.socket)
	if err != nil {
		return err
	}
	l := &proxiedConn{client: client, server: server}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.refusing {
		l.close()
		return errors.New("refused")
	}
	p.links[l] = true
	p.running.Go(func() { p.copy(l, l.client, l.server, true) })
	p.running.Go(func() { p.copy(l, l.server, l.client, false) })
	return nil
}

func (p *Proxy) copy(l *proxiedConn, from, to net.Conn, fromClient bool) {
	defer func() {
		l.close()
		p.mu.Lock()
		delete(p.links, l)
		p.mu.Unlock()
	}()
	for b := make([]byte, 32<<10); ; {
		n, err := from.Read(b)
		pass, cut := p.allowed(l, n, fromClient)
		if _, e := to.Write(b[:pass]); e != nil || err != nil || cut {
			return
		}
	}
}

// allowed returns how many of n bytes to forward, and whether to close the connection afterwards.
func (p *Proxy) allowed(l *proxiedConn, n int, fromClient bool) (pass int, cut bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.armed && p.target == nil && fromClient && n > 0 {
		p.target = l
	}
	if p.target != l || !p.armed {
		return n, false
	}
	limit, forwarded := p.cut.FromServer, &p.forwarded.FromServer
	if fromClient {
		limit, forwarded = p.cut.FromClient, &p.forwarded.FromClient
	}
	if cut = limit >= 0 && *forwarded+n >= limit; cut {
		n = limit - *forwarded
		p.refusing = p.refusing || p.cut.Refuse
		p.armed = false
	}
	*forwarded += n
	return n, cut
}
