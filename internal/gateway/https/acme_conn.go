package https

import (
	"context"
	"errors"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/reconnect"
)

const callTimeout = 5 * time.Second

// LeaderConn sends unary calls to the control plane's current leader, each with a 5s timeout.
type LeaderConn struct {
	Leader func() string // returns the leader's address, or "" if it is unknown
	Dial   []grpc.DialOption

	mu      sync.Mutex
	address string
	conn    *grpc.ClientConn
}

// Invoke implements [grpc.ClientConnInterface].
func (c *LeaderConn) Invoke(ctx context.Context, method string, req, resp any, opts ...grpc.CallOption) error {
	conn, err := c.connect(c.Leader())
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	err = conn.Invoke(ctx, method, req, resp, opts...)
	if err != nil && errors.Is(errcode.FromGRPC(err), errcode.Forbidden) {
		c.Close() // the connection may have outlived the client certificate that opened it
	}
	return err
}

// NewStream returns [errors.ErrUnsupported].
func (*LeaderConn) NewStream(context.Context, *grpc.StreamDesc, string, ...grpc.CallOption) (grpc.ClientStream, error) {
	return nil, errors.ErrUnsupported
}

func (c *LeaderConn) connect(address string) (_ *grpc.ClientConn, err error) {
	if address == "" {
		return nil, errors.New("not connected")
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	// Replacing a failed connection avoids gRPC's backoff, which grows to minutes.
	if c.conn == nil || c.address != address || c.conn.GetState() == connectivity.TransientFailure {
		c.closeLocked()
		c.address = address
		c.conn, err = grpc.NewClient(reconnect.DialTarget(address), c.Dial...)
	}
	return c.conn, err
}

// Close closes the current connection. A later call opens a new one.
func (c *LeaderConn) Close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closeLocked()
}

func (c *LeaderConn) closeLocked() {
	if c.conn != nil {
		_ = c.conn.Close() // fails only if already closed
		c.conn = nil
	}
}
