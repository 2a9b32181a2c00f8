package relay_test

import (
	"context"
	"net"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"
)

// testNetwork is an in-memory network for use with synctest.
type testNetwork struct {
	mu        sync.Mutex
	listeners map[string]*bufconn.Listener
	// floor is the admission floor of control planes on this network; zero is the default.
	floor int
	// frozen is an address from which nothing arrives any more, and frozenDials counts the attempts to reach it.
	frozen      string
	frozenDials int
}

// loopback is the nil network, which uses real TCP connections.
var loopback *testNetwork

// listen listens on address, which may belong to a stopped server.
func (w *testNetwork) listen(address string) (net.Listener, error) {
	if w == loopback {
		return net.Listen("tcp", address)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.listeners[address] = bufconn.Listen(1 << 16)
	return w.listeners[address], nil
}

// dial returns options for connecting with the given identity.
func (w *testNetwork) dial(role, name string) []grpc.DialOption {
	if w == loopback {
		return dial(role, name)
	}
	return dial(role, name, grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
		w.mu.Lock()
		l := w.listeners[address]
		if address == w.frozen {
			w.frozenDials++
		}
		w.mu.Unlock()
		conn, err := l.DialContext(ctx)
		return freezableConn{conn, w, address}, err
	}))
}

type freezableConn struct {
	net.Conn
	network *testNetwork
	address string
}

func (c freezableConn) Read(p []byte) (int, error) {
	for {
		n, err := c.Conn.Read(p)
		c.network.mu.Lock()
		frozen := c.network.frozen == c.address
		c.network.mu.Unlock()
		if !frozen || err != nil {
			return n, err
		}
	}
}
