package relay_test

import (
	"context"
	"net"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"
)

// wires are connections in memory, by address, for virtual time.
type wires struct {
	mu sync.Mutex
	at map[string]*bufconn.Listener
	// floor is the admission floor of control planes on this network; zero is the default.
	floor int
}

// machine has the connections of this machine.
var machine *wires

// listen at an address; it may be that of one who was stopped.
func (w *wires) listen(address string) (net.Listener, error) {
	if w == machine {
		return net.Listen("tcp", address)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.at[address] = bufconn.Listen(1 << 16)
	return w.at[address], nil
}

// dial as somebody.
func (w *wires) dial(role, name string) []grpc.DialOption {
	if w == machine {
		return dial(role, name)
	}
	return dial(role, name, grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
		w.mu.Lock()
		l := w.at[address]
		w.mu.Unlock()
		return l.DialContext(ctx)
	}))
}
