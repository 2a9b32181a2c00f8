// Package listen shares one TLS port between two servers. It completes each handshake, with
// limits on duration and concurrency, and then routes the connection by its TLS state.
package listen

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
)

// Splitter divides the connections of one TLS port between two listeners. Only Match is required.
type Splitter struct {
	// Match reports whether a connection goes to the first listener that Split returns.
	Match func(cs tls.ConnectionState, now time.Time) bool

	Log              *slog.Logger  // for failed handshakes; defaults to slog.Default
	HandshakeTimeout time.Duration // defaults to 10s
	MaxHandshakes    int           // limit on concurrent handshakes; defaults to 512
}

// Split accepts connections on ln and completes their TLS handshakes. It delivers each *tls.Conn to
// matched if sp.Match returns true, and otherwise to others. It closes ln when both are closed.
func (sp Splitter) Split(ln net.Listener, cfg *tls.Config) (matched, others net.Listener) {
	d := sp.newDispatcher(ln, cfg)
	d.running.Go(d.acceptLoop)
	return d.matched, d.others
}

// SplitWithName is like Split, but clients that request serverName complete their handshake with
// namedCfg, and are delivered only to named. It closes ln when all three listeners are closed.
func (sp Splitter) SplitWithName(ln net.Listener, cfg *tls.Config, serverName string, namedCfg *tls.Config) (matched, others, named net.Listener) {
	d := sp.newDispatcher(ln, cfg)
	d.named, d.open = newSubListener(d), 3
	unnamed := d.cfg.GetConfigForClient
	d.cfg.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		selected, err := unnamed(hello)
		if x, ok := hello.Conn.(*handshakeConn); ok && hello.ServerName == serverName {
			x.named = true
			return namedCfg, nil
		}
		return selected, err
	}
	d.running.Go(d.acceptLoop)
	return d.matched, d.others, d.named
}

func (sp Splitter) newDispatcher(ln net.Listener, cfg *tls.Config) *dispatcher {
	sp.Log = cmp.Or(sp.Log, slog.Default())
	sp.HandshakeTimeout = cmp.Or(sp.HandshakeTimeout, 10*time.Second)
	sp.MaxHandshakes = cmp.Or(sp.MaxHandshakes, 512)
	s := &dispatcher{
		Splitter: sp, ln: ln, cfg: withHelloTracking(cfg), permits: make(chan struct{}, sp.MaxHandshakes), open: 2,
		acceptDone: make(chan struct{}),
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.matched, s.others = newSubListener(s), newSubListener(s)
	return s
}

// dispatcher runs the accept loop for one call to Splitter.Split. It sends a connection to the
// matched listener if Splitter.Match returns true, and to the others listener if not.
type dispatcher struct {
	Splitter
	ln              net.Listener
	cfg             *tls.Config
	matched, others *subListener
	named           *subListener  // nil unless SplitWithName was used
	permits         chan struct{} // semaphore that enforces MaxHandshakes

	ctx     context.Context // canceled when all sublisteners are closed
	cancel  context.CancelFunc
	running sync.WaitGroup

	limiter logLimiter

	mu                sync.Mutex
	pending           []*handshakeConn // connections that may not have sent a ClientHello; oldest first
	evictions         int              // idle connections closed since evictionsLoggedAt
	evictionsLoggedAt time.Time
	open              int   // number of open sublisteners
	err               error // the final Accept error; set before acceptDone is closed
	acceptDone        chan struct{}
}

func (d *dispatcher) acceptLoop() {
	defer close(d.acceptDone)
	for {
		if !d.acquireHandshakePermit() {
			d.err = net.ErrClosed
			return
		}
		conn, err := d.acceptWithRetry()
		if err != nil {
			d.err = err
			return
		}
		x := &handshakeConn{Conn: conn, acceptedAt: time.Now()}
		d.mu.Lock()
		d.pending = append(d.pending, x)
		d.mu.Unlock()
		d.running.Go(func() {
			d.handshake(x)
			d.mu.Lock()
			d.pending = slices.DeleteFunc(d.pending, func(other *handshakeConn) bool { return other == x })
			d.mu.Unlock()
			<-d.permits
		})
	}
}

// acquireHandshakePermit waits until MaxHandshakes allows another handshake. It returns false if the
// listener is closed. While waiting it closes idle connections, so they cannot block other clients.
func (d *dispatcher) acquireHandshakePermit() bool {
	for {
		select {
		case d.permits <- struct{}{}:
			return true
		default:
		}
		select {
		case d.permits <- struct{}{}:
			return true
		case <-time.After(d.evictIdle()):
		case <-d.ctx.Done():
			return false
		}
	}
}

// evictIdle closes the oldest connection that has sent no ClientHello within helloTimeout. It returns
// the delay until the next check.
func (d *dispatcher) evictIdle() time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.pending = slices.DeleteFunc(d.pending, func(x *handshakeConn) bool { return x.gotHello.Load() })
	if len(d.pending) == 0 {
		return helloTimeout
	}
	x := d.pending[0]
	if left := helloTimeout - time.Since(x.acceptedAt); left > 0 {
		return left
	}
	d.pending = d.pending[1:]
	x.evicted.Store(true)
	_ = x.Close() // aborts the handshake
	if d.evictions++; time.Since(d.evictionsLoggedAt) > evictionLogInterval {
		d.Log.Warn("too many pending TLS handshakes; closing idle connections", "closed", d.evictions, "last_remote", x.RemoteAddr().String())
		d.evictions, d.evictionsLoggedAt = 0, time.Now()
	}
	return helloTimeout
}

const (
	// helloTimeout is the deadline for a ClientHello. It applies only once MaxHandshakes is reached.
	helloTimeout        = time.Second
	evictionLogInterval = 10 * time.Second
)

// handshakeConn is a connection with a TLS handshake in progress.
type handshakeConn struct {
	net.Conn
	acceptedAt time.Time
	gotHello   atomic.Bool // a complete ClientHello was received
	evicted    atomic.Bool // closed by evictIdle
	named      bool        // the handshake used the configuration for the named listener
}

// NetConn returns the connection that was accepted.
func (c *handshakeConn) NetConn() net.Conn { return c.Conn }

// withHelloTracking returns a copy of cfg that sets handshakeConn.gotHello on each ClientHello.
func withHelloTracking(cfg *tls.Config) *tls.Config {
	next := cfg.GetConfigForClient
	cfg = cfg.Clone()
	cfg.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if x, ok := hello.Conn.(*handshakeConn); ok {
			x.gotHello.Store(true)
		}
		if next == nil {
			return nil, nil // use cfg
		}
		return next(hello)
	}
	return cfg
}

// acceptWithRetry accepts a connection, retrying temporary errors such as running out of file
// descriptors.
func (d *dispatcher) acceptWithRetry() (net.Conn, error) {
	backoff := retry.Backoff{Initial: 5 * time.Millisecond, Max: time.Second}
	for {
		conn, err := d.ln.Accept()
		var temp interface{ Temporary() bool }
		if err == nil || !errors.As(err, &temp) || !temp.Temporary() {
			return conn, err
		}
		d.Log.Debug("cannot accept a connection; retrying", "error", err)
		if !backoff.Sleep(d.ctx) {
			return nil, net.ErrClosed
		}
	}
}

func (d *dispatcher) handshake(raw *handshakeConn) {
	ctx, cancel := context.WithTimeout(d.ctx, d.HandshakeTimeout)
	defer cancel()
	conn := tls.Server(raw, d.cfg)
	if err := conn.HandshakeContext(ctx); err != nil {
		d.handshakeFailed(raw, err)
		return
	}
	to := d.others
	if raw.named {
		to = d.named
	} else if d.Match(conn.ConnectionState(), d.now()) {
		to = d.matched
	}
	to.deliver(conn)
}

func (d *dispatcher) now() time.Time {
	if d.cfg.Time == nil {
		return time.Now()
	}
	return d.cfg.Time()
}

// handshakeFailed closes the connection and logs the cause, because the client receives only a TLS
// alert. Client disconnects are logged at debug level.
func (d *dispatcher) handshakeFailed(raw *handshakeConn, err error) {
	level, suppressed := slog.LevelDebug, 0
	if d.ctx.Err() == nil && !errors.Is(err, io.EOF) && !errors.Is(err, syscall.ECONNRESET) && !raw.evicted.Load() {
		var warn bool
		if suppressed, warn = d.limiter.allow(hostWithoutPort(raw.RemoteAddr())+" "+err.Error(), time.Now()); warn {
			level = slog.LevelWarn
		}
	}
	msg := "TLS handshake failed"
	if op := (*net.OpError)(nil); errors.As(err, &op) && op.Op == "remote error" {
		msg = "client aborted the TLS handshake; expected while it joins the cluster, otherwise check that it trusts the cluster CA"
	}
	d.Log.Log(d.ctx, level, msg, "remote", raw.RemoteAddr().String(), "error", err, "suppressed", suppressed)
	if raw.gotHello.Load() && d.ctx.Err() == nil {
		// A TLS 1.3 client writes before it reads the alert. Closing at once would fail that write with
		// "broken pipe", which hides the cause. Errors only end the wait.
		_ = raw.SetReadDeadline(time.Now().Add(alertLinger))
		_, _ = io.CopyN(io.Discard, raw, 64<<10)
	}
	_ = raw.Close()
}

// alertLinger is how long a client has to read the alert that ended its handshake.
const alertLinger = 250 * time.Millisecond

// subListenerClosed records that one of the listeners returned by Split was closed. Once all are, it
// closes the underlying listener and waits for all goroutines.
func (d *dispatcher) subListenerClosed() error {
	d.mu.Lock()
	d.open--
	last := d.open == 0
	d.mu.Unlock()
	if !last {
		return nil
	}
	d.cancel()
	err := d.ln.Close()
	d.running.Wait()
	if errors.Is(err, net.ErrClosed) {
		return nil
	}
	return err
}

// subListener is one of the listeners that Splitter.Split returns.
type subListener struct {
	parent *dispatcher
	conns  chan *tls.Conn
	once   sync.Once
	done   chan struct{}
}

func newSubListener(s *dispatcher) *subListener {
	return &subListener{parent: s, conns: make(chan *tls.Conn), done: make(chan struct{})}
}

func (l *subListener) deliver(conn *tls.Conn) {
	select {
	case l.conns <- conn:
	case <-l.done:
		_ = conn.Close()
	}
}

func (l *subListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.done:
		return nil, net.ErrClosed
	case <-l.parent.acceptDone:
		return nil, l.parent.err
	}
}

func (l *subListener) Close() (err error) {
	l.once.Do(func() {
		close(l.done)
		err = l.parent.subListenerClosed()
	})
	return err
}

func (l *subListener) Addr() net.Addr { return l.parent.ln.Addr() }

const (
	// failureLogInterval is the minimum time between warnings for the same host and error.
	failureLogInterval = time.Minute
	// maxFailureKeys limits how many pairs of host and error are tracked. The rest share one entry.
	maxFailureKeys = 1000
)

// logLimiter rate-limits warnings about failed handshakes. The zero value is ready to use.
type logLimiter struct {
	mu       sync.Mutex
	warnings map[string]warningState // keyed by remote host and error
}

// warningState counts the handshake warnings suppressed for one host and error since loggedAt.
type warningState struct {
	loggedAt   time.Time
	suppressed int
}

func hostWithoutPort(addr net.Addr) string {
	host, _, err := net.SplitHostPort(addr.String())
	if err != nil {
		return addr.String()
	}
	return host
}

// allow records a failed handshake and reports whether to log it. key combines the remote host and
// the error. suppressed counts the failures with that key that were not logged since the last
// warning.
func (l *logLimiter) allow(key string, now time.Time) (suppressed int, shouldLog bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.warnings == nil {
		l.warnings = map[string]warningState{}
	}
	if _, known := l.warnings[key]; !known && len(l.warnings) >= maxFailureKeys {
		maps.DeleteFunc(l.warnings, func(_ string, s warningState) bool { return now.Sub(s.loggedAt) >= failureLogInterval })
		if len(l.warnings) >= maxFailureKeys {
			key = ""
		}
	}
	x, known := l.warnings[key]
	if known && now.Sub(x.loggedAt) < failureLogInterval {
		l.warnings[key] = warningState{x.loggedAt, x.suppressed + 1}
		return 0, false
	}
	l.warnings[key] = warningState{loggedAt: now}
	return x.suppressed, true
}
