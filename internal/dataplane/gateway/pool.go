package gateway

import (
	"context"
	"errors"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

var errInstanceGone = errors.New("the instance has exited")

// connPool manages the connections to one instance. They are never reused for another instance at the
// same address.
type connPool struct {
	address string
	ctx     context.Context // canceled by close
	cancel  context.CancelFunc
	// reads counts reads that returned data. tunnels counts upgraded connections, whose reads are not
	// observed.
	reads   atomic.Uint64
	tunnels atomic.Int32

	mu      sync.Mutex
	idle    []*upstreamConn
	live    map[*upstreamConn]struct{}
	dialing int
	closed  bool
	drained chan struct{} // closed once the pool and all its connections are closed
}

func newConnPool(address string) *connPool {
	ctx, cancel := context.WithCancel(context.Background())
	return &connPool{
		address: address, ctx: ctx, cancel: cancel,
		live: map[*upstreamConn]struct{}{}, drained: make(chan struct{}),
	}
}

// get returns a connection that is idle and alive, or dials one.
func (p *connPool) get(canceler *canceler, deadline time.Time) (*upstreamConn, error) {
	p.mu.Lock()
	for n := len(p.idle); n > 0 && !p.closed; n = len(p.idle) {
		c := p.idle[n-1]
		p.idle[n-1] = nil
		p.idle = p.idle[:n-1]
		p.mu.Unlock()
		if c.alive() {
			c.written.Store(0)
			c.received.Store(0)
			return c, nil
		}
		c.Close()
		p.mu.Lock()
	}
	if p.closed {
		p.mu.Unlock()
		return nil, errInstanceGone
	}
	p.dialing++
	p.mu.Unlock()
	return p.dial(canceler, deadline)
}

func (p *connPool) dial(canceler *canceler, deadline time.Time) (*upstreamConn, error) {
	ctx, cancel := context.WithDeadline(p.ctx, deadline)
	defer cancel()
	if !canceler.closeOnCancel(closerFunc(cancel)) {
		cancel()
	}
	defer canceler.clearCloser()
	d := net.Dialer{KeepAlive: 15 * time.Second}
	nc, err := d.DialContext(ctx, "tcp", p.address)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.dialing--
	if err != nil {
		p.signalIfDrainedLocked()
		return nil, err
	}
	c, err := newUpstreamConn(nc.(*net.TCPConn), p)
	if err == nil && p.closed {
		err = errInstanceGone
	}
	if err != nil {
		nc.Close()
		p.signalIfDrainedLocked()
		return nil, err
	}
	p.live[c] = struct{}{}
	return c, nil
}

// put returns a reusable connection to the pool.
func (p *connPool) put(c *upstreamConn) {
	c.idleSince = time.Now()
	p.mu.Lock()
	if !p.closed && len(p.idle) < maxIdleConns {
		p.idle = append(p.idle, c)
		p.mu.Unlock()
		return
	}
	p.mu.Unlock()
	c.Close()
}

func (p *connPool) remove(c *upstreamConn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.live, c)
	p.signalIfDrainedLocked()
}

// signalIfDrainedLocked closes p.drained once the pool is closed and has no connections or dials.
func (p *connPool) signalIfDrainedLocked() {
	if p.closed && len(p.live) == 0 && p.dialing == 0 {
		select {
		case <-p.drained:
		default:
			close(p.drained)
		}
	}
}

// closeIdle closes connections that have been idle for at least d.
func (p *connPool) closeIdle(d time.Duration) {
	now := time.Now()
	p.mu.Lock()
	n := 0
	for n < len(p.idle) && now.Sub(p.idle[n].idleSince) >= d {
		n++
	}
	old := append([]*upstreamConn(nil), p.idle[:n]...)
	p.idle = append(p.idle[:0], p.idle[n:]...)
	p.mu.Unlock()
	for _, c := range old {
		c.Close()
	}
}

// close closes all connections, including those in use. done is closed when none remain.
func (p *connPool) close() (done <-chan struct{}) {
	p.mu.Lock()
	p.closed = true
	all := slices.Collect(maps.Keys(p.live))
	p.idle = nil
	p.signalIfDrainedLocked()
	p.mu.Unlock()
	p.cancel()
	for _, c := range all {
		c.Close()
	}
	return p.drained
}
