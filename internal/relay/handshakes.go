package relay

import (
	"errors"
	"net"
	"net/netip"
	"runtime"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc/credentials"
)

const (
	// maxWaitingHandshakes keeps the wait, a few milliseconds for each, well below reconnect.AdmissionTimeout.
	maxWaitingHandshakes = 1000
	// A source with no more than fairHandshakes in progress is refused only at twice maxWaitingHandshakes, so that
	// one peer cannot keep the others out.
	fairHandshakes = 8
)

var errTooManyHandshakes = errors.New("too many clients are connecting")

// PaceHandshakes returns server credentials whose handshakes use at most half of the CPUs. They precede the
// connection rate limit, so a storm of them would otherwise delay the updates of connected clients.
func PaceHandshakes(creds credentials.TransportCredentials) credentials.TransportCredentials {
	return &pacedCredentials{
		TransportCredentials: creds, turns: make(chan struct{}, max(1, runtime.GOMAXPROCS(0)/2)), bySource: map[netip.Prefix]int{},
	}
}

type pacedCredentials struct {
	credentials.TransportCredentials
	turns   chan struct{} // has an element for each handshake that is computing
	waiting atomic.Int32  // for a turn

	mu       sync.Mutex
	bySource map[netip.Prefix]int // handshakes in progress
}

// count adds n to the handshakes of a source, and returns the result.
func (c *pacedCredentials) count(source netip.Prefix, n int) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.bySource[source] += n; c.bySource[source] == 0 {
		delete(c.bySource, source)
	}
	return c.bySource[source]
}

// sourceOf returns a peer's IPv4 address or IPv6 network, or zero if it has neither.
func sourceOf(addr net.Addr) (source netip.Prefix) {
	if tcp, ok := addr.(*net.TCPAddr); ok {
		ip := tcp.AddrPort().Addr().Unmap()
		source, _ = ip.Prefix(min(ip.BitLen(), 64)) // the length is valid
	}
	return source
}

func (c *pacedCredentials) takeTurn() {
	c.waiting.Add(1)
	c.turns <- struct{}{}
	c.waiting.Add(-1)
}

func (c *pacedCredentials) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn := &pacedConn{Conn: raw, creds: c, source: sourceOf(raw.RemoteAddr())}
	c.count(conn.source, 1)
	defer func() {
		c.count(conn.source, -1)
		conn.endTurn()
		conn.creds = nil
	}()
	return c.TransportCredentials.ServerHandshake(conn)
}

// pacedConn holds a turn from each read of its handshake until the next read or write, so that a slow client holds none.
type pacedConn struct {
	net.Conn
	creds             *pacedCredentials // nil after the handshake
	source            netip.Prefix
	answered, hasTurn bool
}

func (c *pacedConn) Write(p []byte) (int, error) {
	if c.creds != nil {
		c.endTurn()
		c.answered = true
	}
	return c.Conn.Write(p)
}

func (c *pacedConn) endTurn() {
	if c.hasTurn {
		c.hasTurn = false
		<-c.creds.turns
	}
}

func (c *pacedConn) Read(p []byte) (int, error) {
	if c.creds == nil {
		return c.Conn.Read(p)
	}
	c.endTurn()
	n, err := c.Conn.Read(p)
	waiting := c.creds.waiting.Load()
	if !c.answered && waiting >= maxWaitingHandshakes && (waiting >= 2*maxWaitingHandshakes || c.creds.count(c.source, 0) > fairHandshakes) {
		return 0, errTooManyHandshakes // the client backs off
	}
	c.creds.takeTurn()
	c.hasTurn = true
	return n, err
}
