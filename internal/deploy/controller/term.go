package controller

import (
	"context"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// leaderTerm holds the components that the controller creates each time this replica becomes the
// leader. It implements table.Index to pass store changes on to them.
type leaderTerm struct {
	leadership  *leader.Term
	cache       *storeCache
	writer      *writer
	cluster     *cluster
	feed        *routeFeed
	recovery    *recovery
	members     *membership
	hostMonitor *hostMonitor
	kills       *killRecorder
	reconciler  *reconciler
	autoscaler  *autoscaler
	alertFree   *restingServices
	metrics     *metrics
	timers      timers
	stops       pendingStops
	running     sync.WaitGroup
	pending     storeChanges // changes that the components have not been notified of
}

// storeChanges records whether the store was fully reloaded, and which kinds of record changed.
type storeChanges struct{ reloaded, routes, gateways, hosts bool }

func (c *Controller) newTerm(leadership *leader.Term) *leaderTerm {
	cfg := &c.cfg
	t := &leaderTerm{leadership: leadership, cache: newStoreCache(cfg.DigestKey), metrics: c.metrics, timers: newTimers()}
	newAlertSet := func() *alertSet { return &alertSet{log: cfg.Logger, done: leadership.Done()} }
	newExecutor := func(name string, work service.Work) *executor { return c.newExecutor(t, name, work) }
	t.writer = &writer{leadership: leadership, cache: t.cache, ids: c.ids}
	t.cluster = &cluster{
		leadership: t.leadership, cache: t.cache, timers: &t.timers, commands: make(commandWindow, maxCommandsInFlight), gateways: cfg.Gateways,
		callers: cfg.Callers, verdicts: cfg.Verdicts, rollbackWindow: cfg.RollbackWindow, placing: semaphore.NewWeighted(1),
		demand: demandMeter{cache: t.cache, requests: cfg.Requests, backlog: cfg.Backlog}, federation: cfg.Federation,
		rollouts: &rolloutObserver{Analyzer: cfg.Analyzer, watchPeriod: cfg.RollbackWindow, stages: map[rolloutTimer]rolloutStage{}},
	}
	t.cluster.minReady = cfg.MinReady
	t.cluster.demand.busyInstances, t.cluster.demand.busyWorkers = cfg.BusyInstances, cfg.BusyWorkers
	t.cluster.hosts = newHostTracker(cfg.Hosts, t.cluster)
	t.alertFree = newRestingServices(t.cluster.hosts.index)
	t.feed = &routeFeed{
		leadership: t.leadership, cache: t.cache, writer: t.writer, cluster: t.cluster, gateways: cfg.Gateways,
		setGateways: cfg.SetGateways, running: &t.running, metrics: c.metrics, log: cfg.Logger,
		drifts: map[string]routeDrift{},
	}
	t.recovery = &recovery{
		leadership: t.leadership, cache: t.cache, writer: t.writer, cluster: t.cluster, feed: t.feed,
		gateways: cfg.Gateways, verdicts: cfg.Verdicts, minReady: cfg.MinReady, alerts: newAlertSet(),
		restoreAlert: c.restoreAlert, metrics: c.metrics, log: cfg.Logger,
	}
	t.members = &membership{
		leadership: t.leadership, cache: t.cache, writer: t.writer, timers: &t.timers, cluster: t.cluster,
		recovery: t.recovery, hosts: cfg.Hosts, gateways: cfg.Gateways, alerts: newAlertSet(),
		metrics: c.metrics, log: cfg.Logger, unreachableFor: map[string]time.Duration{},
	}
	t.hostMonitor = &hostMonitor{
		leadership: t.leadership, cache: t.cache, cluster: t.cluster, hosts: cfg.Hosts, alerts: newAlertSet(),
		log: cfg.Logger,
	}
	t.kills = &killRecorder{queue: make(chan fleet.Instance, maxQueuedKills), cache: t.cache, writer: t.writer, log: cfg.Logger}
	t.reconciler = &reconciler{
		cache: t.cache, timers: &t.timers, cluster: t.cluster, feed: t.feed, resting: newRestingServices(t.cluster.hosts.index),
		newExecutor: newExecutor, running: &t.running, metrics: c.metrics, log: cfg.Logger,
		rollouts: &rolloutWriter{
			cache: t.cache, cluster: t.cluster, writer: t.writer, running: &t.running, metrics: c.metrics, log: cfg.Logger,
		},
		workers: map[string]bool{}, problems: map[string]string{}, backoffs: map[string]serviceBackoff{},
	}
	t.autoscaler = &autoscaler{
		cache: t.cache, cluster: t.cluster, running: &t.running, log: cfg.Logger,
		newResizer: func(name string) *resizer { return newExecutor(name, service.Work{}).resizer },
		revisions:  map[string]*revisionScaling{}, tasks: map[scalingTask]bool{},
	}
	return t
}

// run runs the reconciler, the autoscaler and the host and gateway monitors until ctx is done.
func (t *leaderTerm) run(ctx context.Context) {
	t.metrics.setLeader(true)
	t.running.Go(func() { t.members.runPeriodicChecks(ctx) })
	t.running.Go(func() { t.hostMonitor.watchHosts(ctx) })
	t.running.Go(func() { t.hostMonitor.watchUnauthorized(ctx) })
	t.running.Go(func() { t.cluster.watchFailures(ctx) })
	t.running.Go(func() { t.kills.run(ctx) })
	t.running.Go(func() { t.reconciler.run(ctx) })
	t.running.Go(func() { t.autoscaler.run(ctx) })
	<-ctx.Done()
	t.metrics.setLeader(false)
	t.running.Wait()
}

// Load replaces the cached records with a full copy of the store, read at the given sequence.
func (t *leaderTerm) Load(documents []store.Document, sequence uint64) {
	t.cache.load(documents, sequence)
	if t.cluster.termStart.IsZero() { // hosts and gateways cannot connect before the first load
		t.cluster.termStart = time.Now()
		t.cluster.recallFailures(t.cluster.termStart)
	}
	t.pending = storeChanges{reloaded: true, routes: true, gateways: true}
}

// Apply updates the in-memory copy of the store with one commit.
func (t *leaderTerm) Apply(commit store.Commit) {
	t.pending.routes, t.pending.gateways, t.pending.hosts = t.cache.apply(commit)
}

// Updated is called after the cached store changes. It notifies gateways, hosts and the reconciler.
func (t *leaderTerm) Updated() {
	if t.pending.reloaded {
		t.feed.markUnverified()
	}
	if t.pending.hosts {
		t.cache.markAllDirty()
	}
	if t.pending.routes {
		t.feed.sendTable()
	}
	if t.pending.gateways {
		t.feed.notifyHosts()
	}
	t.pending = storeChanges{}
	t.cache.wakeReconciler()
}
