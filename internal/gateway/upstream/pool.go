// Package upstream sends requests to one instance over HTTP/1.1 or HTTP/2. Unlike
// [http.Transport], it never retries, it reports whether a failed request can have reached the
// instance, and it can close every connection when the instance exits.
package upstream

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// MaxIdle is how long an idle HTTP/1.1 connection remains usable. A request that crosses the
// server's close cannot be retried safely, so MaxIdle is below any keep-alive timeout that is
// configured in whole seconds.
const MaxIdle = 750 * time.Millisecond

const (
	maxIdleHTTP2   = time.Minute
	connectTimeout = 5 * time.Second
)

var errPoolClosed = errors.New("the instance has exited")

// Pool owns the connections to one instance. They are never reused for another instance at the same
// address. It is safe for concurrent use.
type Pool struct {
	address   string          // HOST:PORT
	named     string          // address with the DNS name that resolved to it, if any
	origin    *origin         // nil unless the address was given as a URL
	toGateway bool            // see NewGatewayPool
	ctx       context.Context // canceled by Close, with mu held
	cancel    context.CancelFunc
	dials     sync.WaitGroup
	http2Dial chan struct{} // semaphore that lets concurrent requests share a new connection

	reads, bytes atomic.Uint64
	draining     atomic.Bool
	mtls         atomic.Pointer[MTLS] // nil means no mutual TLS

	mu     sync.Mutex
	open   map[*conn]struct{}
	idle   []*conn // HTTP/1.1, least recently used first
	shared []*conn // HTTP/2
}

// NewPool returns a pool that connects on demand to address, which is HOST:PORT or an HTTP(S) URL.
func NewPool(address string) *Pool {
	p := &Pool{open: map[*conn]struct{}{}, http2Dial: make(chan struct{}, 1)}
	p.address, p.origin = parseAddress(address)
	p.named = p.address
	p.ctx, p.cancel = context.WithCancel(context.Background())
	return p
}

// NewEndpointPool returns a pool that connects to an endpoint's address, but takes the TLS server name and
// the Host of a URL from its origin.
func NewEndpointPool(address, origin string) *Pool {
	p := NewPool(origin)
	p.address, _ = parseAddress(address)
	return p
}

// NewGatewayPool returns a pool for a gateway in another region. Its HTTP/2 connections fail within two
// seconds if packets are dropped in either direction.
func NewGatewayPool(address string) *Pool {
	p := NewPool(address)
	p.toGateway = true
	return p
}

// Address returns the instance's address.
func (p *Pool) Address() string { return p.address }

// Reads returns a counter that increases whenever the instance sends part of a response.
func (p *Pool) Reads() uint64 { return p.reads.Load() }

// FlushBytes returns the number of bytes sent and received since its last call.
func (p *Pool) FlushBytes() uint64 { return p.bytes.Swap(0) }

// Reachable reports whether the instance accepts a new connection before ctx is done.
func (p *Pool) Reachable(ctx context.Context, http2 bool) bool {
	c, err := p.dial(ctx, http2)
	if err == nil {
		c.Close()
	}
	return err == nil
}

// DialTCP opens a connection that the pool does not track, with mutual TLS if the instance requires it. The
// caller must call release after closing it. serverName, if not empty, replaces [MTLS.Service]. protocol is the
// application protocol to ask for, if any.
func (p *Pool) DialTCP(ctx context.Context, serverName, protocol string) (_ net.Conn, release func(), _ error) {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	socket, err := p.connect(ctx)
	if m := p.mtls.Load(); err == nil && m != nil {
		return (&MTLS{cmp.Or(serverName, m.Service), m.Handshaker}).secure(ctx, socket, protocol)
	} else if m != nil {
		err = resetAsRefusal(err)
	}
	return socket, func() {}, err
}

// acquireHTTP1 returns an idle or new connection.
func (p *Pool) acquireHTTP1(ctx context.Context, timeout time.Duration) (*conn, error) {
	for c := p.popIdle(); c != nil; c = p.popIdle() {
		fresh := time.Since(c.lastUsed) < MaxIdle && c.mtls == p.mtls.Load()
		if fresh && c.quiet() {
			return c, nil
		}
		c.Close()
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return p.dial(ctx, false)
}

func (p *Pool) popIdle() *conn {
	p.mu.Lock()
	defer p.mu.Unlock()
	n := len(p.idle)
	if n == 0 {
		return nil
	}
	c := p.idle[n-1]
	p.idle = slices.Delete(p.idle, n-1, n)
	return c
}

// acquireHTTP2 returns a connection with room for another stream.
func (p *Pool) acquireHTTP2(ctx context.Context, timeout time.Duration) (*conn, error) {
	if c := p.reserveStream(); c != nil {
		return c, nil
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	select {
	case p.http2Dial <- struct{}{}:
		defer func() { <-p.http2Dial }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if c := p.reserveStream(); c != nil {
		return c, nil
	}
	c, err := p.dial(ctx, true)
	if err != nil {
		return nil, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	c.streams = 1
	p.shared = append(p.shared, c)
	return c, nil
}

// reserveStream counts streams itself. Reservations made with ClientConn.Reserve block each other
// if the server lowers its limit.
func (p *Pool) reserveStream() *conn {
	p.mu.Lock()
	shared := p.shared
	p.mu.Unlock()
	for _, c := range shared {
		// These calls take a lock under which net/http may close c, so p.mu must not be held.
		free, used := c.client.Available(), c.client.InFlight()
		p.mu.Lock()
		_, open := p.open[c]
		ok := open && c.mtls == p.mtls.Load() && free > 0 && c.streams < free+used
		if ok {
			c.streams++
		}
		p.mu.Unlock()
		if ok {
			return c
		}
	}
	return nil
}

// dial opens a connection and tracks it until it is closed.
func (p *Pool) dial(ctx context.Context, http2 bool) (*conn, error) {
	p.mu.Lock()
	if p.ctx.Err() != nil {
		p.mu.Unlock()
		return nil, errPoolClosed
	}
	p.dials.Add(1)
	p.mu.Unlock()
	defer p.dials.Done()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(p.ctx, cancel)()
	c, err := dialConn(ctx, p, http2)
	if err != nil {
		return nil, err
	}
	p.mu.Lock()
	p.open[c] = struct{}{}
	closed := p.ctx.Err() != nil
	p.mu.Unlock()
	switch {
	case closed:
		err = errPoolClosed
	case http2:
		err = c.handshake(ctx)
	default:
		err = c.prepareHTTP1()
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// release ends a request's use of c, which can carry another.
func (p *Pool) release(c *conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	c.lastUsed = time.Now()
	if c.http2 {
		c.streams--
	} else {
		p.idle = append(p.idle, c)
	}
}

func (p *Pool) forget(c *conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.open, c)
}

// HasConnections reports whether [Pool.CloseExpired] may have work to do, now or later.
func (p *Pool) HasConnections() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.open)+len(p.idle)+len(p.shared) > 0
}

// Drain makes idle HTTP/2 connections expire after MaxIdle too, because the instance's host may be
// waiting for them to close.
func (p *Pool) Drain() { p.draining.Store(true) }

// CloseExpired closes the connections that have been idle for too long. Call it periodically.
func (p *Pool) CloseExpired() {
	var closing []*conn
	expired := func(c *conn) bool {
		limit := MaxIdle
		if c.http2 && !p.draining.Load() {
			limit = maxIdleHTTP2
		}
		if _, open := p.open[c]; open && (c.streams > 0 || time.Since(c.lastUsed) < limit) {
			return false
		}
		delete(p.open, c)
		closing = append(closing, c)
		return true
	}
	p.mu.Lock()
	p.idle = slices.DeleteFunc(p.idle, expired)
	p.shared = slices.DeleteFunc(slices.Clone(p.shared), expired) // reserveStream may be reading it
	p.mu.Unlock()
	for _, c := range closing {
		c.Close()
	}
}

// Close closes all connections, including those in use. The channel is closed when none remain.
func (p *Pool) Close() <-chan struct{} {
	p.mu.Lock()
	p.cancel()
	open := slices.Collect(maps.Keys(p.open))
	p.idle, p.shared = nil, nil
	p.mu.Unlock()
	for _, c := range open {
		c.Close()
	}
	done := make(chan struct{})
	go func() {
		p.dials.Wait()
		close(done)
	}()
	return done
}
