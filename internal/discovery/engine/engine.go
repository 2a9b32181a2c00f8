// Package engine runs service discovery on the leader. Once per second it collects instances from the
// sources and evidence about their health, computes verdicts, records the transitions and publishes
// views.
//
// Clients and gateways route by these views, and rollouts wait for the verdicts. The network servers
// that feed and query the [Engine] are in other packages.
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

// Term is one replica's period as leader (see leader.Term). It is safe for concurrent use.
type Term interface {
	Epoch() view.Epoch
	// Commit writes atomically, unless leadership was lost. With no writes it only checks that.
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
	// HasService reports whether any record of the service exists.
	HasService(service string) bool
	// IsActive reports whether the service exists and is not being deleted.
	IsActive(service string) bool
	// StoppingSlots returns the service's slots that are recorded as about to stop.
	StoppingSlots(service string) []string
	// Excluded reports whether the host is revoked or retired.
	Excluded(host string) bool
	// Evicted reports whether the service lost serving instances on an excluded host that are not
	// replaced yet. A change advances the sequence that Routes returns.
	Evicted(service string) bool
	// ReadyPath returns the path of the revision's readiness check, or "" if it has none.
	ReadyPath(service, revision string) string
}

// Leader gives the engine access to the current leadership term and to the state of deployments.
type Leader interface {
	Term
	Deployments
}

// Publisher sends services' endpoint lists (views) to subscribers, in order and without waiting for
// them. Begin and End mark a period of leadership. See viewwatch.Watch.
type Publisher interface {
	Begin(view.Epoch)
	Publish(*view.Service, viewdiff.ChangeKind)
	Forget(service string)
	End()
}

// AckTracker reports how far subscribers are behind the published views. See acks.Tracker.
type AckTracker interface {
	// StaleCallers returns the callers whose views may still name one of the instances.
	StaleCallers(service string, instances []string) routing.StaleCallers
	// MissedObjectives describes, by service, where endpoint removals reach clients too slowly.
	MissedObjectives() map[string]string
	// Load returns the backlog since the previous call.
	Load() slo.Load
	// SetShedding announces how long overload delays non-urgent changes; zero means it is over.
	SetShedding(window time.Duration, reason string)
}

// noSubscribers is the no-op Publisher and AckTracker.
type noSubscribers struct{}

func (noSubscribers) Begin(view.Epoch)                           {}
func (noSubscribers) Publish(*view.Service, viewdiff.ChangeKind) {}
func (noSubscribers) Forget(string)                              {}
func (noSubscribers) Load() slo.Load                             { return slo.Load{} }
func (noSubscribers) SetShedding(time.Duration, string)          {}
func (noSubscribers) StaleCallers(string, []string) routing.StaleCallers {
	return routing.StaleCallers{}
}
func (noSubscribers) MissedObjectives() map[string]string { return nil }
func (noSubscribers) End()                                {}

// Config configures an Engine. Store, Bucket and Sources are required.
type Config struct {
	// Region is published in every view and endpoint. It may be empty.
	Region string
	Store  store.Store
	Bucket bucket.Bucket
	// Sources returns the sources of instances for a leadership term.
	Sources func(Leader) []source.Source
	// Views receives published views. It may be nil.
	Views Publisher
	// Acks tracks the subscribers of Views; nil means that there are none.
	Acks AckTracker
	// Now is used only to number a cluster's first tick and for displayed timestamps. The default is
	// time.Now.
	Now func() time.Time
	// Logger is optional.
	Logger *slog.Logger
	// Metrics is optional.
	Metrics *prometheus.Registry
}

// Engine runs discovery on a control-plane replica. It has state only while the replica is the
// leader. It is safe for concurrent use.
type Engine struct {
	cfg Config
	log *slog.Logger

	mu      sync.Mutex
	term    *term // nil on a standby and during the rebuild
	changed notify.Broadcast

	detectionLatency *prometheus.HistogramVec // nil without Config.Metrics
}

// New returns an Engine that is idle until Run is called.
func New(cfg Config) *Engine {
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.Views == nil {
		cfg.Views = noSubscribers{}
	}
	if cfg.Acks == nil {
		cfg.Acks = noSubscribers{}
	}
	cfg.Bucket = history.BoundedBucket(cfg.Bucket)
	e := &Engine{cfg: cfg, log: cfg.Logger}
	if cfg.Metrics != nil {
		e.detectionLatency = newDetectionHistogram(cfg.Metrics)
		cfg.Metrics.MustRegister(newProberCollector(e), newCollector(e), newStateCollector(e))
	}
	return e
}

// Run runs discovery for one leadership term, until ctx is done.
func (e *Engine) Run(ctx context.Context, leadership Term, deployments Deployments) {
	l := struct {
		Term
		Deployments
	}{leadership, deployments}
	t := e.startTerm(ctx, l)
	if t == nil {
		return // leadership was lost during the rebuild
	}
	e.setTerm(t)
	defer e.setTerm(nil)
	defer t.tasks.Wait()
	t.tasks.Go(func() { t.records.Run(ctx) })
	t.tasks.Go(func() { t.archiver.RunEvidence(ctx, t.flush) })
	t.tasks.Go(func() { t.probes.Run(ctx) })
	defer t.probes.Close()
	t.tasks.Go(func() { t.archiver.RunRecords(ctx) })
	defer e.cfg.Views.End()
	t.run(ctx)
}

// Minimum intervals between publications outside the once-per-second cycle. The first change is
// published immediately, and later ones are batched. Routes have a shorter window because they arrive
// in one commit and a rollout is waiting for them.
const (
	urgentWindow = 50 * time.Millisecond
	routeWindow  = 2 * time.Millisecond
)

// run ticks once a second and publishes urgent changes in between, until ctx is done.
func (t *term) run(ctx context.Context) {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	rerouted := t.leader.RoutesChanged()
	var flushTimer <-chan time.Time // nil if no flush is scheduled
	var lastFlush time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			t.tick(ctx)
		case <-rerouted:
			rerouted = t.leader.RoutesChanged()
			flushTimer = time.After(routeWindow - min(routeWindow, time.Since(lastFlush)))
		case <-t.urgent:
			if flushTimer == nil {
				flushTimer = time.After(urgentWindow - min(urgentWindow, time.Since(lastFlush)))
			}
		case <-flushTimer:
			flushTimer = nil
			t.flushUrgent(ctx)
			lastFlush = time.Now()
		}
	}
}

// requestFlush schedules the publication of urgent changes within urgentWindow.
func (t *term) requestFlush() { notify.Signal(t.urgent) }

func (e *Engine) setTerm(t *term) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.term = t
	e.changed.Notify()
}

func (e *Engine) currentTerm() *term {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.term
}

// InstanceStatus describes an instance's health for operators.
type InstanceStatus struct {
	evaluate.InstanceStatus
	// ChangedAt is the time of the last verdict or rule change, or zero.
	ChangedAt time.Time
	// SelfReports describes each reported dependency and its effect.
	SelfReports []string
	// Findings describes health signals that are enabled but not received, or vice versa.
	Findings []string
	// Declared lists the health signals that the service enables.
	Declared eligibility.Profile
	// PublishedWeight is the weight in the view in thousandths, or 0 if the instance is not listed.
	PublishedWeight int
	// Stats sums its recent requests.
	Stats outcome.Stats
}

// InstanceStatuses returns a service's instances, sorted by ID. It returns false if this replica is
// not the leader or is still rebuilding.
func (e *Engine) InstanceStatuses(name string) ([]InstanceStatus, bool) {
	t := e.currentTerm()
	if t == nil {
		return nil, false
	}
	t.mu.Lock()
	all, published := t.eval.Statuses(name), t.eval.View(name)
	selfReports, findings, declared := t.describeSelfReports(name), t.profileFindings(name), t.settings.declared(name).Profile
	for i := range all {
		all[i].Explanation.Signals = t.describeProbes(all[i].ID, name, all[i].Explanation.Signals)
	}
	t.mu.Unlock()
	out := make([]InstanceStatus, len(all))
	for i, s := range all {
		out[i] = InstanceStatus{InstanceStatus: s, ChangedAt: t.records.ChangedAt(name, s.ID), SelfReports: selfReports[s.ID], Findings: findings, Declared: declared}
		out[i].Stats = t.ingest.RecentStats(s.Handle)
		if published == nil {
			continue
		}
		if e, in := published.Endpoint(s.ID); in {
			out[i].PublishedWeight = e.Weight
		}
	}
	explainSkippedRamp(out, published)
	return out, true
}

// explainSkippedRamp annotates the instances whose published weight exceeds their slow start weight,
// as happens when no instance has finished slow start.
func explainSkippedRamp(all []InstanceStatus, published *view.Service) {
	if published == nil {
		return
	}
	inRotation := map[string]int{} // by revision
	for _, s := range all {
		if s.PublishedWeight > 0 {
			inRotation[s.Revision]++
		}
	}
	for i := range all {
		s := &all[i]
		if s.Explanation.Ramp == "" || s.PublishedWeight <= max(s.Weight*s.Ramp/view.FullWeight, 1) {
			continue
		}
		reason := fmt.Sprintf("all %d instances are new", inRotation[s.Revision])
		if inRotation[s.Revision] == 1 {
			reason = "it is the only instance"
		}
		if slices.ContainsFunc(published.Zones, func(m view.ZoneStatus) bool { return m.DegradedConfidence && m.Zone == s.Zone }) {
			reason = "too few instances in its zone are healthy"
		}
		s.Explanation.Next = fmt.Sprintf("ramping up: at full weight because %s (slow start would put it %s)", reason, s.Explanation.Ramp)
	}
}

// View returns a service's published view, or nil.
func (e *Engine) View(name string) (out *view.Service) {
	e.withTerm(func(t *term) { out = t.eval.View(name) })
	return out
}

// withTerm calls f with the leader's state locked. It returns false if this replica is not leading.
func (e *Engine) withTerm(f func(*term)) bool {
	t := e.currentTerm()
	if t == nil {
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	f(t)
	return true
}

// Kinds of the documents that discovery keeps in the store.
const (
	KindContract = "contract" // health contract, keyed by service
	KindPolicy   = "policy"   // policy, keyed by service
	KindGuard    = "guard"    // ejections that need an operator's approval, keyed by service
	KindHandles  = "handles"  // the range of numeric instance IDs reserved so far
)

// Readiness describes whether an instance may receive traffic under its health contract.
type Readiness struct {
	Ready bool
	// EverReady is true if the instance has been in rotation.
	EverReady bool
	// HealthUnknown is true if there is no recent evidence.
	HealthUnknown bool
	Reason        string // set unless Ready
}

// Readiness returns an instance's readiness. An instance in rotation stays ready if its evidence
// stops arriving.
func (e *Engine) Readiness(service, instance string) Readiness {
	t := e.currentTerm()
	if t == nil {
		return Readiness{HealthUnknown: true, Reason: "discovery is still starting"}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	row, known := t.reg.Get(instance)
	if !known || row.Service != service {
		return Readiness{HealthUnknown: true, Reason: "the instance is not registered yet"}
	}
	s, ok := t.eval.Status(row.Handle)
	switch {
	case !ok:
		return Readiness{HealthUnknown: true, Reason: "the instance's health has not been evaluated yet"}
	case s.Verdict.InRotation() && s.Rule != eligibility.Starting:
		return Readiness{Ready: true, EverReady: s.EverReady, HealthUnknown: s.Verdict == view.Unknown}
	}
	return Readiness{EverReady: s.EverReady, Reason: string(s.Verdict) + ": " + s.Explanation.Reason}
}

// Changed returns a channel that is closed at the next verdict change, published route change or
// leadership change.
func (e *Engine) Changed() <-chan struct{} { return e.changed.Wait() }
