package controller

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// leaderTerm holds the components that the controller creates each time this replica becomes the
// leader. It implements table.Index to pass store changes on to them.
type leaderTerm struct {
	*shared
	members     *membership
	hostMonitor *hostMonitor
	kills       *killRecorder
	reconciler  *reconciler
	autoscaler  *autoscaler
	alertFree   *restingServices
	pending     storeChanges // changes that the components have not been notified of
}

// storeChanges records whether the store was fully reloaded, and which kinds of record changed.
type storeChanges struct{ reloaded, routes, gateways, hosts bool }

// shared holds the dependencies that the components of a term have in common.
type shared struct {
	*writer
	cfg                      *Config
	cluster                  *cluster
	feed                     *routeFeed
	recovery                 *recovery
	timers                   *timers
	pools                    *poolAnalyzer
	stops                    sync.Map // service.PendingStop by stopKey, for status output
	budgets                  sync.Map // the budgetState that was last assigned, by service
	running                  sync.WaitGroup
	hosts                    Hosts
	gateways                 Gateways
	callers                  Callers
	verdicts                 Verdicts
	minReady, rollbackWindow time.Duration
	metrics                  *metrics
	log                      *slog.Logger
}

// warn logs err with the given attributes, unless it is nil or the term is ending.
func (sh *shared) warn(ctx context.Context, err error, message string, attrs ...any) {
	if err != nil && ctx.Err() == nil {
		sh.log.Warn(message, append(attrs, "error", err)...)
	}
}

func (c *Controller) newTerm(leadership *leader.Term) *leaderTerm {
	cfg, cache := &c.cfg, newStoreCache(c.cfg.Store.Incarnation())
	cache.rules.recompile = cfg.RecompileRoute
	sh := &shared{
		cfg: cfg, writer: &writer{leadership, cache, c.ids}, timers: new(newTimers()),
		hosts: cfg.Hosts, gateways: cfg.Gateways, callers: cfg.Callers, verdicts: cfg.Verdicts,
		minReady: cfg.MinReady, rollbackWindow: cfg.RollbackWindow, metrics: c.metrics, log: cfg.Logger,
	}
	sh.pools = &poolAnalyzer{Analyzer: cfg.Analyzer, cache: cache, tasks: map[poolRevision]poolTasks{}}
	sh.cluster = &cluster{
		shared: sh, commands: make(commandWindow, maxCommandsInFlight), placing: semaphore.NewWeighted(1),
		idle: idleClocks{clocks: map[string]idleClock{}}, waits: waitPacer{waits: map[string]int{}},
		rollouts: &rolloutObserver{
			Analyzer: sh.pools, watchPeriod: cfg.RollbackWindow, stages: map[rolloutTimer]rolloutStage{},
			cache: cache, gateReader: &gateReader{query: cfg.QueryGate, gates: map[gateKey]*gateReadings{}},
		},
	}
	sh.cluster.tracker = newHostTracker(cfg.Hosts, sh.cluster)
	newAlertSet := func() *alertSet { return &alertSet{log: cfg.Logger, done: leadership.Done()} }
	t := &leaderTerm{shared: sh, alertFree: newRestingServices(sh.cluster.tracker.index)}
	t.feed = &routeFeed{shared: sh, drifts: map[string]routeDrift{}}
	t.recovery = &recovery{shared: sh, alerts: newAlertSet(), restoreAlert: c.restoreAlert, lostUntil: map[hostWorkload]time.Time{}}
	t.members = &membership{shared: sh, alerts: newAlertSet(), unreachableFor: map[string]time.Duration{}}
	t.hostMonitor = &hostMonitor{shared: sh, alerts: newAlertSet()}
	t.kills = &killRecorder{shared: sh, queue: make(chan fleet.Instance, maxQueuedKills)}
	t.reconciler = &reconciler{
		shared: sh, resting: newRestingServices(sh.cluster.tracker.index),
		rollouts: &rolloutWriter{shared: sh}, workers: map[string]bool{}, problems: map[string]string{},
		backoffs: map[string]serviceBackoff{},
	}
	t.autoscaler = &autoscaler{shared: sh, revisions: map[string]*revisionScaling{}, tasks: map[scalingTask]bool{}}
	return t
}

// run runs the reconciler, the autoscaler and the host and gateway monitors until ctx is done.
func (t *leaderTerm) run(ctx context.Context) {
	t.metrics.setLeader(true)
	t.running.Go(func() { t.members.runPeriodicChecks(ctx) })
	t.running.Go(func() { t.members.watchMembers(ctx) })
	t.running.Go(func() { t.hostMonitor.watchHosts(ctx) })
	t.running.Go(func() { t.hostMonitor.watchUnauthorized(ctx) })
	t.running.Go(func() { t.cluster.watchFailures(ctx) })
	t.running.Go(func() { t.cluster.watchSpread(ctx) })
	t.running.Go(func() { t.kills.run(ctx) })
	t.running.Go(func() { t.cluster.rollouts.gateReader.run(ctx) })
	t.running.Go(func() { t.reconciler.run(ctx) })
	t.running.Go(func() { t.autoscaler.run(ctx) })
	t.running.Go(func() { t.storeJobHolds(ctx) })
	<-ctx.Done()
	t.metrics.setLeader(false)
	t.running.Wait()
}

// Load rebuilds the cache from the tables.
func (t *leaderTerm) Load(tables *table.Snapshot) {
	t.cache.load(tables)
	if t.cluster.termStart.IsZero() { // hosts and gateways cannot connect before the first load
		t.cluster.termStart = time.Now()
		t.cluster.recallFailures(t.cluster.termStart)
	}
	t.pending = storeChanges{reloaded: true, routes: true, gateways: true}
}

// Apply updates the cache with one commit.
func (t *leaderTerm) Apply(tables *table.Snapshot, commit store.Commit) {
	t.pending = t.cache.apply(tables, commit)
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
