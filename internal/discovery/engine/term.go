package engine

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/inventory"
	"github.com/fairlead-platform/fairlead/internal/discovery/rebuild"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/scheduler"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	// bucketResponseTimeout limits a new leader's first query to object storage. If it expires, the
	// leader starts from the stored verdicts, without the archived evidence.
	bucketResponseTimeout = time.Second
	// evidenceLoadTimeout limits how long a new leader spends reading archived evidence.
	evidenceLoadTimeout = 5 * time.Second
)

// leaderState holds the components of discovery for one leadership term, and runs them every tick.
type leaderState struct {
	engine       *Engine
	leader       Leader
	ctx          context.Context // ends with the term
	log          *slog.Logger
	ingest       *evidence.Collector
	records      *history.Writer
	archiver     *history.Archiver
	reservedIDs  idReservation
	tasks        sync.WaitGroup
	archiveDue   chan struct{}  // signals that buffered evidence is due to be archived
	urgent       chan struct{}  // signals a change that must not wait for the tick
	hostsChanged chan struct{}  // wakes runExits
	publishers   sync.WaitGroup // goroutines that publish views, other than the tick loop

	concurrency concurrencyTable
	calls       outcome.CallTable

	// One lock guards the remaining components. It is held for one step of a tick, or for some services,
	// and never while waiting for the store or the bucket.
	mu          sync.Mutex
	reg         *registry.Registry
	inventory   *inventory.Inventory
	probes      *scheduler.Scheduler
	eval        *evaluate.Evaluator
	publisher   *viewPublisher
	guards      *fractionGuardTracker
	alerts      *alertSet
	settings    settings
	overrides   overrideSet
	failover    failoverTracker
	services    serviceMap
	tombstones  tombstones
	gateways    routing.GatewayListeners // as last published in views
	latency     ejectionLatencyTracker
	tickCount   uint64
	regroupings uint64 // increases when instances may have changed their revisions
	replays     *replayLoader
	signals     signalRouter

	historyAlerts *historyAlerts
	zoneOutcomes  zoneOutcomes
	revocations   revocationFeed
}

// startTerm rebuilds a new leader's state from stored verdicts and archived evidence. It retries
// store failures, and returns nil if ctx is done first.
func (e *Engine) startTerm(ctx context.Context, l Leader) *leaderState {
	t := &leaderState{
		engine: e, leader: l, ctx: ctx, log: e.log, services: serviceMap{}, zoneOutcomes: zoneOutcomes{},
		archiveDue: make(chan struct{}, 1), urgent: make(chan struct{}, 1), hostsChanged: make(chan struct{}, 1),
	}
	t.settings.declared, t.settings.redeclared = new(atomic.Pointer[source.Declarations]), map[string]bool{}
	t.settings.declared.Store(&source.Declarations{})
	t.failover.ls, t.revocations.read = t, e.cfg.Revocations
	t.overrides = overrideSet{mu: &t.mu, leader: l, now: e.cfg.Now, log: e.log}
	t.alerts = &alertSet{active: map[alertKey]alert.Alert{}, now: e.cfg.Now, log: e.log, event: t.recordEvent}
	t.latency = ejectionLatencyTracker{histogram: e.ejectionLatency, failing: map[uint32]failureSpan{}, unpublished: map[string][]unpublishedEjection{}}
	t.records = history.NewWriter(e.cfg.Store, l.Commit, e.log)
	t.archiver = t.newArchiver()
	for {
		if stored, ok := t.load(ctx); ok && t.rebuild(ctx, stored) {
			break
		}
		if !retry.Sleep(ctx, time.Second) {
			return nil
		}
	}
	t.publisher = &viewPublisher{
		mu: &t.mu, views: e.cfg.Publisher, eval: t.eval, services: t.services, log: t.log, startedAt: time.Now(),
		announceDelay: e.cfg.Acks.SetShedding, records: t.records,
		gate: firstViewGate{
			leader: l, reg: t.reg, eval: t.eval, inventory: t.inventory, services: t.services, failover: &t.failover,
		},
		retry: t.requestFlush, held: map[string]int{}, overdue: map[string]bool{},
		onPublish: func(name string, v evaluate.PublishResult) {
			t.latency.recordPublished(name, v.Changed, time.Now())
			if t.updateHealthAlerts(name, v); v.Changed {
				t.trackTombstone(name, v.View)
			}
		},
	}
	t.inventory.Start(ctx, &t.tasks)
	t.mu.Lock()
	t.syncRoutes()
	t.mu.Unlock()
	e.cfg.Publisher.BeginTerm(t.eval.Epoch)
	t.publisher.publish(true)
	return t
}

// newArchiver returns the archiver that moves old verdict changes and evidence to object storage.
func (ls *leaderState) newArchiver() *history.Archiver {
	cfg := ls.engine.cfg
	return &history.Archiver{
		Store: cfg.Store, Archive: history.NewArchive(cfg.Bucket), Writer: ls.records, Retention: cfg.Retention,
		Evidence: evidence.NewArchive(cfg.Bucket, ls.leader.Epoch().Incarnation),
		Log:      ls.log, Epoch: ls.leader.Epoch, Now: cfg.Now, Orphans: ls.orphanedSettingsDeletes,
		Tick: func() int64 {
			ls.mu.Lock()
			defer ls.mu.Unlock()
			return ls.eval.Now()
		},
		Registered: func(service string) map[string]bool {
			ls.mu.Lock()
			defer ls.mu.Unlock()
			ids := make(map[string]bool, ls.reg.CountInService(service))
			for x := range ls.reg.InService(service) {
				ids[x.ID] = true
			}
			return ids
		},
	}
}

// orphanedSettingsDeletes returns the writes that delete the settings of services that no longer
// exist, keyed by service. It checks the named services and every service that has settings.
func (ls *leaderState) orphanedSettingsDeletes(names []string) map[string][]store.Write {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	names = slices.AppendSeq(names, maps.Keys(ls.settings.contracts))
	names = slices.AppendSeq(names, maps.Keys(ls.settings.policies))
	out := map[string][]store.Write{}
	for _, name := range names {
		if !ls.leader.HasService(name) && !ls.leader.IsExposed(name) && !ls.failover.services[name] && ls.reg.CountInService(name) == 0 {
			out[name] = []store.Write{records.Removal(KindContract, name), records.Removal(policy.Kind, name)}
		}
	}
	return out
}

// storedState is the discovery state that a new leader reads from the store.
type storedState struct {
	probers         []store.Document             // registered probers and their targets
	owners          []store.Document             // which source owns each service name
	numericIDs      map[string]uint32            // by instance ID
	lastTransitions map[string]history.Record    // latest verdict change, by instance ID
	instances       map[string]registry.Instance // by instance ID
	guardedZones    []store.Document             // zones whose ejections need an operator's approval
}

// load reads the instances, verdicts and probers that earlier leaders stored. It also reloads health
// contracts, policies and overrides. ok is false if the store fails.
func (ls *leaderState) load(ctx context.Context) (stored storedState, ok bool) {
	docs := map[string][]store.Document{}
	for _, kind := range []string{
		history.KindTransition.Name, KindGuard.Name, history.KindInstance.Name, scheduler.KindProber.Name, ownership.Kind.Name, KindTombstone.Name,
	} {
		var err error
		if docs[kind], _, err = ls.engine.cfg.Store.List(ctx, store.Query{Kind: kind}); err != nil {
			ls.log.Warn("cannot load discovery state", "kind", kind, "error", err)
			return stored, false
		}
	}
	stored = storedState{
		guardedZones: docs[KindGuard.Name], probers: docs[scheduler.KindProber.Name], owners: docs[ownership.Kind.Name],
		numericIDs: map[string]uint32{},
	}
	ls.historyAlerts, ls.tombstones = newHistoryAlerts(), decodeTombstones(docs[KindTombstone.Name])
	stored.lastTransitions, stored.instances = ls.records.Load(docs[history.KindTransition.Name], docs[history.KindInstance.Name],
		func(r history.Record) { ls.historyAlerts.add(r) })
	ls.reloadSettings()
	ls.overrides.reload()
	return stored, true
}

// rebuild restores the evaluator and the registry. It returns false if the store fails.
func (ls *leaderState) rebuild(ctx context.Context, stored storedState) bool {
	err := ls.reservedIDs.load(ctx, ls.engine.cfg.Store, ls.log)
	top := max(ls.reservedIDs.FirstUnreserved, 1)
	if err == nil {
		err = ls.reservedIDs.reserve(ctx, ls.leader, top)
	}
	if err != nil {
		ls.log.Warn("cannot reserve internal IDs for new instances", "error", err)
		return false
	}
	sources := ls.engine.cfg.Sources(ls.leader)
	rows, states, from, last := stored.restoreInstances(sources, ls.leader, ls.records)
	retained, last := loadEvidence(ctx, &ls.engine.cfg, ls.archiver.Evidence, from, last)
	for n := range retained.Instances {
		stored.numericIDs[n.ID] = n.NumericID
	}
	for _, numericID := range stored.numericIDs {
		top = max(top, numericID+1)
	}
	if ls.reservedIDs.reserve(ctx, ls.leader, top) != nil {
		return false
	}
	ls.reg = registry.New(top - 1)
	e := ls.leader.Epoch()
	from = max(from, last-rebuild.MaxTicks, retained.After)
	ls.eval = evaluate.New(view.Version{Region: ls.engine.cfg.Region, Incarnation: e.Incarnation, Epoch: e.Number}, e, from)
	ls.ingest = evidence.New(last, scheduler.ResultTTLTicks)
	ls.probes = ls.newScheduler(stored.probers)
	ls.eval.ProberName = ls.probes.ProberName
	ls.eval.InstanceCounts = ls.leader.InstanceCounts
	ls.eval.MayHandOver = func(x registry.Instance) bool {
		return !ls.inventory.StopPlanned(x.ID) && !ls.leader.IsHostExcluded(x.Host)
	}
	ls.inventory = ls.newInventory(sources, stored.numericIDs)
	ls.settings.services, ls.settings.probes = ls.services, ls.probes
	ls.guards = &fractionGuardTracker{
		eval: ls.eval, policy: ls.settings.policy, records: ls.records, now: ls.engine.cfg.Now, log: ls.log,
		services: map[string]serviceGuards{},
	}
	ls.replays = &replayLoader{
		store: ls.engine.cfg.Store, archiver: ls.archiver, now: ls.engine.cfg.Now, log: ls.log,
		loads: make(chan struct{}, maxReplayLoads), mu: &ls.mu, eval: ls.eval, settings: &ls.settings,
	}
	ls.signals = signalRouter{settings: &ls.settings, eval: ls.eval, ingest: ls.ingest, probes: ls.probes}
	restored := make([]registry.Instance, len(rows))
	for i, row := range rows {
		restored[i] = ls.inventory.Restore(row, last)
	}
	for _, row := range restored {
		if ls.services[row.Service] == nil {
			ls.applySettings(row.Service)
		}
		ls.signals.track(row)
		ls.records.StageInstance(row)
	}
	evaluate.Rebuild(ls.eval, rows, states, retained.Ticks)
	for _, row := range rows { // the registration ticks are known only now
		ls.signals.acceptEvidenceFor(row)
	}
	ls.guards.restore(stored.guardedZones)
	if at := ls.eval.Now(); at < last { // the latest ticks were lost, so advance without evidence
		ls.eval.Advance(evidence.Tick{Number: last})
	}
	for name := range ls.services { // apply anything that became due during lost ticks
		ls.applySettings(name)
	}
	ls.overrides.apply(ls.reg, ls.eval)
	for _, row := range rows { // end the overrides that only the stored verdicts still have
		ls.overrides.applyTo(row, ls.eval)
	}
	ls.log.Info("loaded registered instances and their health history", "instances", len(rows), "replayed_seconds", last-from)
	return true
}

// restoreInstances returns the stored instances that still exist, and their health states by numeric
// ID. oldestTick is the tick of the oldest such state. lastTick is that of the newest verdict change.
func (stored storedState) restoreInstances(
	sources []source.Source, deployed Deployments, writer *history.Writer,
) (instances []registry.Instance, states map[uint32]*eligibility.State, oldestTick, lastTick int64) {
	for id, x := range stored.lastTransitions {
		stored.numericIDs[id] = x.Registration.NumericID
		lastTick = max(lastTick, x.Tick)
	}
	traits := map[registry.Source]source.Traits{}
	for _, s := range sources {
		if traits[s.Name()] = s.Traits(); s.Traits().LeaseBased {
			writer.RestoreReservations(s.Name(), stored.instances, stored.owners)
		}
	}
	for id, row := range stored.instances {
		stored.numericIDs[id] = row.NumericID
		if row.Gone || traits[row.Source].Deployed && (!deployed.HasService(row.Service) || deployed.IsHostExcluded(row.Scope)) {
			writer.StageDelete(id)
			continue
		}
		instances = append(instances, row)
	}
	states, oldestTick = rebuild.Checkpoints(instances, stored.lastTransitions)
	slices.SortFunc(instances, func(a, b registry.Instance) int { return cmp.Compare(a.NumericID, b.NumericID) })
	return instances, states, min(oldestTick, lastTick), lastTick
}

// loadEvidence returns the evidence archived after oldestStateTick, to bring stored health states up
// to date. lastVerdictTick is when a stored verdict last changed. This leader numbers its ticks from
// lastUsedTick+1, which is later than both that change and the archive.
func loadEvidence(
	ctx context.Context, cfg *Config, archive *evidence.Archive, oldestStateTick, lastVerdictTick int64,
) (archived evidence.Replay, lastUsedTick int64) {
	loadCtx, cancel := context.WithTimeout(ctx, evidenceLoadTimeout)
	defer cancel()
	lastCtx, cancelLast := context.WithTimeout(loadCtx, bucketResponseTimeout)
	defer cancelLast()
	newest, err := archive.LastTick(lastCtx, cfg.Now().Unix())
	lastUsedTick = max(lastVerdictTick, newest)
	if lastUsedTick == 0 || err != nil { // tick numbers never exceed Unix time
		lastUsedTick = max(lastUsedTick, cfg.Now().Unix())
	}
	if err == nil {
		archived, err = archive.Load(loadCtx, max(oldestStateTick, lastUsedTick-rebuild.MaxTicks))
	}
	if err != nil {
		cfg.Logger.Warn("cannot load all recorded health data; using each instance's last known health until new data arrives", "error", err)
	}
	return archived, lastUsedTick
}

// idBlockSize is how many numeric instance IDs a leader reserves with one store write.
const idBlockSize = 1 << 12

var idReservationKey = store.Key{Kind: KindIDReservation.Name, Name: "instances"}

// idReservation records which numeric instance IDs are reserved, so that no later leader reuses one.
// Only the tick loop uses it.
type idReservation struct {
	FirstUnreserved uint32 `json:"next"` // all lower IDs may be in use
}

func (r *idReservation) load(ctx context.Context, st store.Store, log *slog.Logger) error {
	stored, version, _, err := records.Get(ctx, st, KindIDReservation, idReservationKey.Name)
	if *r = stored; err != nil && version != 0 {
		log.Warn("the stored instance counter is corrupt; continuing after the highest number on record")
		return nil
	}
	return err
}

// reserve reserves another block of numeric instance IDs if the current one is running out.
func (r *idReservation) reserve(ctx context.Context, term Term, firstUnusedID uint32) error {
	if firstUnusedID+idBlockSize/2 < r.FirstUnreserved {
		return nil
	}
	want := idReservation{firstUnusedID + idBlockSize}
	err := term.Commit(ctx, []store.Write{records.Replacement(KindIDReservation, idReservationKey.Name, want)})
	if err == nil {
		*r = want
	}
	return err
}
