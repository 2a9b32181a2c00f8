package gateway

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"math"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/gateway/rescue"
	"github.com/fairlead-platform/fairlead/internal/gateway/upstream"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	ports "github.com/fairlead-platform/fairlead/internal/schema/tunnel"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/stream/balance"
	"github.com/fairlead-platform/fairlead/internal/stream/outlier"
	"github.com/fairlead-platform/fairlead/view"
)

// DispatcherConfig configures a [Dispatcher]. Every field is required, except for Zone, MTLS, Latency and Copies.
type DispatcherConfig struct {
	// Zone and MTLS are as in [Config].
	Zone string
	MTLS upstream.Handshaker
	// OnRefused is called when an instance refuses a connection. It must not block.
	OnRefused func(service, instance string)
	Retries   prometheus.Counter
	Copies    *prometheus.CounterVec // for mirrors, by service and result
	Latency   prometheus.Observer    // of requests, in seconds
	Log       *slog.Logger
}

// Dispatcher does for one caller of one service what a gateway does for its clients. It needs only the
// service's view: it has no route table, credits or listeners. It is safe for concurrent use.
type Dispatcher struct {
	g       *Gateway
	service atomic.Pointer[service]

	// These are guarded by the router's lock.
	pauseBegan time.Time     // when the view first had a stopped endpoint, or only exited ones; zero otherwise
	handover   bool          // the view has a stopped endpoint
	paused     *view.Service // the view, while its endpoints are not used
	isolated   bool          // as passed to the latest Tick

	// Only Tick uses these.
	flushed   time.Duration
	busy      map[string]bool // the revisions that had requests at the previous tick
	totals    [3]uint64
	rehearsed *rescue.Trial            // the last one whose rehearsal was reported as finished
	refusing  map[string]time.Duration // when each instance was last reported to refuse every connection
}

// unexportedMetrics stands in for the metrics that only a gateway has.
var unexportedMetrics = sync.OnceValue(func() *metrics { return newMetrics(nil) })

// NewDispatcher returns a Dispatcher that routes by v.
func NewDispatcher(cfg DispatcherConfig, v *view.Service) *Dispatcher {
	g := &Gateway{
		cfg: Config{BodyTimeout: noTimeout, MaxUpgrades: math.MaxInt, AbandonedAfter: DefaultAbandonedAfter, OnRehearsed: func() {}},
		log: cfg.Log, start: time.Now(), router: newRequestRouter(nil, cfg.Zone), forCaller: true, buffers: callerBuffers,
		metrics: &metrics{
			retries: cfg.Retries, copies: cmp.Or(cfg.Copies, unexportedMetrics().copies),
			unanswered: unexportedMetrics().unanswered, handshakeFailures: unexportedMetrics().handshakeFailures,
		},
	}
	g.metrics.callLatency = cfg.Latency
	g.router.handshaker, g.router.start, g.router.onRefused = cfg.MTLS, g.start, cfg.OnRefused
	g.router.rehearse = g.rehearse
	g.aborted, g.abort = context.WithCancel(context.Background())
	g.serving = g.aborted
	d := &Dispatcher{g: g, busy: map[string]bool{}, refusing: map[string]time.Duration{}}
	d.SetView(v)
	return d
}

const (
	// noTimeout and noLimit apply to a service that declares no timeout or concurrency.
	noTimeout, noLimit = 24 * time.Hour, 1 << 16
	// restartWait is how long a call waits for a host to restart a service's only instance.
	restartWait = 10 * time.Second
	// Calls wait for the successor of an instance that is about to exit, which could fail them. They eventually try its address,
	// because the successor may have taken that over unreported: after minHandoverPause if no views arrive, and otherwise after
	// maxHandoverPause, which exceeds the default drain time and grace period.
	minHandoverPause, maxHandoverPause = 4 * time.Second, 45 * time.Second
	// maxRestartPause takes the place of maxHandoverPause after a crash, whose successor may listen before it is ready. It
	// leaves every call time to try the address.
	maxRestartPause = restartWait - 2*time.Second
)

// SetView replaces the view. Once it returns, no call is dispatched by an older one.
func (d *Dispatcher) SetView(v *view.Service) {
	rt := d.g.router
	rt.mu.Lock()
	defer rt.mu.Unlock()
	d.setViewLocked(v)
}

func (d *Dispatcher) setViewLocked(v *view.Service) {
	rt, restarts := d.g.router, v.Deployed && !v.Empty
	handover := slices.ContainsFunc(v.Endpoints, func(e view.Endpoint) bool { return e.Stopped })
	if handover && !d.handover { // even after a crash
		d.pauseBegan = time.Time{}
		rt.handOverViewBackendsLocked()
	}
	if d.paused, d.handover = nil, handover; !handover && !haveAllExited(v) {
		d.pauseBegan = time.Time{}
	} else if d.pauseBegan = cmp.Or(d.pauseBegan, time.Now()); d.awaitsSuccessorLocked() {
		d.paused, v = v, new(*v)
		v.Endpoints, v.Empty = nil, true
	}
	t := &appliedTable{Table: &routing.Table{Version: v.Version}, versionText: v.Version.String()}
	rt.views[v.Name] = v
	r := routeOf(v)
	s := rt.applyRouteLocked(t, r)
	if handover {
		s.restartWait = s.firstByteTimeout()
	} else if restarts {
		s.restartWait = restartWait
	}
	rt.index.update([]*service{s}, nil, nil)
	rt.table.Store(t)
	d.service.Store(s)
}

func (d *Dispatcher) awaitsSuccessorLocked() bool {
	waited, limit := time.Since(d.pauseBegan), maxRestartPause
	if d.handover {
		limit = maxHandoverPause
	}
	return waited < minHandoverPause || !d.isolated && waited < limit
}

// haveAllExited reports whether v has only last known endpoints, whose instances have exited.
func haveAllExited(v *view.Service) bool {
	return len(v.Endpoints) > 0 && !slices.ContainsFunc(v.Endpoints, func(e view.Endpoint) bool { return e.RemovalReason != view.RemovedBySource })
}

// revisionGroupPrefix starts the name of a request group that has one revision's endpoints from the view.
const revisionGroupPrefix = "revision/"

// routeOf returns a route that divides calls as v does. Each revision has its own group, which therefore
// outlasts changes of the traffic split.
func routeOf(v *view.Service) routing.Route {
	shares, weights, inUse := map[string]float64{}, map[string]int{}, map[string]bool{}
	local := cmp.Or(v.Standby, v)
	for i, share := range balance.SplitWeights(v) {
		e := &v.Endpoints[i]
		shares[e.Revision], weights[e.Revision] = shares[e.Revision]+share, weights[e.Revision]+e.Weight
		inSplit := func(s view.Share) bool { return s.Percent > 0 && slices.Contains(s.Revisions, e.Revision) }
		if share > 0 || len(local.Shares) == 0 || slices.ContainsFunc(local.Shares, inSplit) {
			inUse[e.Revision] = true
		}
	}
	total := 0.0
	for _, share := range shares {
		total += share
	}
	r := routing.Route{
		Service: v.Name, Deleted: v.Deleted, ViewConcurrency: cmp.Or(v.Concurrency, noLimit),
		Limits: routing.Limits{FirstByte: cmp.Or(time.Duration(v.TimeoutMillis)*time.Millisecond, noTimeout), Idempotent: v.Idempotent},
	}
	if v.ScaledToZero || v.Standby != nil { // the gateways enforce it
		r.ViewConcurrency = noLimit
	}
	add := func(revision, tag string, percent int) {
		split := viewSplit(revisionGroupPrefix+revision, 0)
		split.Percent, split.Tag = percent, tag
		r.Splits = append(r.Splits, split)
	}
	for _, revision := range slices.Sorted(maps.Keys(inUse)) {
		if total == 0 { // all are unhealthy
			add(revision, "", 1)
		} else {
			add(revision, "", cmp.Or(int(math.Ceil(1e6*shares[revision]/total)), dispatch.Standby))
		}
	}
	if len(inUse) == 0 {
		add(noRevision, "", 1)
	}
	for _, tag := range v.Tags {
		revision := noRevision
		if len(tag.Revisions) > 0 {
			revision = slices.MaxFunc(tag.Revisions, func(a, b string) int { return cmp.Compare(weights[a], weights[b]) })
		}
		add(revision, tag.Name, 0)
	}
	for _, share := range v.Shares {
		for _, revision := range share.Revisions {
			if share.Replaced() && !inUse[revision] {
				split := viewSplit(revisionGroupPrefix+revision, 0)
				r.Splits = append(r.Splits, split.ReducedTo(replacedRole(share)))
			}
			isOwn := func(s routing.Split) bool { return s.Tag == "" && revisionOf(s) == revision }
			if i := slices.IndexFunc(r.Splits, isOwn); i >= 0 && share.Baseline != "" {
				r.Splits[i].Baseline = share.Baseline
			}
		}
	}
	markTemplateTrial(r.Splits, v)
	return r
}

func replacedRole(share view.Share) routing.Role {
	if share.SessionsOnly {
		return routing.Standby
	}
	return routing.Assets
}

// noRevision is a revision that no endpoint has.
const noRevision = "/"

// revisionView returns v with only one revision's endpoints, and with the fraction guard's state under the
// name of that revision's group.
func revisionView(v *view.Service, revision string) *view.Service {
	part := *v
	part.Endpoints, part.Zones = nil, nil
	for _, e := range v.Endpoints {
		if e.Revision == revision {
			part.Endpoints = append(part.Endpoints, e)
		}
	}
	for _, z := range v.Zones {
		z.Group, z.DegradedConfidence = revisionGroupPrefix+revision, balance.ZoneDegraded(v, z.Zone)
		part.Zones = append(part.Zones, z)
	}
	return &part
}

// ServeHTTP proxies a request to the revision with a tag or, if that is empty, by the traffic split. decision
// is the result of [ApplyRules], or nil.
func (d *Dispatcher) ServeHTTP(w http.ResponseWriter, r *http.Request, tag string, decision *rules.Decision, mirrors ...Mirror) {
	to := selection{target: target{d.service.Load(), tag}, decision: decision}
	for _, m := range mirrors {
		to.mirrors = append(to.mirrors, m.selected())
	}
	d.g.proxy(w, r, nil, to)
}

// ServeTCP joins a connection to an instance's, or resets it. It calls done when the connection has ended,
// which may be after it has returned.
func (d *Dispatcher) ServeTCP(conn *net.TCPConn, tag string, done func()) {
	d.g.proxyTCP(conn, target{d.service.Load(), tag}, done)
}

// ServeTunnel is like ServeTCP for one of a service's further ports. The view must be a [ports.View].
func (d *Dispatcher) ServeTunnel(conn *net.TCPConn, tag string, port int, done func()) {
	d.g.proxyTunnel(&tcpTunnel{client: conn, protocol: ports.Protocol(port)}, target{d.service.Load(), tag}, done)
}

// Report describes a Dispatcher's calls since the previous report. A call is a request or a TCP connection.
type Report struct {
	Rows     []*pb.InstanceOutcomes
	Loads    []*pb.RevisionLoad
	Requests []*pb.RequestReport
	// Convictions has the finding against an unverified revision, while the breaker is open.
	Convictions []*pb.Conviction
	Rehearsals  []*pb.Rehearsal
	// Unroutable counts the Calls that found no instance, and Failed the other server errors.
	Calls, Failed, Unroutable uint64
	// Abandoned counts the calls whose client gave up after a long wait, and that are in no row.
	Abandoned uint64
}

// Tick does the work that is due every second. isolated is as [ReportConfig.Disconnected]. Calls must not
// overlap.
func (d *Dispatcher) Tick(isolated bool) (r Report) {
	rt, now := d.g.router, time.Since(d.g.start)
	rt.mu.Lock()
	if d.isolated = isolated; d.paused != nil && !d.awaitsSuccessorLocked() {
		d.setViewLocked(d.paused)
	}
	rt.mu.Unlock()
	d.g.maintain()
	r.Rows, _ = rt.flushOutcomes(isolated, now)
	r.Rows = d.selectEvidence(r.Rows, now)
	// A last report of zero lets the control plane tell an idle caller from one that is cut off.
	means := map[string]float64{}
	for revision := range d.busy {
		means[revision] = 0
	}
	clear(d.busy)
	for _, gq := range rt.allQueues() {
		total, revision := gq.concurrency.flush(now), strings.TrimPrefix(gq.key.Group, revisionGroupPrefix)
		// Gateways report the calls that pass through them.
		if total > 0 && now > d.flushed && !gq.asleep() && !slices.Contains([]string{"", noRevision, view.FailoverRevision}, revision) {
			means[revision], d.busy[revision] = min(float64(total)/float64(now-d.flushed), outcome.MaxCount), true
		}
	}
	for revision, mean := range means {
		r.Loads = append(r.Loads, &pb.RevisionLoad{Service: d.service.Load().name, Revision: revision, MilliConcurrency: uint32(math.Ceil(1000 * mean))})
	}
	r.Requests = d.g.flushRequests()
	r.Rehearsals = d.rehearsals() // first, so that a finished one comes with its conviction
	for service, c := range d.g.Convictions() {
		r.Convictions = append(r.Convictions, wire.ConvictionProto(service, c))
	}
	r.Loads = d.withAvoided(r.Loads)
	for _, c := range d.g.unserved.flush() {
		r.Abandoned += uint64(c.GetAbandoned())
	}
	calls, failed, unroutable := d.g.RequestTotals()
	r.Calls, r.Failed, r.Unroutable = calls-d.totals[0], failed-d.totals[1], unroutable-d.totals[2]
	d.flushed, d.totals = now, [3]uint64{calls, failed, unroutable}
	return r
}

// rehearsals returns the state of the current trial's rehearsal, until it has once returned that as finished.
func (d *Dispatcher) rehearsals() []*pb.Rehearsal {
	s := d.service.Load()
	if s.trial == nil || s.trial.Trial == d.rehearsed {
		return nil
	}
	revision, _ := s.trial.Sides()
	finished := !s.trial.Rehearsing()
	if finished {
		d.rehearsed = s.trial.Trial
	}
	return []*pb.Rehearsal{{Service: s.name, Revision: revision, Finished: finished}}
}

// withAvoided returns the loads with one penalized instance of each revision named. The control plane ejects no instance on
// the word of a single caller, but it raises an alert.
func (d *Dispatcher) withAvoided(loads []*pb.RevisionLoad) []*pb.RevisionLoad {
	for _, gq := range d.g.router.allQueues() {
		if gq.detector.Penalties() == 0 {
			continue
		}
		gq.mu.Lock()
		for _, in := range gq.q.Instances() {
			if in.History == nil || in.History.AnyPenalty() == outlier.None || !gq.q.Selectable(in) {
				continue
			}
			i := slices.IndexFunc(loads, func(l *pb.RevisionLoad) bool { return l.GetRevision() == in.Revision })
			if i < 0 {
				i, loads = len(loads), append(loads, &pb.RevisionLoad{Service: d.service.Load().name, Revision: in.Revision})
			}
			loads[i].AvoidedInstance = max(loads[i].GetAvoidedInstance(), in.ID)
		}
		gq.mu.Unlock()
	}
	return loads
}

// refusalInterval is the time between reports that an instance still refuses connections.
const refusalInterval = 10 * time.Second

// selectEvidence removes the rows of activators, and repeated refusals. Calls that wait for an instance to restart
// keep trying its address, which would make one crash look like a revision's high error rate.
func (d *Dispatcher) selectEvidence(rows []*pb.InstanceOutcomes, now time.Duration) []*pb.InstanceOutcomes {
	maps.DeleteFunc(d.refusing, func(_ string, at time.Duration) bool { return now-at >= refusalInterval })
	return slices.DeleteFunc(rows, func(row *pb.InstanceOutcomes) bool {
		_, repeated := d.refusing[row.GetInstance()]
		if row.GetOk() > 0 || row.GetRefused() == 0 || row.GetRefused() < row.GetFailed() {
			repeated = false
			delete(d.refusing, row.GetInstance())
		} else if !repeated {
			d.refusing[row.GetInstance()] = now
		}
		return repeated || strings.HasPrefix(row.GetInstance(), view.ActivatorPrefix)
	})
}

// Close aborts all calls, and closes the connections to instances.
func (d *Dispatcher) Close() {
	d.g.abort()
	d.g.tunnels.resetAll()
	d.g.router.closeUpstreamConns()
}
