package controller

import (
	"context"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/platform/leader"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// term holds the components that the controller creates each time this replica becomes the leader. It
// implements watchcache.Index to receive store changes and pass them on to those components.
type term struct {
	leadership  *leader.Term
	mirror      *mirror
	writer      *writer
	cluster     *cluster
	feed        *routeFeed
	recovery    *recovery
	members     *membership
	hostMonitor *hostMonitor
	reconciler  *reconciler
	metrics     *metrics
	clocks      clocks
	stops       pendingStops
	running     sync.WaitGroup
	pending     storeChanges // since the last call to Updated
}

// storeChanges records whether the store was fully reloaded, and which kinds of record changed.
type storeChanges struct{ reloaded, routes, gateways, hosts bool }

func (c *Controller) newTerm(leadership *leader.Term) *term {
	cfg := &c.cfg
	t := &term{leadership: leadership, mirror: newMirror(cfg.DigestKey), metrics: c.metrics, clocks: newClocks()}
	newAlertSet := func() *alertSet { return &alertSet{log: cfg.Logger, done: leadership.Done()} }
	newExecutor := func(name string, work service.Work) *executor { return c.newExecutor(t, name, work) }
	t.writer = &writer{leadership: leadership, mirror: t.mirror, ids: c.ids}
	t.cluster = &cluster{
		leadership: t.leadership, mirror: t.mirror, clocks: &t.clocks, hosts: cfg.Hosts, gateways: cfg.Gateways,
		callers: cfg.Callers, verdicts: cfg.Verdicts, rollbackWindow: cfg.RollbackWindow, termStart: time.Now(),
	}
	t.feed = &routeFeed{
		leadership: t.leadership, mirror: t.mirror, writer: t.writer, cluster: t.cluster, gateways: cfg.Gateways,
		setGateways: cfg.SetGateways, running: &t.running, metrics: c.metrics, log: cfg.Logger,
		drifts: map[string]drift{},
	}
	t.recovery = &recovery{
		leadership: t.leadership, mirror: t.mirror, writer: t.writer, cluster: t.cluster, feed: t.feed,
		gateways: cfg.Gateways, verdicts: cfg.Verdicts, minReady: cfg.MinReady, alerts: newAlertSet(),
		restoreAlert: c.restoreAlert, metrics: c.metrics, log: cfg.Logger,
	}
	t.members = &membership{
		leadership: t.leadership, mirror: t.mirror, writer: t.writer, clocks: &t.clocks, cluster: t.cluster,
		recovery: t.recovery, hosts: cfg.Hosts, gateways: cfg.Gateways, alerts: newAlertSet(),
		metrics: c.metrics, log: cfg.Logger, absent: map[string]time.Duration{},
	}
	t.hostMonitor = &hostMonitor{
		leadership: t.leadership, mirror: t.mirror, cluster: t.cluster, hosts: cfg.Hosts, alerts: newAlertSet(),
		log: cfg.Logger,
	}
	t.reconciler = &reconciler{
		mirror: t.mirror, clocks: &t.clocks, cluster: t.cluster, feed: t.feed, hosts: cfg.Hosts,
		newExecutor: newExecutor, running: &t.running, metrics: c.metrics, log: cfg.Logger,
		workers: map[string]bool{}, problems: map[string]string{}, backoffs: map[string]serviceBackoff{},
	}
	return t
}

// run runs the reconciler and the host and gateway monitors until ctx is done.
func (t *term) run(ctx context.Context) {
	t.metrics.setLeader(true)
	t.running.Go(func() { t.members.watchMembers(ctx) })
	t.running.Go(func() { t.hostMonitor.watchHosts(ctx) })
	t.running.Go(func() { t.hostMonitor.watchRejected(ctx) })
	t.running.Go(func() { t.reconciler.reconcile(ctx) })
	<-ctx.Done()
	t.metrics.setLeader(false)
	t.running.Wait()
}

// Load replaces the in-memory copy of the store with documents, its records as of commit sequence.
func (t *term) Load(documents []store.Document, sequence uint64) {
	t.mirror.load(documents, sequence)
	t.pending = storeChanges{reloaded: true, routes: true, gateways: true}
}

// Apply updates the in-memory copy of the store with one commit.
func (t *term) Apply(commit store.Commit) {
	t.pending.routes, t.pending.gateways, t.pending.hosts = t.mirror.apply(commit)
}

// Updated notifies gateways, hosts and the reconciler of the changes from Load or Apply.
func (t *term) Updated() {
	if t.pending.reloaded {
		t.feed.markUnverified()
	}
	if t.pending.hosts {
		t.mirror.markAllDirty()
	}
	if t.pending.routes {
		t.feed.offer()
	}
	if t.pending.gateways {
		t.feed.notifyHosts()
	}
	t.pending = storeChanges{}
	t.mirror.wakeReconciler()
}
