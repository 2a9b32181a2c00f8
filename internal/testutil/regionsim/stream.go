package regionsim

import (
	"context"
	"math/rand/v2"
	"net"
	"runtime"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/reconnect"
)

// dialer connects a simulated client.
type dialer struct {
	creds  credentials.TransportCredentials
	source net.IP // nil lets the kernel choose
	errors *errorLog
	fresh  bool // each attempt makes a new connection, as in the resolver
}

// reconnect calls session with a connection to each of addresses in turn, until ctx is done. The
// session's context ends if idle fires, so the session must reset it whenever it receives a message.
func (d dialer) reconnect(ctx context.Context, loop reconnect.Loop, session func(context.Context, *grpc.ClientConn, *time.Timer) error) {
	loop.Jitter = rand.Float64
	loop.OnDisconnect = func(ctx context.Context, _ string, err error) {
		if ctx.Err() == nil {
			d.errors.add(err)
		}
	}
	// Small buffers reduce the simulator's memory, and do not change what the servers receive.
	options := append(reconnect.DialOptions(), grpc.WithTransportCredentials(turnEndingCreds{d.creds}), grpc.WithContextDialer(d.dial), grpc.WithReadBufferSize(1<<10), grpc.WithWriteBufferSize(4<<10))
	conns := &reconnect.ConnCache{Options: options}
	defer conns.Close()
	loop.RunStream = func(ctx context.Context, address string) (bool, error) {
		run := func(conn *grpc.ClientConn) error {
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()
			var idle *time.Timer
			idle = time.AfterFunc(time.Hour, func() {
				if isBehind() { // the server's message may be waiting
					idle.Reset(time.Second)
				} else {
					cancel()
				}
			})
			idle.Reset(reconnect.AdmissionTimeout)
			defer idle.Stop()
			return session(ctx, conn, idle)
		}
		if !d.fresh {
			return false, conns.Use(ctx, reconnect.DialTarget(address), run)
		}
		conn, err := grpc.NewClient(reconnect.DialTarget(address), options...)
		if err != nil {
			return false, err
		}
		defer conn.Close()
		return false, run(conn)
	}
	loop.Run(ctx)
}

// isBehind reports whether goroutines wait long for a processor. Real clients each have their own.
func isBehind() bool {
	start := time.Now()
	for range 5 {
		runtime.Gosched()
	}
	return time.Since(start) > 50*time.Millisecond
}

// handshakes limits the connections that are being established. Real clients each have their own CPU.
// Here, thousands of simultaneous handshakes would all be so slow that the servers gave up on them.
var handshakes = make(chan struct{}, 32)

// maxHandshakeTurn is when a handshake stops counting, so that a frozen server does not block others.
const maxHandshakeTurn = 500 * time.Millisecond

func (d dialer) dial(ctx context.Context, address string) (net.Conn, error) {
	select {
	case handshakes <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	release := sync.OnceFunc(func() { <-handshakes })
	conn, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: d.source}}).DialContext(ctx, "tcp", address)
	if err != nil {
		release()
		return nil, err
	}
	time.AfterFunc(maxHandshakeTurn, release)
	return &dialedConn{conn, release}, nil
}

type dialedConn struct {
	net.Conn
	endTurn func()
}

// turnEndingCreds ends a connection's turn after its handshake.
type turnEndingCreds struct {
	credentials.TransportCredentials
}

func (c turnEndingCreds) ClientHandshake(ctx context.Context, authority string, raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	dialed := raw.(*dialedConn)
	defer dialed.endTurn()
	return c.TransportCredentials.ClientHandshake(ctx, authority, dialed.Conn)
}

// loopOver returns a connection loop for a fixed list of servers.
func loopOver(addresses ...string) reconnect.Loop {
	return reconnect.Loop{Addresses: func() []string { return addresses }}
}

// outbox queues the messages for one stream, so that adding one never waits for the network. A nil
// outbox stands for a closed stream, and drops its messages.
type outbox[T any] struct {
	ready chan struct{}

	mu    sync.Mutex
	queue []*T
}

func newOutbox[T any]() *outbox[T] { return &outbox[T]{ready: make(chan struct{}, 1)} }

func (o *outbox[T]) add(m *T) {
	if o == nil {
		return
	}
	o.mu.Lock()
	o.queue = append(o.queue, m)
	o.mu.Unlock()
	notify.Signal(o.ready)
}

// run sends the queued messages, and any heartbeat every second, until ctx is done or a send fails.
func (o *outbox[T]) run(ctx context.Context, send func(*T) error, heartbeat *T) {
	ticker := time.NewTicker(reconnect.HeartbeatInterval)
	defer ticker.Stop()
	if heartbeat == nil {
		ticker.Stop()
	}
	for {
		batch := []*T{heartbeat}
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		case <-o.ready:
			o.mu.Lock()
			batch, o.queue = o.queue, nil
			o.mu.Unlock()
		}
		for _, m := range batch {
			if send(m) != nil {
				return // the receiver gets the error
			}
		}
	}
}

// errorLog counts the streams that ended, and keeps the latest cause for diagnosis.
type errorLog struct {
	mu    sync.Mutex
	count int
	last  error
}

func (l *errorLog) add(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.count, l.last = l.count+1, err
}

func (l *errorLog) read() (count int, last error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.count, l.last
}
