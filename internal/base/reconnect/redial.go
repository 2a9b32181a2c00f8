package reconnect

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/status"
)

// This file keeps a client's gRPC connections between its attempts to open a stream.
//
// When a leader fails, all its clients try the replicas in turn until one accepts them. If every attempt
// made a new connection, a large fleet's TLS handshakes would overload the new leader, time out and be
// repeated without end. With a [ConnCache], each client completes one handshake with each replica.

const (
	// connectWait is short, so that a client quickly skips a frozen server.
	connectWait = 1500 * time.Millisecond
	// maxAge limits the reuse of a connection. It matches gRPC's timeout for connecting.
	maxAge = 20 * time.Second
)

// ConnCache holds the recent connections of one client, which runs one stream at a time.
type ConnCache struct {
	// Options are the options of every connection, including credentials.
	Options []grpc.DialOption

	mu   sync.Mutex
	idle map[string]*idleConn // by address
	last string               // the address of the previous call of Use
}

type idleConn struct {
	conn    *grpc.ClientConn
	expires time.Time
	timer   *time.Timer // closes conn
}

// Use calls f with a connection to address, and returns its error. f must end its streams before it
// returns. If the server is slow to complete the handshake, Use fails without calling f, but the handshake
// continues for the benefit of the next call.
func (c *ConnCache) Use(ctx context.Context, address string, f func(*grpc.ClientConn) error) error {
	conn, expires := c.take(address)
	if conn == nil {
		var err error
		if conn, err = grpc.NewClient(address, c.Options...); err != nil {
			return fmt.Errorf("cannot connect to %s: %w", address, err)
		}
		expires = time.Now().Add(maxAge)
	}
	err := awaitHandshake(ctx, conn)
	if err == nil {
		err = f(conn)
	}
	// A certificate that was refused may have been replaced by the next attempt.
	code := status.Code(err)
	refused := code == codes.Unauthenticated || code == codes.PermissionDenied
	// A client's only address may be a load balancer, which needs a new connection to choose another replica.
	balanced := address == c.last && (code == codes.Unavailable || errors.As(err, new(Rejection)))
	if c.last = address; refused || balanced || !time.Now().Before(expires) {
		_ = conn.Close()
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.idle == nil {
		c.idle = map[string]*idleConn{}
	}
	c.idle[address] = &idleConn{conn, expires, time.AfterFunc(time.Until(expires), func() { _ = conn.Close() })}
	return err
}

// take removes and returns the connection to address, or nil if there is none that may still work.
func (c *ConnCache) take(address string) (*grpc.ClientConn, time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	idle := c.idle[address]
	delete(c.idle, address)
	if idle == nil || !idle.timer.Stop() {
		return nil, time.Time{}
	}
	if state := idle.conn.GetState(); state != connectivity.Ready && state != connectivity.Connecting {
		_ = idle.conn.Close() // gRPC would reconnect only after its own backoff
		return nil, time.Time{}
	}
	return idle.conn, idle.expires
}

// awaitHandshake waits until conn is ready or has failed. In the latter case, an RPC returns the cause.
func awaitHandshake(ctx context.Context, conn *grpc.ClientConn) error {
	ctx, cancel := context.WithTimeout(ctx, connectWait)
	defer cancel()
	for state := conn.GetState(); state == connectivity.Idle || state == connectivity.Connecting; state = conn.GetState() {
		conn.Connect()
		if !conn.WaitForStateChange(ctx, state) {
			return fmt.Errorf("%s has not completed the connection yet: %w", conn.Target(), ctx.Err())
		}
	}
	return nil
}

// Close closes the connections. It must not be called during Use.
func (c *ConnCache) Close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, idle := range c.idle {
		idle.timer.Stop()
		_ = idle.conn.Close()
	}
	c.idle = nil
}
