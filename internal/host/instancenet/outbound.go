package instancenet

import (
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/splice"
)

// This file relays the TCP connections that an instance opens. The program's first packet is held back until the
// relay has connected to the real destination, so that its connect succeeds or fails as it would outside.

const (
	// maxOpening limits the connections that are being opened. The program repeats the first packet of any further one.
	maxOpening = 4096
	// dialTimeout is about the time after which the program's kernel gives up.
	dialTimeout = 2 * time.Minute
	// handshakeTimeout is how long a connection to the destination waits for a program that may have given up.
	handshakeTimeout = 5 * time.Second
)

// outbound opens connections for an instance.
type outbound struct {
	border *border
	inject injector
	relays *relays

	mu      sync.Mutex
	opening map[flow]*attempt
}

// attempt is a connection that the program has begun to open.
type attempt struct {
	syn      syn               // the latest; guarded by outbound.mu
	released bool              // the destination has answered; guarded by outbound.mu
	accepted chan *net.TCPConn // receives the program's connection
}

// begin handles a packet that was held back.
func (o *outbound) begin(s syn) {
	o.mu.Lock()
	defer o.mu.Unlock()
	switch a := o.opening[s.flow]; {
	case a != nil && a.released:
		o.inject.send(s.packet(), s.to.Addr())
	case a != nil:
		a.syn = s
	case len(o.opening) < maxOpening:
		a = &attempt{syn: s, accepted: make(chan *net.TCPConn, 1)}
		o.opening[s.flow] = a
		go o.open(s.flow, a)
	}
}

func (o *outbound) open(f flow, a *attempt) {
	outside, err := o.dial(f)
	if err != nil {
		o.refuse(f, a, err)
		return
	}
	o.release(a)
	select {
	case inside := <-a.accepted:
		o.relays.start(inside, outside)
	case <-time.After(handshakeTimeout):
		o.forget(f, a)
		splice.Reset(outside)
		if len(a.accepted) > 0 {
			splice.Reset(<-a.accepted)
		}
	}
}

// dial connects to the destination of f, if the instance may reach it.
func (o *outbound) dial(f flow) (*net.TCPConn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), dialTimeout)
	defer cancel()
	address, refusal := o.border.route(f.to)
	if refusal == nil {
		refusal = o.border.admitConnection(ctx, f.to, address)
	}
	if refusal != nil {
		o.border.report(f.to, refusal)
		return nil, refusal
	}
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address.String())
	if err != nil {
		return nil, err
	}
	// Another instance may have taken the port since the first check.
	if refusal := o.border.admitConnection(ctx, f.to, address); refusal != nil {
		splice.Reset(conn)
		return nil, refusal
	}
	return conn.(*net.TCPConn), nil
}

// release lets the program's first packet reach the relay's listener.
func (o *outbound) release(a *attempt) {
	o.mu.Lock()
	defer o.mu.Unlock()
	a.released = true
	o.inject.send(a.syn.packet(), a.syn.to.Addr())
}

// refuse makes the program's connect fail, unless that is about to time out by itself.
func (o *outbound) refuse(f flow, a *attempt, cause error) {
	o.forget(f, a)
	if e, ok := errors.AsType[*net.OpError](cause); !ok || !e.Timeout() {
		o.inject.send(a.syn.refusal(), f.from.Addr())
	}
}

func (o *outbound) forget(f flow, a *attempt) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.opening[f] == a {
		delete(o.opening, f)
	}
}

// finish takes ownership of a connection that the relay's listener has accepted.
func (o *outbound) finish(f flow, inside *net.TCPConn) {
	o.mu.Lock()
	defer o.mu.Unlock()
	a := o.opening[f]
	if a == nil || !a.released {
		splice.Reset(inside)
		return
	}
	delete(o.opening, f)
	a.accepted <- inside
}
