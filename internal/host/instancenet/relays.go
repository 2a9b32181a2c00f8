package instancenet

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/splice"
)

const (
	acceptRetryDelay = 50 * time.Millisecond
	drainInterval    = 2 * time.Millisecond
)

// relays copies data between connections in an instance's network and in the machine's.
type relays struct {
	// unsent counts the connections that may hold data which the program has sent, and which would be lost if this
	// process exited.
	unsent atomic.Int64
}

// start takes ownership of both connections.
func (r *relays) start(inside, outside *net.TCPConn) {
	r.unsent.Add(1)
	_ = outside.SetLinger(0) // if this process dies, a partial stream must not look complete
	splice.StartNotifying(inside, outside, func() {
		_ = outside.SetLinger(-1)
		r.unsent.Add(-1)
	})
}

// drain waits until the machine's kernel has everything that an exited program sent, or ctx is done.
func (r *relays) drain(ctx context.Context) {
	for idle := 0; idle < 2 && ctx.Err() == nil; time.Sleep(drainInterval) { // twice, for a connection that awaits accept
		if idle++; r.unsent.Load() > 0 {
			idle = 0
		}
	}
}

// acceptEach calls handle for each connection, until l is closed.
func acceptEach(l net.Listener, handle func(*net.TCPConn)) {
	for {
		conn, err := l.Accept()
		switch {
		case err == nil:
			handle(conn.(*net.TCPConn))
		case errors.Is(err, net.ErrClosed):
			return
		default: // out of file descriptors or memory
			time.Sleep(acceptRetryDelay)
		}
	}
}
