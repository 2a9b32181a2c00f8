package gateway

import (
	"context"
	"errors"
	"net"
	"net/http"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/splice"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/stream/balance"
	"github.com/fairlead-platform/fairlead/view"
)

// proxyTCP connects a client to an instance. Until then it is an exchange without a request: it waits in a
// queue, is retried, and its attempts are outcomes. Afterwards it is like an upgraded connection. proxyTCP
// reads nothing from the client, because the server may speak first. It returns once the connection is
// established or reset, and calls done when it has ended.
func (g *Gateway) proxyTCP(client net.Conn, to target, done func()) {
	g.proxyTunnel(&tcpTunnel{client: client}, to, done)
}

func (g *Gateway) proxyTunnel(t *tcpTunnel, to target, done func()) {
	x := &exchange{g: g, svc: to.svc}
	x.entry.Tag = to.tag
	count := g.joinCohort()
	x.proxyTCP(t, func() {
		count.Add(-1)
		done()
	})
}

func (x *exchange) proxyTCP(t *tcpTunnel, done func()) {
	g, client := x.g, t.client
	x.ctx, x.start, x.tunnel, x.entry.UserData = g.aborted, time.Now(), t, &x.entry
	x.dispatch(x.start)
	g.metrics.totals.all.Add(1)
	if t.server == nil {
		g.metrics.totals.unroutable.Add(1)
		g.unserved.addUnroutable(x.svc)
		x.stopCounting(time.Since(g.start))
		splice.Reset(client)
		done()
		return
	}
	if c := x.crossing; c != nil && c.policy != nil {
		c.policy.Record(c.region, http.StatusOK, false)
	}
	counted, key := x.counted, tunnelKey{x.svc.name, t.address}
	g.tunnels.add(key, t)
	splice.Start(client, t.server, func() {
		g.tunnels.remove(key, t)
		if t.release(); counted != nil {
			counted.concurrency.add(-1, time.Since(g.start))
		}
		done()
	})
	if g.aborted.Err() != nil { // it may have been added too late for that
		t.reset()
	}
}

// connect tries to connect the exchange's tunnel to the attempt's instance. If it succeeds, the connection
// counts as an upgrade.
func (a *attempt) connect() bool {
	x, b, t, serverName := a.exchange, a.backend, a.exchange.tunnel, ""
	if a.toActivator() {
		serverName = naming.TaggedHost(x.entry.Tag, x.svc.name)
	}
	if b.beginUpgrade(x.g.cfg.MaxUpgrades) {
		server, release, err := b.pool.DialTCP(x.ctx, serverName, t.protocol)
		if err == nil {
			t.server, t.address = server, b.pool.Address()
			untrack := b.openEnded.add(a.start, t.reset)
			t.release = func() {
				untrack()
				release()
				b.endUpgrade()
			}
			if a.toActivator() { // the gateway counts the connection, and decides when it ends
				x.stopCounting(time.Since(x.g.start))
				x.counted, t.wanted = nil, func() bool { return true }
			}
			b.unreachableUntil.Store(0)
			b.outcomes.ok.Add(1)
			if b.queue.detector.RecordSuccess(b.inst.History, 0) {
				b.queue.evaluatePenaltiesIfDue()
			}
			return true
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
	return false
}

// tcpTunnel is a client's connection, joined to an instance's or another gateway's.
type tcpTunnel struct {
	client, server net.Conn
	address        string
	protocol       string // what to ask for in a mutual TLS handshake; may be empty
	release        func()
	// wanted, if set, replaces the view in deciding whether the address is in rotation.
	wanted func() bool
}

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
	open   map[*tcpTunnel]struct{}
	wanted func() bool // as in each tunnel
	since  time.Time   // when the address was last in rotation
}

func (ts *tunnels) add(key tunnelKey, t *tcpTunnel) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	if ts.groups == nil {
		ts.groups = map[tunnelKey]*tunnelGroup{}
	}
	if ts.groups[key] == nil {
		ts.groups[key] = &tunnelGroup{open: map[*tcpTunnel]struct{}{}, wanted: t.wanted, since: time.Now()}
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
		used := inUse[key.service][key.address] || v.ScaledToZero // such a view omits an instance that has woken up
		if group.wanted != nil {
			used = group.wanted()
		}
		if used {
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
