package relay

import (
	"errors"
	"net"
	"runtime"
	"sync/atomic"

	"google.golang.org/grpc/credentials"
)

// maxWaitingHandshakes keeps the wait, a few milliseconds for each, well below reconnect.AdmissionTimeout.
const maxWaitingHandshakes = 1000

var errTooManyHandshakes = errors.New("too many clients are connecting")

// PaceHandshakes returns server credentials whose handshakes use at most half of the CPUs. They precede the
// connection rate limit, so a storm of them would otherwise delay the updates of connected clients.
func PaceHandshakes(creds credentials.TransportCredentials) credentials.TransportCredentials {
	return &pacedCredentials{TransportCredentials: creds, turns: make(chan struct{}, max(1, runtime.GOMAXPROCS(0)/2))}
}

type pacedCredentials struct {
	credentials.TransportCredentials
	turns   chan struct{} // has an element for each handshake that is computing
	waiting atomic.Int32  // for a turn
}

func (c *pacedCredentials) takeTurn() {
	c.waiting.Add(1)
	c.turns <- struct{}{}
	c.waiting.Add(-1)
}

func (c *pacedCredentials) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn := &pacedConn{Conn: raw, creds: c}
	defer func() {
		conn.endTurn()
		conn.creds = nil
	}()
	return c.TransportCredentials.ServerHandshake(conn)
}

// pacedConn holds a turn from each read of its handshake until the next, so that a slow client holds none. The few
// kilobytes that a handshake writes fit the socket's buffer.
type pacedConn struct {
	net.Conn
	creds            *pacedCredentials // nil after the handshake
	started, hasTurn bool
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
	if !c.started && c.creds.waiting.Load() >= maxWaitingHandshakes {
		return 0, errTooManyHandshakes // the client backs off
	}
	c.creds.takeTurn()
	c.started, c.hasTurn = true, true
	return n, err
}
