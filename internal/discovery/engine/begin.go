package engine

import (
	"cmp"
	"context"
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
	// answerWait is how long a bucket has to say what it holds: one that does not is
	// out of reach, and the term begins by the recorded verdicts.
	answerWait = time.Second
	// loadWait bounds the reading of what it holds.
	loadWait = 5 * time.Second
	// rebuildFrom is how many of the last ticks a rebuild folds at most.
	rebuildFrom = 1800
)

// term connects the components of discovery for one leadership term, and runs their tick loop.
type term struct {
	p        *Plane
	lead     Lead
	log      *slog.Logger
	ingest   *evidence.Ingest
	records  *history.Writer
	archiver *history.Archiver
	handles  handles
	tasks    sync.WaitGroup
	flush    chan struct{} // signals a full evidence segment
	hurried  chan struct{} // signals a change that must not wait for the tick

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
	detection detection
	sealed    uint64    // ticks in this term
	sealedAt  time.Time // of the last tick
}

// begin rebuilds from the recorded transitions and the kept ticks. Nil: ctx
// ended before the store answered.
func (p *Plane) begin(ctx context.Context, l Lead) *term {
	began := time.Now()
	t := &term{
		p: p, lead: l, log: p.log, services: serviceMap{},
		flush: make(chan struct{}, 1), hurried: make(chan struct{}, 1),
	}
	t.alerts = &alertSet{active: map[alertKey]alert.Alert{}, now: p.cfg.Now, log: p.log, event: t.event}
	t.detection.begin(p.detected)
	t.records = history.NewWriter(p.cfg.Store, l.Commit, p.log)
	t.archiver = t.newArchiver()
	for {
		had, ok := t.load(ctx)
		if ok && t.rebuild(ctx, had) {
			t.publisher = &viewPublisher{
				mu: &t.mu, views: p.cfg.Views, eval: t.eval, services: t.services, log: t.log, began: began,
				shed: p.cfg.Acks.Shed, deferred: t.deferFirstView,
				onPublish: func(name string, v evaluate.Published) {
					t.detection.published(name, v.Changed, time.Now())
					t.alerts.checkView(name, v.Lost, t.guards.update(name), t.eval)
				},
			}
			t.inventory.Start(ctx, &t.tasks)
			t.mu.Lock()
			t.routes()
			t.mu.Unlock()
			p.cfg.Views.Begin(t.eval.Epoch)
			t.publisher.publish(true)
			return t
		}
		retry.Sleep(ctx, time.Second)
		if ctx.Err() != nil {
			return nil
		}
	}
}

// had is what the store held when the term began.
type had struct {
	probers  []store.Document
	owners   []store.Document
	handles  map[string]uint32            // by instance ID
	recorded map[string]history.Record    // :: instance → its last record
	rows     map[string]registry.Instance // :: instance → its row
	trips    []store.Document             // of guards that a person decides
}

// load reads the contracts, the recorded transitions and the rows.
func (t *term) load(ctx context.Context) (h had, ok bool) {
	docs := map[string][]store.Document{}
	for _, kind := range []string{history.KindTransition, KindGuard, history.KindInstance, scheduler.KindProber, ownership.Kind} {
		var err error
		if docs[kind], _, err = t.p.cfg.Store.List(ctx, store.Query{Kind: kind}); err != nil {
			t.log.Warn("cannot load discovery state", "kind", kind, "error", err)
			return h, false
		}
	}
	h = had{trips: docs[KindGuard], probers: docs[scheduler.KindProber], owners: docs[ownership.Kind], handles: map[string]uint32{}}
	h.recorded, h.rows = t.records.Load(docs[history.KindTransition], docs[history.KindInstance])
	return h, t.readSettings(ctx)
}

// rebuild makes evaluator and registry as they were. False says that the store
// did not answer.
func (t *term) rebuild(ctx context.Context, h had) bool {
	err := t.handles.load(ctx, t.p.cfg.Store, t.log)
	top := max(t.handles.Next, 1)
	if err == nil {
		err = t.handles.reserve(ctx, t.lead, top)
	}
	if err != nil {
		t.log.Warn("cannot reserve instance handles", "error", err)
		return false
	}
	sources := t.p.cfg.Sources(t.lead)
	rows, states, from, last := t.standing(h, sources)
	kept, last := t.kept(ctx, from, last)
	for _, n := range kept.Names {
		h.handles[n.ID] = n.Handle
	}
	for _, handle := range h.handles {
		top = max(top, handle+1)
	}
	if t.handles.reserve(ctx, t.lead, top) != nil {
		return false
	}
	t.reg = registry.New(top - 1)
	e := t.lead.Epoch()
	from = max(from, last-rebuildFrom)
	t.eval = evaluate.New(view.Version{Region: t.p.cfg.Region, Incarnation: e.Incarnation, Epoch: e.Number}, e, from)
	t.ingest = evidence.New(last, scheduler.WatchTicks)
	t.probes = t.newScheduler(h.probers)
	t.eval.Prober = t.probes.ProberName
	t.inventory = t.newInventory(sources, h.handles)
	t.settings.outcomesOnly, t.settings.canProbe = t.inventory.OutcomesOnly, t.probes.Available
	t.guards = &guardTracker{
		eval: t.eval, policy: t.settings.policy, records: t.records, now: t.p.cfg.Now, log: t.log,
		services: map[string]serviceTrips{},
	}
	for _, row := range rows {
		t.contract(row.Service)
		row = t.inventory.Restore(row, last)
		t.know(row)
		t.records.Stage(row)
	}
	evaluate.Rebuild(t.eval, rows, states, kept.Ticks)
	t.guards.restore(h.trips)
	if at := t.eval.Now(); at < last { // the tail was lost: time went on without evidence
		t.eval.Fold(evidence.Tick{Number: last})
	}
	for name := range t.services { // what was due in ticks that are lost is due now
		t.contract(name)
	}
	t.log.Info("discovery is rebuilt", "instances", len(rows), "ticks", len(kept.Ticks), "tick", last)
	return true
}

// standing are the instances that were there, each with the state of its last
// record, the tick from which there is something to fold, and the last tick
// that a record speaks of.
func (t *term) standing(h had, sources []source.Source) (rows []registry.Instance, states map[uint32]*eligibility.State, from, last int64) {
	states = map[uint32]*eligibility.State{}
	from = math.MaxInt64
	for id, x := range h.recorded {
		h.handles[id] = x.Row.Handle
		last = max(last, x.Tick)
	}
	traits := map[registry.Source]source.Traits{}
	for _, s := range sources {
		if traits[s.Name()] = s.Traits(); s.Traits().Renewed {
			t.records.Adopt(s.Name(), h.rows, h.owners)
		}
	}
	for id, row := range h.rows {
		h.handles[id] = row.Handle
		if row.Gone || traits[row.Source].Deployed && (!t.lead.Knows(row.Service) || t.lead.Excluded(row.Scope)) {
			t.records.Unstage(id)
			continue
		}
		rows = append(rows, row)
		if x, has := h.recorded[id]; has && x.Row.Handle == row.Handle {
			states[row.Handle] = &x.State
			from = min(from, x.Tick)
		}
	}
	slices.SortFunc(rows, func(a, b registry.Instance) int { return cmp.Compare(a.Handle, b.Handle) })
	return rows, states, min(from, last), last
}

// kept reads the ticks after from. Ticks are numbered on from the last one
// that is known. Where the bucket cannot say which that is, they go on from the
// clock, which they never overtake.
func (t *term) kept(ctx context.Context, from, last int64) (evidence.Kept, int64) {
	within, cancel := context.WithTimeout(ctx, loadWait)
	defer cancel()
	soon, cancelSoon := context.WithTimeout(within, answerWait)
	defer cancelSoon()
	newest, err := t.archiver.Evidence.Last(soon)
	last = max(last, newest)
	if last == 0 || err != nil {
		last = max(last, t.p.cfg.Now().Unix())
	}
	var kept evidence.Kept
	if err == nil {
		kept, err = t.archiver.Evidence.Load(within, max(from, last-rebuildFrom))
	}
	if err != nil {
		t.log.Warn("kept evidence cannot be read, or not all of it: recorded verdicts stand until fresh evidence moves them", "error", err)
	}
	return kept, last
}
