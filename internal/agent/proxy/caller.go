package proxy

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/splice"
	"github.com/fairlead-platform/fairlead/internal/gateway"
	"github.com/fairlead-platform/fairlead/internal/gateway/upstream"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/requests"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/view"
)

// CallerConfig describes a workload. Identity and Report are required.
type CallerConfig struct {
	Identity downstream.Identity
	Revision string
	// Application, if set, makes the name of a service in it take precedence: NAME stands for APPLICATION-NAME.
	Application string
	// Aliases maps host names to services. They take precedence over all other names.
	Aliases map[string]string
	// BlockOutbound conceals the services outside Application, and forwards no lookups.
	BlockOutbound bool
	// Preview conceals them too, since they have the live data. It leaves other lookups alone.
	Preview bool
	// KubernetesDomain is NAMESPACE.svc.DOMAIN for a pod that searches that domain, and otherwise empty.
	KubernetesDomain string
	// KubernetesSource is the Source of that pod's cluster.
	KubernetesSource string
	// MTLS presents the workload's certificate. If it is nil, calls to instances with mutual TLS fail.
	MTLS upstream.Handshaker
	// Report sends the workload's outcomes, at most once a second. It must not block.
	Report func(*pb.ReportOutcomesRequest)
	// Revoked, if set, reports whether the workload's identity is revoked. It can then call no service.
	Revoked func() bool
	// Listen, if set, is called before a name is answered. It reports whether connections to the name's ports
	// reach the proxy. If not, the lookup fails, because they could reach another program.
	Listen func(name string) bool
	// Views, if set, takes the place of the Proxy's.
	Views *Views
}

// Views is a source of views.
type Views struct {
	Hub *downstream.Hub
	// Self is the identity with which the hub subscribes.
	Self      downstream.Identity
	OnRefused func(service, instance string)
	// Current, if set, is closed once calls may use the cached views.
	Current <-chan struct{}
}

func (v *Views) get(service string) *view.Service { return v.Hub.View(v.Self, service) }

// Caller serves one workload's lookups and connections. It shares no queue, connection or limit with
// another, so that a workload's flood affects only itself. It is safe for concurrent use.
type Caller struct {
	p      *Proxy
	cfg    CallerConfig
	views  *Views
	client *downstream.Client
	open   atomic.Int64  // connections
	added  chan struct{} // capacity 1; signaled when callees or missing gets an entry

	notInKubernetes sync.Map // the names for which prefersKubernetes has found no Service

	mu      sync.Mutex
	callees map[string]*callee // by service
	missing map[string]uint32  // the lookups of names that no service has, since the last report
	closed  bool
}

// callee is a service that a workload has called.
type callee struct {
	state atomic.Int32 // a downstream.State
	// Counts of the calls that reached no dispatcher, since the last report.
	denied, unroutable atomic.Uint64
	rules              atomic.Pointer[rules.Table] // those of the view; nil if it has none

	// These are guarded by Caller.mu.
	view        *view.Service                  // the latest, which is kept after a denial
	rejection   string                         // why the rules of view are not in use
	dispatchers map[string]*gateway.Dispatcher // by port name; see SelectPort
}

// NewCaller returns a Caller, whose Run method must be called.
func (p *Proxy) NewCaller(cfg CallerConfig) *Caller {
	views := cmp.Or(cfg.Views, &Views{Hub: p.cfg.Hub, Self: p.cfg.Self, OnRefused: p.cfg.OnRefused})
	client := views.Hub.Connect(cfg.Identity, rand.Text(), Library)
	return &Caller{p: p, cfg: cfg, views: views, client: client, added: make(chan struct{}, 1), callees: map[string]*callee{}, missing: map[string]uint32{}}
}

// Run applies views and reports outcomes until ctx is done. It then aborts the workload's calls.
func (c *Caller) Run(ctx context.Context) {
	defer c.close()
	var tick <-chan time.Time // an idle workload costs no timer
	for sequence := uint64(1); ctx.Err() == nil; {
		select {
		case <-c.added:
			tick = cmp.Or(tick, time.Tick(time.Second))
			continue
		case <-c.client.Changed():
			c.mu.Lock()
			for _, service := range c.client.TakeChanged() {
				c.refreshLocked(service)
			}
			c.mu.Unlock()
			continue
		case <-tick:
		case <-ctx.Done():
		}
		if m := c.tick(); len(m.GetRows())+len(m.GetLoads())+len(m.GetUnsent())+len(m.GetRequests())+len(m.GetConvictions())+len(m.GetRehearsals()) > 0 {
			m.Sequence, sequence = sequence, sequence+1
			c.cfg.Report(m)
		}
	}
}

func (c *Caller) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	for _, e := range c.callees {
		e.closeDispatchers()
	}
	c.client.Close(false)
}

// isolationThreshold is how long views may be out of date before the proxy ejects instances by itself.
const isolationThreshold = 5 * time.Second

func (c *Caller) tick() *pb.ReportOutcomesRequest {
	c.mu.Lock()
	defer c.mu.Unlock()
	_, age, _ := c.views.Hub.Status(view.DirectoryName)
	m := &pb.ReportOutcomesRequest{Zone: c.p.cfg.Zone, Revision: c.cfg.Revision}
	for name, lookups := range c.missing {
		m.Unsent = append(m.Unsent, &pb.UnsentCalls{Service: name, Unroutable: lookups})
	}
	clear(c.missing)
	for service, e := range c.callees {
		var ok, failed, abandoned uint64
		denied, unroutable := e.denied.Swap(0), e.unroutable.Swap(0)
		for _, d := range e.dispatchers {
			r := d.Tick(age > isolationThreshold)
			m.Rows, m.Loads = append(m.Rows, r.Rows...), append(m.Loads, r.Loads...)
			m.Requests = append(m.Requests, r.Requests...)
			m.Convictions = append(m.Convictions, r.Convictions...)
			m.Rehearsals = append(m.Rehearsals, r.Rehearsals...)
			ok, failed, unroutable = ok+r.Calls-min(r.Calls, r.Failed+r.Unroutable), failed+r.Failed, unroutable+r.Unroutable
			abandoned += r.Abandoned
		}
		if c.revoked() {
			e.closeDispatchers()
		}
		c.p.cfg.Totals.all.Add(ok + failed + unroutable)
		c.p.cfg.Totals.failed.Add(failed)
		if c.p.cfg.Totals.unroutable.Add(unroutable); denied+unroutable+abandoned > 0 {
			m.Unsent = append(m.Unsent, &pb.UnsentCalls{Service: service, Denied: uint32(denied), Unroutable: uint32(unroutable), Abandoned: uint32(abandoned)})
		}
		for result, n := range map[string]uint64{"ok": ok, "failed": failed, "unroutable": unroutable, "denied": denied} {
			if n > 0 {
				c.p.metrics.calls.WithLabelValues(c.cfg.Identity.String(), service, result).Add(float64(n))
			}
		}
	}
	m.Requests = requests.Condense(m.Requests)
	return m
}

func (c *Caller) revoked() bool { return c.cfg.Revoked != nil && c.cfg.Revoked() }

// conceals reports whether the workload must not learn that a service exists.
func (c *Caller) conceals(e view.DirectoryEntry) bool {
	blocked := (c.cfg.BlockOutbound || c.cfg.Preview) && e.Application != c.cfg.Application
	return blocked || authz.IsConcealed(e.Callers) && !c.cfg.Identity.MayCall(e) || c.revoked()
}

// callee returns the entry of a service, and subscribes to it if necessary.
func (c *Caller) callee(service string) (*callee, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.calleeLocked(service)
}

func (c *Caller) calleeLocked(service string) (*callee, error) {
	if c.callees[service] == nil {
		if err := c.client.Subscribe(service); err != nil {
			return nil, err
		}
		c.callees[service] = &callee{dispatchers: map[string]*gateway.Dispatcher{}}
		c.refreshLocked(service)
		notify.Signal(c.added)
	}
	return c.callees[service], nil
}

func (c *Caller) refreshLocked(service string) {
	e := c.callees[service]
	v, state := c.client.Lookup(service)
	if e == nil || state == downstream.Loading {
		return
	}
	if v == nil {
		e.closeDispatchers()
	} else if v != e.view {
		changed := v.Rules != cmp.Or(e.view, &view.Service{}).Rules
		if e.view = v; changed {
			c.applyRulesLocked(e)
		}
		for port, d := range e.dispatchers {
			d.SetView(cmp.Or(viewOfPort(v, port), &view.Service{Name: service, Version: v.Version, Empty: true}))
		}
	}
	if v != nil {
		c.client.Ack(service, v.Version, e.rejection)
	}
	e.state.Store(int32(state))
}

// applyRulesLocked follows a change in the rules of e's view. It subscribes to their back ends at once, so that a
// rule can be used for the first time while the control plane is down.
func (c *Caller) applyRulesLocked(e *callee) {
	sets, err := rules.Decode(e.view.Rules)
	if e.rejection = ""; err != nil {
		e.rejection = err.Error()
		return
	}
	table := rules.NewTable(sets)
	for _, entry := range table.Entries() {
		for b := range entry.Rule.Destinations() {
			_, _ = c.calleeLocked(b.Service) // a request reports the error
		}
	}
	e.rules.Store(table)
}

func (e *callee) closeDispatchers() {
	for port, d := range e.dispatchers {
		delete(e.dispatchers, port)
		d.Close()
	}
}

// admit counts a connection toward the workload's limit until done is called. If it is over that limit, admit
// resets the connection and returns nil.
func (c *Caller) admit(conn *net.TCPConn) (done func()) {
	name := c.cfg.Identity.String()
	if c.open.Add(1) > int64(c.p.cfg.MaxConnections) {
		c.open.Add(-1)
		c.p.metrics.limited.WithLabelValues(name).Inc()
		splice.Reset(conn)
		return nil
	}
	gauge := c.p.metrics.connections.WithLabelValues(name)
	gauge.Inc()
	c.p.connections.Add(1)
	return func() {
		c.open.Add(-1)
		gauge.Dec()
		c.p.connections.Done()
	}
}

// Connect serves a connection that the workload made to a service's address, in the background.
func (c *Caller) Connect(conn *net.TCPConn, to netip.AddrPort) {
	if done := c.admit(conn); done != nil {
		go func() {
			if err := c.serve(conn, to, done); err != nil {
				c.p.cfg.Log.Debug("refused a connection", "caller", c.cfg.Identity.String(), "address", to, "error", err)
				splice.Reset(conn)
				done()
			}
		}()
	}
}

// maxLoadWait limits how long a connection or lookup waits for a view, as when the agent has just started.
const maxLoadWait = 4 * time.Second

// borrowWait is enough for the agent to read a view from another process's cache.
const borrowWait = 250 * time.Millisecond

// loadWait returns how long to wait for a service's first view. During an outage, it can come only from this machine.
func (c *Caller) loadWait() time.Duration {
	_, age, connected := c.views.Hub.Status(view.DirectoryName)
	settled := c.cfg.Views == nil && time.Since(c.p.started) > maxLoadWait // the hub has had time to connect
	if settled && !connected {
		return max(maxLoadWait-age, borrowWait)
	}
	return maxLoadWait
}

// serve passes a connection on, unless it returns an error.
func (c *Caller) serve(conn *net.TCPConn, to netip.AddrPort, done func()) error {
	if c.views.Current != nil {
		<-c.views.Current
	}
	tag, service, _ := naming.CutTag(c.p.addresses.name(to.Addr()))
	e, err := c.callee(service)
	if err != nil {
		return err
	}
	known := c.p.awaitDirectory()
	if listed, exists := c.p.describe(service); known && !exists || c.conceals(listed) { // as if no name had the address
		c.refusal(e, service)
		return fmt.Errorf("service %s does not exist for this caller", service)
	}
	c.awaitView(e, service)
	// The agent's view has the protocol even if the workload is denied.
	v := cmp.Or(c.views.get(service), &view.Service{})
	port, protocol, ok := SelectPort(v, int(to.Port()))
	switch {
	case !ok || v.Name == "" && to.Port() != 80:
		c.refusal(e, service)
		return fmt.Errorf("service %s has no port %d, or no view", service, to.Port())
	case protocol == view.TCP || guessesHTTP(v, port) && !beginsHTTP1(conn):
		d := c.dispatcher(e, port)
		if d == nil {
			_, _, text := c.refusal(e, service)
			return errors.New(text)
		}
		if port == tunnelPort {
			d.ServeTunnel(conn, tag, int(to.Port()), done)
		} else {
			d.ServeTCP(conn, tag, done)
		}
	default:
		to := destination{e, rules.Backend{Service: service, Tag: tag, Port: port}}
		c.p.http.Serve(conn, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { c.serveHTTP(w, r, to) }), done)
	}
	return nil
}

// destination is the service, tag and port that a request goes to.
type destination struct {
	*callee
	rules.Backend
}

// serveHTTP applies a service's rules to a request, and dispatches it. The workload must be allowed to call
// both that service and the back end.
func (c *Caller) serveHTTP(w http.ResponseWriter, r *http.Request, to destination) {
	var decision *rules.Decision
	var mirrors []gateway.Mirror
	d := c.dispatcher(to.callee, to.Port)
	if table := to.rules.Load(); table != nil && d != nil && to.Tag == "" && to.Port == "" {
		if decision = gateway.ApplyRules(w, r, table); decision == nil {
			return
		}
		gateway.FollowSession(r, decision, c.dispatcherOf)
		mirrors = c.drawMirrors(decision)
		e, err := c.callee(decision.Backend.Service)
		if err != nil {
			gateway.WriteError(w, r, http.StatusServiceUnavailable, "no-view", err.Error())
			return
		}
		to = destination{e, *decision.Backend}
		c.awaitView(e, to.Service)
		d = c.dispatcher(e, to.Port)
	}
	if d == nil {
		status, code, text := c.refusal(to.callee, to.Service)
		gateway.WriteError(w, r, status, code, text)
		return
	}
	d.ServeHTTP(w, r, to.Tag, decision, mirrors...)
}

// drawMirrors returns the mirrors that get a copy of a request. The workload must be allowed to call them.
func (c *Caller) drawMirrors(d *rules.Decision) (mirrors []gateway.Mirror) {
	for _, b := range d.DrawMirrors(mathrand.Float64) {
		if to := c.dispatcherOf(b); to != nil {
			mirrors = append(mirrors, gateway.Mirror{To: to, Tag: b.Tag})
		}
	}
	return mirrors
}

// dispatcherOf returns the dispatcher for a rule's back end, or nil if the workload cannot call it now.
func (c *Caller) dispatcherOf(b *rules.Backend) *gateway.Dispatcher {
	e, err := c.callee(b.Service)
	if err != nil {
		return nil
	}
	return c.dispatcher(e, b.Port)
}

// awaitView waits for the first view of a service. The hub gives up sooner than a slow control plane may need.
func (c *Caller) awaitView(e *callee, service string) {
	for deadline := time.Now().Add(c.loadWait()); time.Now().Before(deadline); time.Sleep(5 * time.Millisecond) {
		if state := downstream.State(e.state.Load()); state == downstream.Ready || state == downstream.Denied {
			return
		}
		if listed, exists := c.p.describe(service); !exists || !c.cfg.Identity.MayCall(listed) {
			return
		}
	}
}

// dispatcher returns the dispatcher for one of a service's ports, or nil if the workload cannot call it.
func (c *Caller) dispatcher(e *callee, port string) *gateway.Dispatcher {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e.dispatchers[port] == nil && !c.closed && !c.revoked() && downstream.State(e.state.Load()) == downstream.Ready {
		if v := viewOfPort(e.view, port); v != nil {
			latency := sync.OnceValue(func() prometheus.Observer { // a service without requests has no histogram
				return c.p.metrics.latency.WithLabelValues(c.cfg.Identity.String(), v.Name)
			})
			e.dispatchers[port] = gateway.NewDispatcher(gateway.DispatcherConfig{
				Zone: c.p.cfg.Zone, MTLS: c.cfg.MTLS, OnRefused: c.views.OnRefused, Retries: c.p.metrics.retries.WithLabelValues(),
				Copies:  c.p.metrics.copies,
				Latency: prometheus.ObserverFunc(func(seconds float64) { latency().Observe(seconds) }),
				Log:     c.p.cfg.Log.With("caller", c.cfg.Identity.String()),
			}, v)
		}
	}
	return e.dispatchers[port]
}

// refusal counts a call that has no dispatcher, and returns the response to it.
func (c *Caller) refusal(e *callee, service string) (status int, code, text string) {
	if listed, exists := c.p.describe(service); exists && (!c.cfg.Identity.MayCall(listed) || c.revoked()) {
		e.denied.Add(1)
		return http.StatusForbidden, "denied", fmt.Sprintf("service %s does not allow %s; run `fairlead explain %[1]s`", service, c.cfg.Identity)
	}
	e.unroutable.Add(1)
	return http.StatusServiceUnavailable, "no-view", "this machine has no endpoints of service " + service + " yet; check its connection to the control plane"
}
