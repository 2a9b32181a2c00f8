package engine

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/inventory"
	"github.com/fairlead-platform/fairlead/internal/discovery/probe/scheduler"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/platform/ownership"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	// bucketResponseTimeout limits the first bucket query. If it expires, the term starts from the
	// recorded verdicts alone.
	bucketResponseTimeout = time.Second
	// evidenceLoadTimeout limits reading the retained evidence.
	evidenceLoadTimeout = 5 * time.Second
	// maxRebuildTicks limits how many recent ticks a rebuild replays.
	maxRebuildTicks = 1800
)

// term holds the components of discovery while this replica leads, and runs them once per second.
type term struct {
	engine   *Engine
	leader   Leader
	log      *slog.Logger
	ingest   *evidence.Ingest
	records  *history.Writer
	archiver *history.Archiver
	handles  handleReservation
	tasks    sync.WaitGroup
	flush    chan struct{} // signals that buffered evidence is due to be archived
	urgent   chan struct{} // signals a change that must not wait for the tick

	// One lock guards the remaining components, so that a tick is atomic.
	mu        sync.Mutex
	reg       *registry.Registry
	inventory *inventory.Inventory
	probes    *scheduler.Scheduler
	eval      *evaluate.Evaluator
	publisher *viewPublisher
	guards    *guardTracker
	alerts    *alertSet
	settings  settings
	services  serviceMap
	detection detectionTimer
	sealed    uint64    // seconds (ticks) processed so far
	sealedAt  time.Time // of the last tick
}

// startTerm rebuilds the engine's state from recorded transitions and retained evidence. It retries
// store failures, and returns nil if ctx is done first.
func (e *Engine) startTerm(ctx context.Context, l Leader) *term {
	start := time.Now()
	t := &term{
		engine: e, leader: l, log: e.log, services: serviceMap{},
		flush: make(chan struct{}, 1), urgent: make(chan struct{}, 1),
	}
	t.alerts = &alertSet{active: map[alertKey]alert.Alert{}, now: e.cfg.Now, log: e.log, event: t.recordEvent}
	t.detection.reset(e.detectionLatency)
	t.records = history.NewWriter(e.cfg.Store, l.Commit, e.log)
	t.archiver = t.newArchiver()
	for {
		stored, ok := t.load(ctx)
		if ok && t.rebuild(ctx, stored) {
			t.publisher = &viewPublisher{
				mu: &t.mu, views: e.cfg.Views, eval: t.eval, services: t.services, log: t.log, startedAt: start,
				shed: e.cfg.Acks.SetShedding, deferFirstView: t.deferFirstView,
				onPublish: func(name string, v evaluate.Published) {
					t.detection.recordPublished(name, v.Changed, time.Now())
					t.alerts.checkView(name, v.NoneHealthy, t.guards.update(name), t.eval)
				},
			}
			t.inventory.Start(ctx, &t.tasks)
			t.mu.Lock()
			t.syncRoutes()
			t.mu.Unlock()
			e.cfg.Views.Begin(t.eval.Epoch)
			t.publisher.publish(true)
			return t
		}
		if !retry.Sleep(ctx, time.Second) {
			return nil
		}
	}
}

// storedState is the discovery state read from the store at the start of a term.
type storedState struct {
	probers         []store.Document             // registered probers and their targets
	owners          []store.Document             // which source owns each service name
	handles         map[string]uint32            // numeric handle of each instance, by instance ID
	lastTransitions map[string]history.Record    // by instance ID
	instances       map[string]registry.Instance // by instance ID
	trips           []store.Document             // ejections that need an operator's approval
}

// load reads the stored state and the settings.
func (t *term) load(ctx context.Context) (stored storedState, ok bool) {
	docs := map[string][]store.Document{}
	for _, kind := range []string{history.KindTransition, KindGuard, history.KindInstance, scheduler.KindProber, ownership.Kind} {
		var err error
		if docs[kind], _, err = t.engine.cfg.Store.List(ctx, store.Query{Kind: kind}); err != nil {
			t.log.Warn("cannot load discovery state", "kind", kind, "error", err)
			return stored, false
		}
	}
	stored = storedState{trips: docs[KindGuard], probers: docs[scheduler.KindProber], owners: docs[ownership.Kind], handles: map[string]uint32{}}
	stored.lastTransitions, stored.instances = t.records.Load(docs[history.KindTransition], docs[history.KindInstance])
	return stored, t.readSettings(ctx)
}

// rebuild restores the evaluator and the registry. It returns false if the store fails.
func (t *term) rebuild(ctx context.Context, stored storedState) bool {
	err := t.handles.load(ctx, t.engine.cfg.Store, t.log)
	top := max(t.handles.Next, 1)
	if err == nil {
		err = t.handles.reserve(ctx, t.leader, top)
	}
	if err != nil {
		t.log.Warn("cannot reserve internal IDs for new instances", "error", err)
		return false
	}
	sources := t.engine.cfg.Sources(t.leader)
	rows, states, from, last := t.restoreInstances(stored, sources)
	retained, last := t.loadEvidence(ctx, from, last)
	for _, n := range retained.Names {
		stored.handles[n.ID] = n.Handle
	}
	for _, handle := range stored.handles {
		top = max(top, handle+1)
	}
	if t.handles.reserve(ctx, t.leader, top) != nil {
		return false
	}
	t.reg = registry.New(top - 1)
	e := t.leader.Epoch()
	from = max(from, last-maxRebuildTicks)
	t.eval = evaluate.New(view.Version{Region: t.engine.cfg.Region, Incarnation: e.Incarnation, Epoch: e.Number}, e, from)
	t.ingest = evidence.New(last, scheduler.WatchTicks)
	t.probes = t.newScheduler(stored.probers)
	t.eval.Prober = t.probes.ProberName
	t.inventory = t.newInventory(sources, stored.handles)
	t.settings.outcomesOnly, t.settings.canProbe = t.inventory.OutcomesOnly, t.probes.Available
	t.guards = &guardTracker{
		eval: t.eval, policy: t.settings.policy, records: t.records, now: t.engine.cfg.Now, log: t.log,
		services: map[string]serviceTrips{},
	}
	for _, row := range rows {
		t.applySettings(row.Service)
		row = t.inventory.Restore(row, last)
		t.trackInstance(row)
		t.records.Stage(row)
	}
	evaluate.Rebuild(t.eval, rows, states, retained.Ticks)
	t.guards.restore(stored.trips)
	if at := t.eval.Now(); at < last { // the latest ticks were lost, so advance without evidence
		t.eval.Advance(evidence.Tick{Number: last})
	}
	for name := range t.services { // apply anything that became due during lost ticks
		t.applySettings(name)
	}
	t.log.Info("loaded registered instances and their health history", "instances", len(rows), "ticks", len(retained.Ticks), "tick", last)
	return true
}

// restoreInstances returns the stored instances that still exist, and their last recorded health
// states by numeric ID. Replay starts at second from; last is the second of the latest change.
func (t *term) restoreInstances(stored storedState, sources []source.Source) (rows []registry.Instance, states map[uint32]*eligibility.State, from, last int64) {
	states = map[uint32]*eligibility.State{}
	from = math.MaxInt64
	for id, x := range stored.lastTransitions {
		stored.handles[id] = x.Row.Handle
		last = max(last, x.Tick)
	}
	traits := map[registry.Source]source.Traits{}
	for _, s := range sources {
		if traits[s.Name()] = s.Traits(); s.Traits().Renewed {
			t.records.Adopt(s.Name(), stored.instances, stored.owners)
		}
	}
	for id, row := range stored.instances {
		stored.handles[id] = row.Handle
		if row.Gone || traits[row.Source].Deployed && (!t.leader.HasService(row.Service) || t.leader.Excluded(row.Scope)) {
			t.records.StageDelete(id)
			continue
		}
		rows = append(rows, row)
		if x, has := stored.lastTransitions[id]; has && x.Row.Handle == row.Handle {
			states[row.Handle] = &x.State
			from = min(from, x.Tick)
		}
	}
	slices.SortFunc(rows, func(a, b registry.Instance) int { return cmp.Compare(a.Handle, b.Handle) })
	return rows, states, min(from, last), last
}

// loadEvidence returns the archived health data after tick (second) from, and the highest tick number
// used so far, which is at least last. If the bucket cannot supply that number, it uses Unix time,
// which tick numbers never exceed.
func (t *term) loadEvidence(ctx context.Context, from, last int64) (evidence.Retained, int64) {
	loadCtx, cancel := context.WithTimeout(ctx, evidenceLoadTimeout)
	defer cancel()
	lastCtx, cancelLast := context.WithTimeout(loadCtx, bucketResponseTimeout)
	defer cancelLast()
	newest, err := t.archiver.Evidence.Last(lastCtx)
	last = max(last, newest)
	if last == 0 || err != nil {
		last = max(last, t.engine.cfg.Now().Unix())
	}
	var retained evidence.Retained
	if err == nil {
		retained, err = t.archiver.Evidence.Load(loadCtx, max(from, last-maxRebuildTicks))
	}
	if err != nil {
		t.log.Warn("cannot load all recorded health data; using each instance's last known health until new data arrives", "error", err)
	}
	return retained, last
}

// handleBlock is how many numeric instance IDs are reserved at once, so that no leader reuses one.
const handleBlock = 1 << 12

var handlesKey = store.Key{Kind: KindHandles, Name: "instances"}

// handleReservation records which numeric instance IDs (handles) are reserved. Only the tick loop uses it.
type handleReservation struct {
	Next uint32 `json:"next"` // the first handle that is not reserved
}

func (h *handleReservation) load(ctx context.Context, st store.Store, log *slog.Logger) error {
	*h = handleReservation{}
	d, err := st.Get(ctx, handlesKey)
	if errors.Is(err, store.ErrNotFound) {
		return nil
	}
	if err == nil && json.Unmarshal(d.Body, h) != nil {
		log.Warn("the stored instance counter is corrupt; continuing after the highest number on record")
	}
	return err
}

// reserve reserves another block of numeric instance IDs in the store if the current one is running
// out. next is the first unused ID.
func (h *handleReservation) reserve(ctx context.Context, term Term, next uint32) error {
	if next+handleBlock/2 < h.Next {
		return nil
	}
	want := handleReservation{next + handleBlock}
	err := term.Commit(ctx, []store.Write{{Key: handlesKey, Unconditional: true, Body: encode(want)}})
	if err == nil {
		*h = want
	}
	return err
}
