package controller

import (
	"cmp"
	"context"
	"crypto/rand"
	"io"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/view"
)

// Config configures a Controller. Fields are required unless they are optional or have a default.
type Config struct {
	Store    store.Store
	Hosts    Hosts
	Gateways Gateways
	// Callers tracks clients that bypass gateways.
	Callers Callers
	// Verdicts supplies the health of new instances.
	Verdicts Verdicts
	// Requests supplies the demand by which services scale.
	Requests Requests
	// Analyzer compares revisions during rollouts.
	Analyzer Analyzer
	// RunSmokeTest runs a command in an instance, and QueryGate evaluates a Prometheus query. They are called only for
	// workloads that have a smoke test or a gate. Their errors are shown to anyone who may view the workload.
	RunSmokeTest func(ctx context.Context, instance fleet.Instance, command []string) (workload.SmokeTestResult, error)
	QueryGate    func(ctx context.Context, query string) ([]float64, error)
	// LastLines, if set, returns the end of the output that a query selects, without secrets.
	LastLines func(context.Context, workload.LogQuery) []string
	// IsVolumeReturning, if set, reports whether a volume's data is waiting to be imported from a backup.
	IsVolumeReturning func(volume string) bool
	// Backlog returns the number of unfinished tasks in a queue, by which worker pools scale. It must not
	// block. ok is false if the number is unknown.
	Backlog func(queue string) (unfinished int, ok bool)
	// RequestRate returns the requests a second that a revision has lately answered, and InstanceCPU the thousandths of a
	// core that an instance uses, if that is known. Only services that scale by them need them. Neither may block.
	RequestRate func(service, revision string) float64
	InstanceCPU func(host, id string) (milliCPU int64, ok bool)
	// BusyInstances returns the IDs of a service's instances that have requests in flight, and BusyWorkers
	// those that hold a lease from a queue. A scale-down stops them last. Neither may block.
	BusyInstances func(service string) []string
	BusyWorkers   func(queue string) []string
	// HasSink reports whether a sink copies a service's endpoints into another system. It must not block.
	HasSink func(service string) bool
	// Federation supplies the evacuated zones, which placement avoids.
	Federation *federation.Holder
	// MinReady is how long an instance must stay up before it counts as ready. The default is 3s.
	MinReady time.Duration
	// RollbackWindow is how long a replaced revision keeps running, to allow a fast rollback, and how
	// long its successor is watched. The default is 10m; a negative value disables both.
	RollbackWindow time.Duration
	// SetGateways receives the gateways that hosts must dial. It is called when that list or
	// the leader changes, and must not block.
	SetGateways func(view.Epoch, []service.Gateway)
	Logger      *slog.Logger
	Metrics     *prometheus.Registry
	// RecompileRoute returns the set that a route's spec, which is among the documents, compiles to, or nil. It is
	// called for a set whose record is corrupt, and is optional.
	RecompileRoute func(set string, documents []store.Document) *rules.Set
	// Tracer is optional.
	Tracer *Tracer
	// Rand supplies the randomness for IDs. It defaults to crypto/rand.
	Rand io.Reader
}

// Intervals, timeouts and limits.
const (
	resyncInterval        = 2 * time.Second  // between passes over all services
	memberCheckInterval   = time.Second      // between checks of hosts and gateways
	ackPersistInterval    = 10 * time.Second // between saves of gateways' route table versions
	commandTimeout        = 15 * time.Second // for a host to accept an assign or stop command
	prepareTimeout        = 2 * time.Minute  // for a host to fetch and check a program
	pullTimeout           = 30 * time.Minute // replaces prepareTimeout for an image or a source directory
	publishTimeout        = 30 * time.Second // for new routes to be applied
	absenceTimeout        = time.Hour        // until an unreachable gateway is removed
	hostLeaseTTL          = 30 * time.Second // until an unreachable host counts as lost
	gatewayContactTTL     = 10 * time.Second // validity of a gateway's report of a connected host
	hostRetryTimeout      = 10 * time.Second // for all retries of one host command
	reportTimeout         = 5 * time.Second  // for a host to report its instances
	routeVerifyTimeout    = 5 * time.Second  // for a new leader to check the stored routes
	defaultMinReady       = 3 * time.Second
	defaultRollbackWindow = 10 * time.Minute
	pollInterval          = 100 * time.Millisecond
	initialBackoff        = time.Second
	maxBackoff            = 30 * time.Second
	maxBatchSize          = 100 // writes per commit
	hostRetryDelay        = 100 * time.Millisecond
	maxHostRetryDelay     = time.Second
)

// Controller reconciles deployments while its replica is the leader.
type Controller struct {
	cfg     Config
	elector *leader.Elector
	metrics *metrics
	ids     *idGenerator
	term    leader.Local[leaderTerm]
	// restoreAlert reports that the store was restored from a backup. It outlives the leadership term,
	// because a restore can be detected only once.
	restoreAlert *alertSet
}

// New returns a controller that elector must run.
func New(elector *leader.Elector, cfg Config) *Controller {
	cfg.MinReady = cmp.Or(cfg.MinReady, defaultMinReady)
	cfg.RollbackWindow = cmp.Or(cfg.RollbackWindow, defaultRollbackWindow)
	cfg.Rand = cmp.Or(cfg.Rand, rand.Reader)
	c := &Controller{
		cfg: cfg, elector: elector, metrics: newMetrics(cfg.Metrics),
		ids:          &idGenerator{rand: cfg.Rand, monotonicRand: ulid.Monotonic(cfg.Rand, 0)},
		restoreAlert: &alertSet{log: cfg.Logger},
	}
	cfg.Metrics.MustRegister(c.newScalingCollector())
	return c
}

// Index implements [leader.Indexer].
func (c *Controller) Index(leadership *leader.Term) table.Index {
	c.term.Set(leadership, c.newTerm(leadership))
	return c.term.Latest()
}

// Lead implements [leader.Component].
func (c *Controller) Lead(leadership *leader.Term) { leadership.Go(c.term.Latest().run) }

// NeedsOperator describes a problem with the service that requires manual action, or returns "".
func (c *Controller) NeedsOperator(name string) string {
	if t := c.term.Load(); t != nil {
		return t.reconciler.needsOperator(name)
	}
	return ""
}

// RetryAt returns when this leader will retry the saga, or zero if no retry is scheduled.
func (c *Controller) RetryAt(sagaID string) time.Time {
	if t := c.term.Load(); t != nil {
		return t.timers.retryTime(sagaID)
	}
	return time.Time{}
}

// ClusterState returns what the planner would see now, or nil unless this replica is the leader. Planning
// with it starts no timers.
func (c *Controller) ClusterState() *service.ClusterState {
	t := c.term.Load()
	if t == nil {
		return nil
	}
	o := t.cluster.newObserver()
	o.state.Observer = passiveObserver{o}
	return &o.state
}

// Snapshot returns the leader's copy of a service's records, or nil unless this replica is the leader. It may lack the latest
// writes, and must not be modified.
func (c *Controller) Snapshot(name string) *service.Snapshot {
	if t := c.term.Load(); t != nil {
		return t.cache.snapshot(name)
	}
	return nil
}

// Place calls place with the current state of the cluster, so that another controller can choose hosts
// and store its choice. No service can reserve memory until place returns.
func (c *Controller) Place(ctx context.Context, place func(*service.ClusterState) error) error {
	t, err := c.term.Await(ctx, c.elector)
	if err != nil {
		return err
	}
	if err := t.cluster.placing.Acquire(ctx, 1); err != nil {
		return err
	}
	defer t.cluster.placing.Release(1)
	return place(t.cluster.clusterState())
}

// PendingStops lists the service's instances that will stop once clients no longer use them, earliest
// deadline first. It returns nil if this replica is not the leader.
func (c *Controller) PendingStops(name string) (out []service.PendingStop) {
	t := c.term.Load()
	if t == nil {
		return nil
	}
	for key, stop := range t.stops.Range {
		if key.(stopKey).service == name {
			out = append(out, stop.(service.PendingStop))
		}
	}
	slices.SortFunc(out, func(a, b service.PendingStop) int {
		return cmp.Or(a.Until.Compare(b.Until), cmp.Compare(a.Instances[0], b.Instances[0]))
	})
	return out
}

// RoutingStatuses returns the routing status of all stored services and extraServices, sorted by
// name. The subscribers callback lists the clients that watch a service's view. The result is nil if
// this replica is not the leader.
func (c *Controller) RoutingStatuses(extraServices []string, subscribers func(service string) routing.Subscriptions) []routing.Status {
	t := c.term.Load()
	if t == nil {
		return nil
	}
	all := map[string]*service.Snapshot{}
	for _, name := range extraServices {
		all[name] = &service.Snapshot{Service: name}
	}
	for _, s := range t.cache.serviceSnapshots() {
		if !s.IsPool() {
			all[s.Service] = s
		}
	}
	w := t.cluster.clusterState()
	out := make([]routing.Status, 0, len(all))
	for _, name := range slices.Sorted(maps.Keys(all)) {
		out = append(out, all[name].Routing().RoutingStatus(w, subscribers(name)))
	}
	return out
}

// PoolWorker returns the queue of the worker with the verified assignment p, and whether the worker
// may lease new tasks. One that may not can still extend, complete and fail the tasks that it holds.
// The error is Forbidden if the worker has no queue. It reads only the leader's cache.
func (c *Controller) PoolWorker(p fleet.Placement) (queue string, mayLease bool, err error) {
	t := c.term.Load()
	if t == nil {
		return "", false, errcode.New(errcode.Unavailable, "retry in a few seconds", "this replica is not the leader")
	}
	queue, mayLease, err = t.cache.snapshot(p.Service).PoolWorker(p)
	switch {
	case err != nil:
		return "", false, errcode.Wrap(errcode.Forbidden, "", err)
	case queue == "":
		return "", false, errcode.New(errcode.Forbidden, "run: fairlead deploy --pool "+p.Service+" --queue QUEUE", "%s has no queue", p.Revision)
	}
	return queue, mayLease && !t.cache.isHostExcluded(p.Host), nil
}

// MayStillRun reports whether p's host has a slot of p's workload, or has had one so recently that its process may
// still be stopping.
func (c *Controller) MayStillRun(p fleet.Placement) (bool, error) {
	t := c.term.Load()
	if t == nil {
		return false, errcode.New(errcode.Unavailable, "retry in a few seconds", "this replica is not the leader")
	}
	if t.cache.usage.mayRun(p.Host, p.Service) {
		return true, nil
	}
	s := t.cache.snapshot(p.Service)
	r := s.Revision(p.Revision).Value
	stoppedByPredecessor := r.UID == p.RevisionUID && time.Since(t.cluster.termStart) < longestStop(r.Template)
	lost, host := t.cache.lastRestore(), t.cache.hostRecord(p.Host).Value
	switch {
	case stoppedByPredecessor || s.Routes.Value.Withheld:
		return true, nil
	case !lost.Created(p.RevisionUID):
		return false, nil
	case host.Surveyed != lost.To:
		return false, errcode.New(errcode.Unavailable, "retry in a few seconds", "host %s has not reported since the store was restored", p.Host)
	}
	return slices.Contains(strings.Fields(host.LostWorkloads), p.Service), nil
}

// PoolSpansHosts reports whether the revision of worker p has workers on hosts other than p's.
func (c *Controller) PoolSpansHosts(p fleet.Placement) bool {
	t := c.term.Load()
	return t != nil && slices.ContainsFunc(t.cache.snapshot(p.Service).Revision(p.Revision).Value.Slots, func(s service.Slot) bool { return s.Host != p.Host })
}

// RecordPoolTask notes that worker p has completed or failed a task, to find hosts and revisions on which tasks fail.
func (c *Controller) RecordPoolTask(p fleet.Placement, failed bool) {
	if t := c.term.Load(); t != nil {
		// Without a digest, these results are kept apart from those of starting the workers.
		t.cluster.failures.RecordTask(service.Revision{Service: p.Service}, p.Host, failed, time.Now())
		t.pools.record(p.Service, p.Revision, failed)
	}
}
