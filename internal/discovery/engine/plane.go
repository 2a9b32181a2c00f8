// Package engine runs the discovery plane while its control leads: once a
// second it takes in what hosts and callers say of every instance, folds it
// into verdicts, records each change of one, and makes the views. Read [Plane]
// first, then tick.go.
//
// Callers and gateways pick by its views, and deployments wait for its verdicts.
// It has no sockets: what comes in is handed to it, and what it computes is
// asked of it.
package engine

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/model/outcome"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/internal/model/slo"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/platform/bucket"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/view"
)

// Term is the part of leader.Term that the engine uses. It is safe for concurrent use.
type Term interface {
	Epoch() view.Epoch
	// Commit writes atomically, fenced by the epoch. With no writes it verifies leadership.
	Commit(ctx context.Context, writes []store.Write) error
	// Sequence advances whenever a document of one of the kinds changes.
	Sequence(kinds ...string) uint64
}

// Deployments is the deployment state that the engine reads. It is safe for concurrent use.
type Deployments interface {
	// Routes returns the published routes and the sequence of their last change.
	Routes() ([]routetable.Route, uint64)
	// RoutesChanged returns a channel that is closed when Routes next changes.
	RoutesChanged() <-chan struct{}
	// Knows reports whether any record of the service exists.
	Knows(service string) bool
	// Lives reports whether the service exists and is not being deleted.
	Lives(service string) bool
	// Leaving returns the service's slots that are recorded as about to stop.
	Leaving(service string) []string
	// Excluded reports whether the host is revoked or retired.
	Excluded(host string) bool
	// Evicted reports whether the service has routed slots on an excluded host that are not
	// replaced yet. A change advances the sequence that Routes returns.
	Evicted(service string) bool
	// ReadyPath returns the path of the revision's readiness check, or "" if it has none.
	ReadyPath(service, revision string) string
}

// Lead combines the engine's inputs for one term.
type Lead interface {
	Term
	Deployments
}

// Publisher receives views in order and does not wait for subscribers. See viewwatch.Watch.
type Publisher interface {
	Begin(view.Epoch)
	Publish(*view.Service, viewdiff.ChangeKind)
	Forget(service string)
	End()
}

// AckTracker reports how far subscribers are behind the published views. See acks.Tracker.
type AckTracker interface {
	// MayPick returns the callers whose views may still name one of the instances.
	MayPick(service string, instances []string) routing.Pickers
	// Missed describes, by service, where withdrawals miss the propagation objective.
	Missed() map[string]string
	// Load returns the backlog since the previous call.
	Load() slo.Load
	// Shed announces how long deferred changes are delayed because of load; zero ends shedding.
	Shed(window time.Duration, why string)
}

// nobody follows.
type nobody struct{}

func (nobody) Begin(view.Epoch)                           {}
func (nobody) Publish(*view.Service, viewdiff.ChangeKind) {}
func (nobody) Forget(string)                              {}
func (nobody) Load() slo.Load                             { return slo.Load{} }
func (nobody) Shed(time.Duration, string)                 {}
func (nobody) MayPick(string, []string) routing.Pickers   { return routing.Pickers{} }
func (nobody) Missed() map[string]string                  { return nil }
func (nobody) End()                                       {}

// Config of a Plane. Store, Bucket and Sources are required.
type Config struct {
	// Region is published in every view and endpoint. It may be empty.
	Region string
	Store  store.Store
	Bucket bucket.Bucket
	// Sources returns the sources of instances for a leadership term.
	Sources func(Lead) []source.Source
	// Views takes what is published; nil means that nobody follows.
	Views Publisher
	// Acks tracks the subscribers of Views; nil means that there are none.
	Acks AckTracker
	// Now numbers the first tick of an installation, and dates what people
	// read; nil means time.Now. Nothing else is decided by it.
	Now func() time.Time
	// Logger; nil discards.
	Logger *slog.Logger
	// Metrics registry; nil registers nowhere.
	Metrics *prometheus.Registry
}

// Plane is the discovery plane of one control. It holds something only while
// that leads. Its methods may be called by several at once.
type Plane struct {
	cfg Config
	log *slog.Logger

	mu      sync.Mutex
	term    *term // nil while another leads, and until it is rebuilt
	changed notify.Broadcast

	detected *prometheus.HistogramVec // nil measures nothing
}

// New makes a Plane that does nothing until it is run.
func New(cfg Config) *Plane {
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.Views == nil {
		cfg.Views = nobody{}
	}
	if cfg.Acks == nil {
		cfg.Acks = nobody{}
	}
	cfg.Bucket = history.BoundedBucket(cfg.Bucket)
	p := &Plane{cfg: cfg, log: cfg.Logger}
	if cfg.Metrics != nil {
		p.detected = newDetection(cfg.Metrics)
		cfg.Metrics.MustRegister(newProberCollector(p), newCollector(p), newRuntimeCollector(p))
	}
	return p
}

// DefaultContract is the contract of a service that declares none.
func DefaultContract() eligibility.Contract { return eligibility.Default() }

// Run observes for one term of leading, until ctx ends.
func (p *Plane) Run(ctx context.Context, leadership Term, deployments Deployments) {
	l := struct {
		Term
		Deployments
	}{leadership, deployments}
	t := p.begin(ctx, l)
	if t == nil {
		return // ended before it began
	}
	p.set(t)
	defer p.set(nil)
	defer t.tasks.Wait()
	t.tasks.Go(func() { t.records.Run(ctx) })
	t.tasks.Go(func() { t.archiver.RunEvidence(ctx, t.flush) })
	t.tasks.Go(func() { t.probes.Run(ctx) })
	defer t.probes.Close()
	t.tasks.Go(func() { t.archiver.RunRecords(ctx) })
	defer p.cfg.Views.End()
	t.run(ctx)
}

// What happens between two seconds is looked at at once, and what comes within
// the window after it together at its end. Routes are followed sooner: one
// commit holds all that a service's routes turn to, and a deploy waits for its
// view.
const (
	window      = 50 * time.Millisecond
	routeWindow = 2 * time.Millisecond
)

func (t *term) run(ctx context.Context) {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	rerouted := t.lead.RoutesChanged()
	var gathered <-chan time.Time // nil: nothing happened
	var looked time.Time          // when what happened between two seconds was published last
	gather := func() {
		if gathered == nil {
			gathered = time.After(window - min(window, time.Since(looked)))
		}
	}
	for {
		select { // the end of the term, or of a second, or something between two
		case <-ctx.Done():
			return
		case <-tick.C:
			t.second(ctx)
		case <-rerouted:
			rerouted = t.lead.RoutesChanged()
			gathered = time.After(routeWindow - min(routeWindow, time.Since(looked)))
		case <-t.hurried:
			gather()
		case <-gathered:
			gathered = nil
			t.between(ctx)
			looked = time.Now()
		}
	}
}

// hurry has what is urgent published within the window.
func (t *term) hurry() { notify.Signal(t.hurried) }

func (p *Plane) set(t *term) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.term = t
	p.changed.Notify()
}

func (p *Plane) current() *term {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.term
}

// Standing is one instance as a person asks for it.
type Standing struct {
	evaluate.Standing
	// At is when its verdict or rule changed last; zero where it never did.
	At time.Time
	// Said is what it says of its dependencies, one line each, with what that
	// counts for.
	Said []string
	// Findings on its service's capability profile, one line each, with what to do.
	Findings []string
	// Declared are the classes of evidence that the profile names.
	Declared eligibility.Profile
	// Served is its weight in the view, in thousandths; 0 where it is not in it.
	Served int
	// Stats sums its recent requests.
	Stats outcome.Stats
}

// Standings are a service's instances, by identity. False says that nothing is
// known: this control does not lead, or has only just begun to.
func (p *Plane) Standings(name string) ([]Standing, bool) {
	t := p.current()
	if t == nil {
		return nil, false
	}
	t.mu.Lock()
	all, published := t.eval.Standings(name), t.eval.View(name)
	said, findings, declared := t.said(name), t.findings(name), t.settings.declared(name).Profile
	for i := range all {
		all[i].Account.Classes = t.tellProbes(all[i].ID, name, all[i].Account.Classes)
	}
	t.mu.Unlock()
	out := make([]Standing, len(all))
	for i, s := range all {
		out[i] = Standing{Standing: s, At: t.records.ChangedAt(name, s.ID), Said: said[s.ID], Findings: findings, Declared: declared}
		out[i].Stats = t.ingest.RecentStats(s.Handle)
		if published == nil {
			continue
		}
		if e, in := published.Endpoint(s.ID); in {
			out[i].Served = e.Weight
		}
	}
	tellTogether(out, published)
	return out, true
}

// tellTogether says of instances that have more than the ramp leaves them why
// that is: where nobody is past it, each has its whole weight.
func tellTogether(all []Standing, published *view.Service) {
	if published == nil {
		return
	}
	of := map[string]int{} // :: revision → in rotation
	for _, s := range all {
		if s.Served > 0 {
			of[s.Revision]++
		}
	}
	for i := range all {
		s := &all[i]
		if s.Account.Ramp == "" || s.Served <= max(s.Weight*s.Ramp/view.FullWeight, 1) {
			continue
		}
		why := fmt.Sprintf("all %d are new together", of[s.Revision])
		if slices.ContainsFunc(published.Marks, func(m view.ZoneMark) bool { return m.DegradedConfidence && m.Zone == s.Zone }) {
			why = "health is disregarded in its zone"
		}
		s.Account.Next = fmt.Sprintf("time: whole weight meanwhile, since %s (by the ramp alone %s)", why, s.Account.Ramp)
	}
}

// View is what is published of a service; nil is nothing yet.
func (p *Plane) View(name string) (out *view.Service) {
	p.locked(func(t *term) { out = t.eval.View(name) })
	return out
}

// locked calls f with the current term locked. It returns false if there is no term.
func (p *Plane) locked(f func(*term)) bool {
	t := p.current()
	if t == nil {
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	f(t)
	return true
}
