package postgrestest

import (
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"sync"
	"testing"
)

// Cutoff is how many bytes the proxy forwards before it closes a connection. Negative is unlimited.
type Cutoff struct {
	FromClient int
	FromServer int
	// Refuse makes the proxy refuse new connections after the cutoff, until ClearFaults is called.
	Refuse bool
}

// Proxy is a loopback TCP proxy that injects connection failures between clients and a server.
type Proxy struct {
	// URL connects to the server through the proxy.
	URL string

	listener net.Listener
	running  sync.WaitGroup

	mu        sync.Mutex
	socket    string                // path of the server's Unix socket
	conns     map[*proxiedConn]bool // open connections
	armed     bool                  // whether cutoff is in effect
	cutoff    Cutoff
	target    *proxiedConn                         // the connection to which cutoff applies
	forwarded struct{ FromClient, FromServer int } // bytes forwarded on target
	refusing  bool
}

type proxiedConn struct{ client, server net.Conn }

func (c *proxiedConn) close() {
	_ = c.client.Close()
	_ = c.server.Close()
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
		conns: map[*proxiedConn]bool{},
	}
	p.running.Go(p.accept)
	t.Cleanup(p.close)
	return p
}

func (p *Proxy) close() {
	_ = p.listener.Close() // stops accept
	p.mu.Lock()
	p.refusing = true
	for l := range p.conns {
		l.close()
	}
	p.mu.Unlock()
	p.running.Wait()
}

// ScheduleCutoff applies the byte limits in c to the next connection on which a client sends data.
func (p *Proxy) ScheduleCutoff(c Cutoff) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.armed, p.cutoff, p.target = true, c, nil
	p.forwarded.FromClient, p.forwarded.FromServer = 0, 0
}

// ForwardedBytes returns the bytes forwarded on the connection that ScheduleCutoff selected.
func (p *Proxy) ForwardedBytes() (fromClient, fromServer int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.forwarded.FromClient, p.forwarded.FromServer
}

// DisconnectAll closes all open connections.
func (p *Proxy) DisconnectAll() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for l := range p.conns {
		l.close()
	}
}

// ClearFaults cancels any scheduled cutoff and accepts new connections again.
func (p *Proxy) ClearFaults() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.refusing, p.armed = false, false
}

// Refuse closes new connections until ClearFaults is called.
func (p *Proxy) Refuse() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.refusing = true
}

// Redirect sends new connections to s and leaves the open ones, as a change of a DNS record does.
func (p *Proxy) Redirect(s *Server) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.socket = filepath.Join(s.Dir, ".s.PGSQL.5432")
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
	p.mu.Lock()
	socket := p.socket
	p.mu.Unlock()
	server, err := net.Dial("unix", socket)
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
	p.conns[l] = true
	p.running.Go(func() { p.copy(l, l.client, l.server, true) })
	p.running.Go(func() { p.copy(l, l.server, l.client, false) })
	return nil
}

func (p *Proxy) copy(l *proxiedConn, src, dst net.Conn, fromClient bool) {
	defer func() {
		l.close()
		p.mu.Lock()
		delete(p.conns, l)
		p.mu.Unlock()
	}()
	for b := make([]byte, 32<<10); ; {
		n, err := src.Read(b)
		pass, cut := p.applyCutoff(l, n, fromClient)
		if _, e := dst.Write(b[:pass]); e != nil || err != nil || cut {
			return
		}
	}
}

// applyCutoff returns how many of n bytes to forward, and whether to then close the connection.
func (p *Proxy) applyCutoff(l *proxiedConn, n int, fromClient bool) (pass int, cut bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.armed && p.target == nil && fromClient && n > 0 {
		p.target = l
	}
	if p.target != l || !p.armed {
		return n, false
	}
	limit, forwarded := p.cutoff.FromServer, &p.forwarded.FromServer
	if fromClient {
		limit, forwarded = p.cutoff.FromClient, &p.forwarded.FromClient
	}
	if cut = limit >= 0 && *forwarded+n >= limit; cut {
		n = limit - *forwarded
		p.refusing = p.refusing || p.cutoff.Refuse
		p.armed = false
	}
	*forwarded += n
	return n, cut
}
