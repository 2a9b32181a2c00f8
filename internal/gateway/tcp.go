package gateway

import (
	"context"
	"errors"
	"net"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/splice"
	"github.com/fairlead-platform/fairlead/internal/stream/balance"
	"github.com/fairlead-platform/fairlead/view"
)

// proxyTCP connects a client to an instance. Until then it is an exchange without a request: it waits in a
// queue, is retried, and its attempts are outcomes. Afterwards it is like an upgraded connection. proxyTCP
// reads nothing from the client, because the server may speak first. It returns once the connection is
// established or reset, and calls done when it has ended.
func (g *Gateway) proxyTCP(client net.Conn, to target, done func()) {
	x := &exchange{g: g, svc: to.svc, ctx: g.aborted, start: time.Now()}
	x.deadline = x.start.Add(x.svc.firstByteTimeout())
	x.entry.UserData, x.entry.Tag = &x.entry, to.tag
	x.entry.Arrived, x.entry.Deadline = x.start.Sub(g.start), x.deadline.Sub(g.start)
	var b *backend
	var server net.Conn
	var release func()
	for retry := false; server == nil && x.failures.allowRetry() && x.acquireInstance(retry); retry = true {
		if retry {
			g.metrics.retries.Inc()
		}
		b = x.entry.inst.UserData.(*backend)
		server, release = x.connect(b)
	}
	g.metrics.totals.all.Add(1)
	if server == nil {
		g.metrics.totals.unroutable.Add(1)
		x.stopCounting(time.Since(g.start))
		splice.Reset(client)
		done()
		return
	}
	counted, t := x.counted, &tcpTunnel{client, server}
	key := tunnelKey{x.svc.name, b.pool.Address()}
	g.tunnels.add(key, t)
	splice.Start(client, server, func() {
		g.tunnels.remove(key, t)
		release()
		b.endUpgrade()
		counted.concurrency.add(-1, time.Since(g.start))
		done()
	})
	if g.aborted.Err() != nil { // it may have been added too late for that
		t.reset()
	}
}

// connect makes one attempt to connect to the instance that the queue assigned, and frees its credit. If it
// succeeds, the connection counts as an upgrade, and the caller must call release after closing it.
func (x *exchange) connect(b *backend) (server net.Conn, release func()) {
	a := &attempt{exchange: x, backend: b, start: time.Now()}
	x.g.router.active.begin(b)
	defer x.g.router.active.end(b)
	defer a.releaseCredit()
	if x.entry.Avoid = b.inst; b.beginUpgrade(x.g.cfg.MaxUpgrades) {
		server, release, err := b.pool.DialTCP(x.ctx)
		if err == nil {
			b.unreachableUntil.Store(0)
			b.outcomes.ok.Add(1)
			if b.queue.detector.RecordSuccess(&b.inst.History, 0) {
				b.queue.evaluatePenaltiesIfDue()
			}
			return server, release
		}
		b.endUpgrade()
		if a.refused = errors.Is(err, syscall.ECONNREFUSED); !errors.Is(err, context.Canceled) {
			a.observeDelivery()
			a.recordHandshakeFailure(err)
			a.recordFailure(err)
		}
	}
	x.failures.unsent++
	x.failures.queues = append(x.failures.queues, b.queue)
	return nil, nil
}

// tcpTunnel is a client's connection, joined to an instance's.
type tcpTunnel struct{ client, server net.Conn }

func (t *tcpTunnel) reset() {
	splice.Reset(t.client)
	splice.Reset(t.server)
}

// tunnelKey has an address instead of an instance, because a restarted instance keeps its address, and can
// accept connections before any view lists it.
type tunnelKey struct{ service, address string }

// tunnels holds the open TCP connections. The zero value is empty. It is safe for concurrent use.
type tunnels struct {
	mu     sync.Mutex
	groups map[tunnelKey]*tunnelGroup
}

type tunnelGroup struct {
	open  map[*tcpTunnel]struct{}
	since time.Time // when the address was last in rotation
}

func (ts *tunnels) add(key tunnelKey, t *tcpTunnel) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	if ts.groups == nil {
		ts.groups = map[tunnelKey]*tunnelGroup{}
	}
	if ts.groups[key] == nil {
		ts.groups[key] = &tunnelGroup{open: map[*tcpTunnel]struct{}{}, since: time.Now()}
	}
	ts.groups[key].open[t] = struct{}{}
}

func (ts *tunnels) remove(key tunnelKey, t *tcpTunnel) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	if delete(ts.groups[key].open, t); len(ts.groups[key].open) == 0 {
		delete(ts.groups, key)
	}
}

// drain resets the connections to addresses that have been out of rotation for their service's drain time.
// views returns a service's view, or nil.
func (ts *tunnels) drain(views func(service string) *view.Service, now time.Time) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	inUse := map[string]map[string]bool{} // by service
	for key, group := range ts.groups {
		v := views(key.service)
		if v == nil {
			v = &view.Service{}
		}
		if inUse[key.service] == nil {
			inUse[key.service] = addressesInUse(v)
		}
		if inUse[key.service][key.address] {
			group.since = now
		} else if v.Deleted || now.Sub(group.since) >= v.Drain() {
			for t := range group.open {
				t.reset()
			}
		}
	}
}

// addressesInUse returns the addresses that may get new connections, and those of unhealthy endpoints if
// there is no other.
func addressesInUse(v *view.Service) map[string]bool {
	addresses, anyHealthy := map[string]bool{}, v.InRotation() > 0
	for _, e := range v.Endpoints {
		if e.InRotation() || !anyHealthy && !e.IsForbidden() {
			addresses[e.Address] = true
			if host, port, ok := balance.HostPort(e.Address); ok {
				addresses[net.JoinHostPort(host, strconv.Itoa(int(port)))] = true
			}
		}
	}
	return addresses
}

func (ts *tunnels) resetAll() {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	for _, group := range ts.groups {
		for t := range group.open {
			t.reset()
		}
	}
}
