package crossregion

import (
	"bufio"
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/net/http2"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/gateway/upstream"
)

const (
	// Timeout limits connecting to a peer's gateway, and each check of it.
	Timeout       = 2 * time.Second
	checkInterval = 500 * time.Millisecond
	// rampTime is how long a region's traffic takes to return after all of its gateways were unreachable.
	rampTime = 10 * time.Second
	// restartTime is how long after the loss of a region's last gateway requests may wait for it.
	restartTime = 5 * time.Second
	// maxRestartTime is how long a region's gateways can be stopped, and still get all traffic back at once.
	maxRestartTime = time.Minute
)

// errStopped marks the failures that a graceful restart causes. They are no evidence of a bad link.
var errStopped = errors.New("the gateway is not accepting requests")

// peer is another region's gateways. It is safe for concurrent use.
type peer struct {
	regions *Regions
	name    string

	mu        sync.RWMutex
	gateways  []*Gateway
	reachable []*Gateway
	confirmed bool      // a check has succeeded, so a later failure is a loss
	lostAt    time.Time // when reachable last became empty after that
	stopped   bool      // that loss was due to a gateway that stopped or was no longer listed
	backAt    time.Time // when reachable last stopped being empty after a loss other than a restart
}

// setGateways starts to use new addresses, and retires the gateways that are no longer listed. A change
// in trust, which describes the peer's CA and revocations, replaces all of them and their connections.
func (p *peer) setGateways(addresses []string, trust string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.gateways = slices.DeleteFunc(p.gateways, func(g *Gateway) bool {
		retired := !slices.Contains(addresses, g.address) || g.trust != trust
		g.retired.Store(retired)
		return retired
	})
	for _, address := range addresses {
		if !slices.ContainsFunc(p.gateways, func(g *Gateway) bool { return g.address == address }) {
			g := newGateway(p, address, trust)
			p.gateways = append(p.gateways, g)
			p.regions.checkers.Go(func() { g.run(p.regions.ctx) })
		}
	}
	p.updateLocked()
}

func (p *peer) updateLocked() {
	had := len(p.reachable) > 0
	failed := slices.ContainsFunc(p.reachable, func(g *Gateway) bool {
		return g.up.Err() != nil && !errors.Is(context.Cause(g.up), errStopped)
	})
	p.reachable = slices.DeleteFunc(slices.Clone(p.gateways), func(g *Gateway) bool { return g.up.Err() != nil })
	switch has := len(p.reachable) > 0; {
	case had && !has && p.confirmed:
		p.lostAt, p.stopped = time.Now(), !failed
	case has && !had && !p.lostAt.IsZero() && (!p.stopped || time.Since(p.lostAt) > maxRestartTime):
		p.backAt = time.Now()
	}
}

// admitted returns the fraction of its share that the region gets while requests have an alternative.
func (p *peer) admitted() float64 {
	p.mu.RLock()
	defer p.mu.RUnlock()
	return min(1, float64(time.Since(p.backAt))/float64(rampTime))
}

func (p *peer) justLost() bool {
	p.mu.RLock()
	defer p.mu.RUnlock()
	return time.Since(p.lostAt) < restartTime
}

// pick returns a random reachable gateway that has not refused the request, or nil.
func (p *peer) pick(refusals map[*Gateway]Refusal) *Gateway {
	p.mu.RLock()
	defer p.mu.RUnlock()
	start := rand.IntN(max(1, len(p.reachable)))
	for i := range p.reachable {
		if g := p.reachable[(start+i)%len(p.reachable)]; refusals[g] == "" {
			return g
		}
	}
	return nil
}

// Gateway is one gateway of a peer region. It is safe for concurrent use.
type Gateway struct {
	peer    *peer
	address string
	trust   string
	pool    *upstream.Pool
	active  atomic.Int64 // requests in flight
	retired atomic.Bool

	leafMu sync.Mutex
	leaf   *x509.Certificate // the local certificate with which the usable connections were opened

	// up is canceled while the gateway is unreachable. Both fields are guarded by peer.mu.
	up   context.Context
	down context.CancelCauseFunc
}

// newGateway returns a gateway that counts as reachable, so that requests need not wait for a check.
func newGateway(p *peer, address, trust string) *Gateway {
	g := &Gateway{peer: p, address: address, trust: trust, pool: upstream.NewGatewayPool(address)}
	g.pool.SetMTLS(&upstream.MTLS{Service: p.name, Handshaker: handshaker{p.regions}})
	g.up, g.down = context.WithCancelCause(context.Background())
	return g
}

// adoptCertificate makes later requests use new connections if the local certificate has changed. A peer
// refuses the requests on a connection once its certificate has expired or its root is retired.
func (g *Gateway) adoptCertificate() {
	g.leafMu.Lock()
	defer g.leafMu.Unlock()
	r := g.peer.regions
	if c, err := r.cfg.Credential.Current(); err == nil && !c.Leaf.Equal(g.leaf) {
		g.leaf = c.Leaf
		g.pool.SetMTLS(&upstream.MTLS{Service: g.peer.name, Handshaker: handshaker{r}})
	}
}

// Region returns the name of the gateway's region.
func (g *Gateway) Region() string { return g.peer.name }

// run checks the gateway until it is retired, and closes its connections once they are unused. The
// checks also keep a connection open, so that a failover does not wait for a handshake.
func (g *Gateway) run(ctx context.Context) {
	defer func() { <-g.pool.Close() }()
	for !g.retired.Load() || g.active.Load() > 0 {
		if !g.retired.Load() {
			if err := g.check(ctx); ctx.Err() == nil {
				g.setStatus(err)
			}
		}
		g.pool.CloseExpired()
		if !retry.Sleep(ctx, checkInterval) {
			return
		}
	}
}

// check reports whether the gateway accepts requests.
func (g *Gateway) check(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	obsolete, err := g.checkConnection(ctx)
	if obsolete {
		_, err = g.checkConnection(ctx)
	}
	return err
}

// checkConnection sends a request that names no service. obsolete means that a new connection may succeed.
func (g *Gateway) checkConnection(ctx context.Context) (obsolete bool, _ error) {
	g.adoptCertificate()
	call := upstream.Call{HTTP2: true}
	defer call.Close()
	resp, err := call.Do(ctx, g.pool, &http.Request{
		Method: http.MethodGet, URL: &url.URL{Scheme: "http", Host: g.address, Path: "/"}, Header: http.Header{},
	})
	switch {
	case err != nil:
		return call.Delivery() == upstream.Declined, markIfStopped(call.Delivery(), err)
	case resp.StatusCode == http.StatusNoContent:
		return false, nil
	case RefusalOf(resp) == RefusedRestarting:
		return false, errStopped
	}
	return RefusalOf(resp) == RefusedUnknownPeer, fmt.Errorf("the check was refused: %q", RefusalOf(resp))
}

// markIfStopped adds errStopped to err if the other end refused or closed the connection before a request.
func markIfStopped(delivery upstream.Delivery, err error) error {
	closed := []error{syscall.ECONNREFUSED, syscall.ECONNRESET, syscall.EPIPE, io.EOF, upstream.ErrNoHTTP2}
	if delivery == upstream.Declined ||
		delivery == upstream.Unreachable && slices.ContainsFunc(closed, func(e error) bool { return errors.Is(err, e) }) {
		return fmt.Errorf("%w: %w", errStopped, err)
	}
	return err
}

// setStatus marks the gateway as reachable if err is nil, and otherwise as unreachable.
func (g *Gateway) setStatus(err error) {
	p := g.peer
	p.mu.Lock()
	defer p.mu.Unlock()
	p.confirmed = p.confirmed || err == nil
	switch log, wasUp := p.regions.cfg.Log, g.up.Err() == nil; {
	case wasUp && err != nil:
		g.down(err)
		log.Warn("cannot reach a gateway of a peer region", "region", p.name, "address", g.address, "error", err)
	case !wasUp && err == nil:
		g.up, g.down = context.WithCancelCause(context.Background())
		log.Info("a gateway of a peer region is reachable", "region", p.name, "address", g.address)
	default:
		return
	}
	p.updateLocked()
}

// Do sends req, whose header must come from [RequestHeader]. The caller must call done after it has
// closed call, even if Do fails.
func (g *Gateway) Do(ctx context.Context, call *upstream.Call, req *http.Request) (_ *http.Response, done func(), _ error) {
	g.active.Add(1)
	done = func() { g.active.Add(-1) }
	if !call.HTTP2 { // HTTP/1.1 has no pings, so the wait for the response ends when a check fails
		var cancel context.CancelFunc
		ctx, cancel = context.WithCancel(ctx)
		done = func() { cancel(); g.active.Add(-1) }
		g.peer.mu.RLock()
		up := g.up
		g.peer.mu.RUnlock()
		defer context.AfterFunc(up, func() {
			if errors.Is(context.Cause(up), context.DeadlineExceeded) || upstream.IsPingTimeout(context.Cause(up)) {
				cancel()
			}
		})()
	}
	call.ConnectTimeout = Timeout
	resp, err := call.Do(ctx, g.pool, req)
	return resp, done, err
}

// Connect asks for a connection to a TCP service with an HTTP/1.1 CONNECT request. It returns a *tls.Conn, a
// refusal or an error.
func (g *Gateway) Connect(ctx context.Context, service string, client Client) (net.Conn, Refusal, error) {
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	conn, _, err := g.pool.DialTCP(ctx, "", "")
	if err != nil {
		return nil, "", err
	}
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	req := &http.Request{Method: http.MethodConnect, URL: &url.URL{Host: g.address}, Header: RequestHeader(http.Header{}, service, client)}
	_ = req.Write(conn) // reading then fails too
	// The response has a TLS record to itself, so none of the service's data is buffered.
	resp, err := http.ReadResponse(bufio.NewReader(conn), req)
	switch {
	case err != nil:
		return nil, "", cmp.Or(ctx.Err(), err)
	case resp.StatusCode != http.StatusOK || !stop():
		return nil, cmp.Or(RefusalOf(resp), RefusedNoInstances), nil
	}
	return conn, "", nil
}

// Failed records the error of an attempt that the client did not cancel. Unless the error concerns only
// that request, the gateway is not used again until a check succeeds, and Failed returns true.
func (g *Gateway) Failed(service string, delivery upstream.Delivery, err error) (unreachable bool) {
	reason := "unreachable"
	switch {
	case delivery == upstream.Declined:
		reason = "declined"
	case errors.As(err, new(http2.StreamError)), errors.Is(err, upstream.ErrMalformed):
		reason = "reset"
	default:
		unreachable = true
		g.setStatus(markIfStopped(delivery, err))
	}
	g.peer.regions.metrics.failedAttempts.WithLabelValues(service, g.Region(), reason).Inc()
	return unreachable
}

// Refused records that the gateway did not execute a request.
func (g *Gateway) Refused(service string, reason Refusal) {
	if p := g.peer.regions.Policy(service); p != nil {
		p.traffic.record(g.Region(), true)
	}
	if reason == RefusedUnknownPeer {
		g.adoptCertificate()
	}
	g.peer.regions.metrics.failedAttempts.WithLabelValues(service, g.Region(), string(reason)).Inc()
}
