package engine

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/inventory"
	"github.com/fairlead-platform/fairlead/internal/discovery/rebuild"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/scheduler"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// leaderState runs discovery for one leadership term: it feeds the shards, and makes them tick and publish.
type leaderState struct {
	*shared
	ctx         context.Context // ends with the term
	shards      [numShards]*shard
	intake      intake
	archiver    *history.Archiver
	replays     *replayLoader
	reservedIDs idReservation
	tasks       sync.WaitGroup
	archiveDue  chan struct{} // signals that buffered evidence is due to be archived

	// These are semaphores. syncing guards the fields after it.
	ticking, syncing             chan struct{}
	settingsRead, overridesRead  table.Position
	revocationsChanged, lastSync <-chan struct{}
	inputsRead                   *inputs
	routesRead                   uint64 // store sequence

	inputs         atomic.Pointer[inputs] // all shards have applied and published them
	routesSequence atomic.Uint64          // likewise, the store sequence of the routes
	retrySync      *time.Timer            // runs while a new leader withholds views
	hasDirectory   atomic.Bool            // one has been published in this term
	waitEnded      atomic.Bool            // the views that were withheld while it settled have been published
	sweeping       atomic.Bool            // expired overrides are being deleted
	firstTick      int64
	lastTick       atomic.Int64
	lastTickAt     atomic.Pointer[time.Time]
	pacer          slo.Pacer // only ticks use it
}

// startTerm builds a new leader's state from r, which may be nil or out of date. It retries store failures, and
// returns nil if ctx is done first.
func (e *Engine) startTerm(ctx context.Context, l Leader, r *replica) *leaderState {
	for {
		var err error
		var t *leaderState
		if r, err = e.syncReplica(ctx, r, l, true); err == nil {
			t, err = e.newLeaderState(ctx, l, r)
		}
		if err == nil {
			return t
		}
		e.log.Warn("cannot load discovery state; retrying", "error", err)
		if r = nil; !retry.Sleep(ctx, time.Second) {
			return nil
		}
	}
}

func (e *Engine) newLeaderState(ctx context.Context, l Leader, r *replica) (*leaderState, error) {
	inherited, instances := r.AddBacklog(l.InheritedBacklog(), l.Epoch())
	h := r.Promote()
	docs := map[string][]store.Document{}
	for _, kind := range []string{KindGuard.Name, scheduler.KindProber.Name, ownership.Kind.Name, KindTombstone.Name} {
		var err error
		if docs[kind], _, err = e.cfg.Store.List(ctx, store.Query{Kind: kind}); err != nil {
			return nil, fmt.Errorf("cannot read %s records: %w", kind, err)
		}
	}
	t := &leaderState{
		shared: &shared{engine: e, leader: l, log: e.log, flushWanted: make(chan struct{}, 1), syncWanted: make(chan struct{}, 1)},
		ctx:    ctx, archiveDue: make(chan struct{}, 1), ticking: make(chan struct{}, 1), syncing: make(chan struct{}, 1),
		firstTick: h.LastTick + 1, retrySync: time.NewTimer(0),
	}
	firstID, err := t.reservedIDs.resume(ctx, t, h.MaxID+1)
	if err != nil {
		return nil, fmt.Errorf("cannot reserve instance IDs: %w", err)
	}
	if err := t.errors.resume(ctx, e.cfg.Store); err != nil {
		return nil, fmt.Errorf("cannot read the usual error rates: %w", err)
	}
	t.lastTick.Store(h.LastTick)
	t.lastTickAt.Store(&time.Time{})
	t.pace.Store(&pace{window: t.pacer.Window()})
	t.records = history.NewWriter(e.cfg.Store, r.Index, l.Commit, e.log)
	t.records.Queue(inherited, instances...)
	t.archiver = t.newArchiver()
	t.replays = &replayLoader{t, make(chan struct{}, maxReplayLoads)}
	t.probes = scheduler.New(scheduler.Config{
		Discarded: &t.counters.Discarded, Log: e.log, Now: e.cfg.Now, Epoch: l.Epoch, Commit: l.Commit,
		ReadinessCheck: l.ReadinessCheck, OnAvailability: func() { notify.Signal(t.syncWanted) },
	}, docs[scheduler.KindProber.Name], h.LastTick)
	tables := l.Snapshot()
	t.settingsRead = tables.Position()
	t.inputs.Store(t.readInputs(&inputs{
		settings: loadSettings(tables, e.log), revoked: new([]string), gateways: &routing.GatewayListeners{}, epoch: l.Epoch(),
	}, false))
	t.index = registry.NewIndex(firstID, h.NumericIDs)
	t.intake.init(t)
	feed := inventory.FeedConfig{
		Sources: e.cfg.Sources(l), Index: t.index, Deployments: l, Discarded: &t.counters.Discarded, Persist: t.records.CreateInstance,
		Declarations: func() *source.Declarations { return t.inputs.Load().declared },
		Visit:        func(f func(*inventory.Inventory)) { t.queryAll(func(sh *shard) { f(sh.inventory) }) },
	}
	for i := range t.shards {
		t.shards[i] = t.newShard(i, r.Evaluators[i], r.alerts[i])
		if feed.Shards = append(feed.Shards, t.shards[i]); len(inherited) > 0 {
			t.shards[i].lastOutage = time.Now()
		}
	}
	t.feed = inventory.NewFeed(feed)
	t.restore(h, feed.Sources, docs)
	t.startedAt = time.Now()
	return t, nil
}

func (ls *leaderState) newShard(number int, eval *evaluate.Evaluator, alerts *historyAlerts) *shard {
	cfg := &ls.engine.cfg
	sh := &shard{
		shared: ls.shared, number: number, inputs: ls.inputs.Load(), eval: eval, historyAlerts: alerts,
		ingest:   evidence.New(eval.Now(), &ls.counters, ls.probes.IsSuspect),
		services: serviceMap{}, redeclared: map[string]bool{}, tombstones: tombstones{}, zoneOutcomes: zoneOutcomes{},
	}
	sh.urgent, sh.bulk, sh.stopped = make(chan func(), inboxSize), make(chan func(), inboxSize), make(chan struct{})
	sh.inventory = inventory.New(inventory.Config{Owner: instanceOwner{sh}, Eval: eval, Ingest: sh.ingest, Deployments: ls.leader, Index: ls.index, Log: ls.log})
	sh.publisher, sh.failover.sh, sh.ingest.FollowsRoute = newViewPublisher(sh), sh, eval.FollowsRoute
	sh.overrides = overrideSet{sh, map[string]map[string]policy.Override{}}
	sh.guards = fractionGuardTracker{
		eval: eval, records: ls.records, now: cfg.Now, log: ls.log, services: map[string]serviceGuards{},
		policy: func(service string) policy.Policy { return sh.inputs.policy(service) },
	}
	sh.alerts = alertSet{active: map[alertKey]condition.Alert{}, now: cfg.Now, log: ls.log, event: sh.recordEvent}
	sh.latency = ejectionLatencyTracker{ls.engine.ejectionLatency, map[uint32]failureSpan{}, map[string][]unpublishedEjection{}}
	eval.Version, eval.Epoch = ls.engine.versionIn(sh.inputs.epoch), sh.inputs.epoch
	eval.ProberName, eval.InstanceCounts, eval.OnCondition = ls.probes.ProberName, ls.leader.InstanceCounts, sh.publishCondition
	eval.MayHandOver = func(x registry.Instance) bool {
		return !sh.inventory.StopPlanned(&x) && !ls.leader.IsHostExcluded(x.Host)
	}
	eval.SetRevoked(*sh.inputs.revoked)
	eval.SetZoneLimits(sh.inputs.federation.ZoneLimits())
	sh.failover.setPolicies(sh.inputs.policies)
	return sh
}

// restore gives the shards, which are not running yet, the stored instances that still exist and the other documents.
func (ls *leaderState) restore(h rebuild.Handover, sources []source.Source, docs map[string][]store.Document) {
	deployed := map[registry.Source]bool{}
	for _, s := range sources {
		if deployed[s.Name()] = s.Traits().Deployed; s.Traits().LeaseBased {
			ls.records.RestoreReservations(s.Name(), h.Instances, docs[ownership.Kind.Name])
		}
	}
	instances := slices.DeleteFunc(h.Instances, func(x *registry.Instance) bool {
		ended := x.Gone || deployed[x.Source] && (!ls.leader.HasService(x.Service) || ls.leader.IsHostExcluded(x.Scope))
		if ended {
			ls.records.StageDelete(x.ID)
			ls.shardOf(x.Service).eval.RemoveInstance(x.NumericID)
			h.NumericIDs[x.ID] = x.NumericID
		}
		return ended
	})
	for _, sh := range ls.shards {
		sh.overrides.apply()
	}
	for _, record := range instances {
		ls.shards[0].keepRunning() // all hosts are reconnecting
		sh := ls.shardOf(record.Service)
		x := sh.inventory.Restore(record, ls.feed.ScopeOf(record))
		if sh.ensureService(x.Service); x != *record {
			ls.records.StageInstance(x)
		}
		sh.setInstance(x)
	}
	for _, d := range docs[KindTombstone.Name] {
		ls.shardOf(d.Name).tombstones[d.Name], _ = KindTombstone.Decode(d.Body) // a corrupt one has no incarnation, and so is removed
	}
	for _, sh := range ls.shards {
		for name := range sh.eval.Contracts() {
			if sh.services[name] == nil {
				sh.eval.RemoveService(name)
			}
		}
		sh.guards.restore(slices.DeleteFunc(slices.Clone(docs[KindGuard.Name]), func(d store.Document) bool { return !sh.owns(d.Name) }))
		sh.failover.sync(false)
	}
	ls.log.Info("loaded registered instances and their health history", "instances", len(instances))
}

// newArchiver returns the archiver that moves old verdict changes and evidence to object storage.
func (ls *leaderState) newArchiver() *history.Archiver {
	cfg := ls.engine.cfg
	return &history.Archiver{
		Store: cfg.Store, Archive: history.NewArchive(cfg.Bucket), Writer: ls.records, Retention: cfg.Retention,
		Evidence: evidence.NewArchive(cfg.Bucket, ls.leader.Epoch().Incarnation),
		Log:      ls.log, Epoch: ls.leader.Epoch, Now: cfg.Now, Orphans: ls.orphanedSettingsDeletes, Tick: ls.LastTick,
		Registered: func(service string) (ids map[uint32]bool) {
			ls.shardOf(service).query(func(sh *shard) {
				ids = make(map[uint32]bool, sh.eval.Health(service).Len())
				for x := range sh.eval.Health(service).Records {
					ids[x.NumericID] = true
				}
			})
			return ids
		},
	}
}

// orphanedSettingsDeletes returns the writes that delete the settings of services that no longer
// exist, keyed by service. It checks the named services and every service that has settings.
func (ls *leaderState) orphanedSettingsDeletes(names []string) map[string][]store.Write {
	in := ls.inputs.Load()
	names = slices.AppendSeq(slices.AppendSeq(names, maps.Keys(in.contracts)), maps.Keys(in.policies))
	out := map[string][]store.Write{}
	ls.queryAll(func(sh *shard) {
		for _, name := range names {
			if sh.owns(name) && sh.eval.Health(name).Len() == 0 && !sh.failover.services[name] &&
				!ls.leader.HasService(name) && !ls.leader.IsExposed(name) && !sh.hasRules(name) {
				out[name] = []store.Write{records.Removal(KindContract, name), records.Removal(policy.Kind, name)}
			}
		}
	})
	return out
}

// idBlockSize is how many numeric instance IDs a leader reserves with one store write.
const idBlockSize = 1 << 12

const idReservationName = "instances"

// reservedIDs is the stored record of the numeric instance IDs that no later leader may reuse.
type reservedIDs struct {
	FirstUnreserved uint32 `json:"next"` // all lower IDs may be in use
}

// idReservation keeps the stored reservation ahead of the IDs in use.
type idReservation struct {
	firstUnreserved atomic.Uint32
	extending       atomic.Bool
}

// resume reserves a new leader's first block, and returns its first ID. That is at least firstUnused.
func (r *idReservation) resume(ctx context.Context, ls *leaderState, firstUnused uint32) (uint32, error) {
	stored, version, _, err := records.Get(ctx, ls.engine.cfg.Store, KindIDReservation, idReservationName)
	if err != nil && version == 0 {
		return 0, err
	} else if err != nil {
		ls.log.Warn("the stored instance counter is corrupt; continuing after the highest number on record")
	}
	firstUnused = max(firstUnused, stored.FirstUnreserved)
	return firstUnused, r.reserve(ctx, ls.leader, firstUnused)
}

func (r *idReservation) reserve(ctx context.Context, term Term, firstUnused uint32) error {
	want := reservedIDs{firstUnused + idBlockSize}
	err := term.Commit(ctx, []store.Write{records.Replacement(KindIDReservation, idReservationName, want)})
	if err == nil {
		r.firstUnreserved.Store(want.FirstUnreserved)
	}
	return err
}

// extend reserves another block in the background if the current one is running out.
func (r *idReservation) extend(ctx context.Context, ls *leaderState) {
	if next := ls.index.NextNumericID(); next+idBlockSize/2 >= r.firstUnreserved.Load() && !r.extending.Swap(true) {
		ls.tasks.Go(func() {
			defer r.extending.Store(false)
			if err := r.reserve(ctx, ls.leader, next); err != nil && retry.Sleep(ctx, time.Minute) {
				ls.log.Warn("cannot reserve instance IDs; a later leader could confuse new instances' histories", "error", err)
			}
		})
	}
}
