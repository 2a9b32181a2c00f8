// Package engine runs service discovery on the leader. It applies the changes that sources report and, once per
// second, the evidence about the instances' health. It computes verdicts, publishes views and records the transitions.
//
// Services are divided between shards, each of which is one goroutine that prefers urgent work to ticks and queries.
// Frequent readers use the summaries that the shards publish. See docs/adr/0098.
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
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/bucket"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/discovery/assemble"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/inventory"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/view"
)

// Term is one replica's period as leader (see leader.Term). It is safe for concurrent use.
type Term interface {
	Epoch() view.Epoch
	// Commit writes atomically, unless leadership was lost. With no writes it only checks that.
	Commit(ctx context.Context, writes []store.Write) error
	table.Tables
	// StoreOutage returns how long the store has been unavailable, or zero.
	StoreOutage() time.Duration
	// ShareBacklog passes what the store lacks to the next leader, which gets it from InheritedBacklog.
	ShareBacklog(ctx context.Context, encode func() []byte)
	InheritedBacklog() []byte
}

// Deployments is the deployment state that the engine reads. It is safe for concurrent use.
type Deployments interface {
	inventory.Deployments
	// TakeRouteChanges returns the routes of the services that may have changed since the last call, or
	// every route if all is set.
	TakeRouteChanges(all bool) routing.Changes
	// RoutesChanged returns a channel that is closed when a route next changes.
	RoutesChanged() <-chan struct{}
	// IsActive reports whether the service exists and is not being deleted.
	IsActive(service string) bool
	// IsWithheld reports whether the service's route is held back after a restore.
	IsWithheld(service string) bool
	// IsExposed reports whether an operator has exposed the service.
	IsExposed(service string) bool
	// GatewayListeners returns the addresses at which clients should reach gateways.
	GatewayListeners() routing.GatewayListeners
	// ViewAttributes returns a with the protocol, labels and gateways of the service, if it is
	// deployed. A change in the service counts as a change of its route.
	ViewAttributes(service string, a view.Attributes, gateways routing.GatewayListeners) view.Attributes
	// Activators returns those of the gateways' listeners that can wake the service.
	Activators(service string, gateways routing.GatewayListeners) []string
	// FailoverGateways returns the listeners through which the service's direct clients may reach other
	// regions, or a sentence that explains why there are none.
	FailoverGateways(service string, gateways routing.GatewayListeners) (addresses []string, cause string)
	// InstanceCounts implements [evaluate.InstanceCounts].
	InstanceCounts(service, revision string) (desired, reached int, ok bool)
	// HasInstancesOnExcludedHosts reports whether a routed revision still has an instance placed on a
	// revoked or retired host. A change counts as a change of the route.
	HasInstancesOnExcludedHosts(service string) bool
	// ReadinessCheck returns the revision's readiness probe. Its type is empty if probers cannot run it.
	ReadinessCheck(service, revision string) fleet.NetworkCheck
}

// Leader gives the engine access to the current leadership term and to the state of deployments.
type Leader interface {
	Term
	Deployments
}

// Publisher sends views to subscribers, in order and without waiting for them. BeginTerm and
// EndTerm mark a period of leadership. See viewwatch.Watch.
type Publisher interface {
	BeginTerm(view.Epoch)
	Publish(*view.Service, viewdiff.ChangeKind)
	// Forget drops a service's published view.
	Forget(service string)
	EndTerm()
}

// AckTracker reports how far subscribers are behind the published views. See acks.Tracker.
type AckTracker interface {
	// StaleCallers returns the clients whose cached views may still list one of the instances.
	StaleCallers(service string, instances []string) routing.StaleCallers
	// SlowPropagationByService describes, by service, where endpoint removals reach clients too slowly.
	SlowPropagationByService() map[string]string
	// SampleLoad measures how backed up the sending of views has been since the previous call.
	SampleLoad() slo.Load
	// SetShedding announces the delay applied to non-urgent updates during overload. Zero ends it.
	SetShedding(window time.Duration, reason string)
}

// Config configures an Engine. Store, Bucket, Sources, Publisher and Acks are required.
type Config struct {
	// OnUnlisted, if set, is called for the services to which a gateway sends requests in report mode.
	OnUnlisted func(authz.Use)
	// OnDeadlock, if set, is called when a shard has not responded for a minute.
	OnDeadlock func()

	// Region is published in every view and endpoint. It may be empty.
	Region string
	Store  store.Store
	Bucket bucket.Bucket
	// Retention limits the history and evidence in Bucket.
	Retention history.Retention
	// Sources returns the sources of instances for a leadership term.
	Sources func(Leader) []source.Source
	// Publisher sends views to subscribed clients.
	Publisher Publisher
	// Acks tracks which views the clients have acknowledged.
	Acks AckTracker
	// Revocations returns the revoked identities, as sorted ROLE/NAME, and a channel that is closed when
	// they next change. It may be nil.
	Revocations func() ([]string, <-chan struct{})
	// Federation holds the peers, evacuations and region signal. It may be nil.
	Federation *federation.Holder
	// Gateways returns the gateways' latest reports. It may be nil.
	Gateways func() []routing.GatewayState
	// Now returns the wall-clock time. It does not pace ticks. The default is time.Now.
	Now     func() time.Time
	Logger  *slog.Logger         // optional
	Metrics *prometheus.Registry // optional
}

// Engine tracks instances, evaluates their health and publishes views. It is active only while this
// control-plane replica is the leader. It is safe for concurrent use.
type Engine struct {
	lastStream atomic.Uint64            // numbers the outcome streams
	settings   atomic.Pointer[settings] // those of the latest term

	cfg Config
	log *slog.Logger

	recomputing sync.Mutex // see rebuild.Leader

	// replica holds a standby's state, or nil. A term takes it, and puts back nil when it ends.
	replica chan *replica
	state   atomic.Pointer[leaderState] // nil until this replica is the leader and has loaded its state
	changed notify.Broadcast

	ejectionLatency *prometheus.HistogramVec
	tickDuration    prometheus.Histogram
}

// New returns an Engine that is idle until Run is called.
func New(cfg Config) *Engine {
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	cfg.Federation = cmp.Or(cfg.Federation, &federation.Holder{})
	cfg.Bucket, cfg.Retention = bucket.Bounded(cfg.Bucket), cfg.Retention.WithDefaults()
	e := &Engine{cfg: cfg, log: cfg.Logger, tickDuration: newTickHistogram(), ejectionLatency: newEjectionLatencyHistogram()}
	e.replica = make(chan *replica, 1)
	if e.replica <- nil; cfg.Metrics != nil {
		cfg.Metrics.MustRegister(e.tickDuration, e.ejectionLatency, newProberCollector(e), newCollector(e), newStateCollector(e))
	}
	return e
}

// Run runs discovery for one leadership term, until ctx is done.
func (e *Engine) Run(ctx context.Context, leadership Term, deployments Deployments) {
	l := struct {
		Term
		Deployments
	}{leadership, deployments}
	t := e.startTerm(ctx, l, <-e.replica)
	defer func() { e.replica <- nil }()
	if t == nil {
		return // leadership was lost during the rebuild
	}
	defer t.tasks.Wait()
	storing, stopStoring := context.WithCancel(context.WithoutCancel(ctx)) // it outlasts the shards' last changes
	defer stopStoring()
	t.tasks.Go(func() { t.records.Run(storing) })
	t.tasks.Go(func() { l.ShareBacklog(storing, func() []byte { return t.records.Backlog(l.Epoch(), t.LastTick()) }) })
	t.tasks.Go(func() { t.archiver.RunEvidenceFlusher(storing, t.archiveDue) })
	e.cfg.Publisher.BeginTerm(t.inputs.Load().epoch)
	defer e.cfg.Publisher.EndTerm()
	var publishing sync.WaitGroup
	defer publishing.Wait()
	for _, sh := range t.shards {
		publishing.Go(func() { sh.run(ctx) })
	}
	t.feed.Start(ctx, &t.tasks)
	<-t.sync(false)
	t.queryAll(func(sh *shard) { sh.publisher.publish(true) })
	t.announce(true)

	e.setLeaderState(t)
	defer e.setLeaderState(nil)
	defer t.probes.Close()
	t.tasks.Go(func() { t.probes.Run(ctx) })
	t.tasks.Go(func() { t.archiver.RunHistoryArchiver(ctx) })
	if e.cfg.OnDeadlock != nil {
		t.tasks.Go(func() { watch(ctx, func() { t.queryAll(func(*shard) {}) }, e.cfg.OnDeadlock) })
	}
	publishing.Go(func() { t.runFlushes(ctx) })
	publishing.Go(func() { t.runSyncs(ctx) })
	t.runTicks(ctx)
}

// setLeaderState sets the state used while this replica leads, and wakes goroutines that wait for a
// change. ls is nil when leadership ends.
func (e *Engine) setLeaderState(ls *leaderState) {
	e.state.Store(ls)
	e.changed.Notify()
}

// Publishing reports whether this replica leads and has published the first views of its term.
func (e *Engine) Publishing() bool { return e.currentLeaderState() != nil }

func (e *Engine) currentLeaderState() *leaderState { return e.state.Load() }

// ProbeDoubt is a reason to doubt the failure of an instance that only probes have ejected.
type ProbeDoubt uint8

const (
	NoDoubt         ProbeDoubt = iota
	ProbersCutOff              // its probers reach none of their targets, so the fault may be theirs
	RequestsSucceed            // it still serves requests
)

// InstanceStatus describes an instance's health for operators.
type InstanceStatus struct {
	evaluate.InstanceStatus
	// ChangedAt is when the verdict or its reason last changed, or zero.
	ChangedAt time.Time
	// SelfReports describes each reported dependency and its effect.
	SelfReports []string
	// SignalWarnings describes health signals that are enabled but not received, or vice versa.
	SignalWarnings []string
	// FailingCheck names the check and its result if a prober's latest probe failed.
	FailingCheck string
	// ProbeDoubt is set only by [Engine.VisitVerdicts].
	ProbeDoubt ProbeDoubt
	// EnabledSignals has those of the service's health contract that the instance's source can supply.
	EnabledSignals eligibility.SignalSet
	// PublishedWeight is the routing weight sent to clients, in thousandths; 0 if it is not listed.
	PublishedWeight int
	// WeightUnknown is set if it has served, and a new leader has yet to publish its service. Clients may then be using it,
	// with the weight that the previous leader gave it.
	WeightUnknown bool
	// FailingRoutes is as published in the instance's [view.Endpoint].
	FailingRoutes string
	// RequestStats summarizes the instance's recent requests.
	RequestStats outcome.Stats
	// Evacuation is empty unless an evacuation of its zone affects the instance.
	Evacuation EvacuationEffect
}

// InstanceStatuses returns a service's instances, sorted by ID. It returns false if this replica is
// not the leader or is still loading its state.
func (e *Engine) InstanceStatuses(name string) ([]InstanceStatus, bool) {
	return instanceStatuses(e, name, true)
}

// InstanceVerdicts is like InstanceStatuses, but is much faster because it leaves out the explanations,
// self-reports, warnings and request statistics.
func (e *Engine) InstanceVerdicts(name string) ([]InstanceStatus, bool) {
	return instanceStatuses(e, name, false)
}

// VisitVerdicts is for readers of many services. It calls visit for each of a service's instances, with only the
// embedded status set. visit runs on a shard, so it must be quick, and must not retain its argument.
func (e *Engine) VisitVerdicts(name string, visit func(*InstanceStatus)) (ok bool) {
	return e.query(name, func(sh *shard) {
		var s InstanceStatus
		for s.InstanceStatus = range sh.eval.Health(name).Statuses(false) {
			s.ProbeDoubt = sh.probeDoubt(&s.InstanceStatus)
			s.HealthUnknown = s.HealthUnknown || sh.tickCount == 0 && s.Rule == eligibility.Starting // this leader has evaluated nothing yet
			visit(&s)
		}
	})
}

func (sh *shard) probeDoubt(s *evaluate.InstanceStatus) ProbeDoubt {
	revisionServes := func(t RevisionTraffic) bool { // gRPC's xDS clients do not say which instance they called
		return t.Revision == s.Revision && t.UnattributedRequests > 0 && t.Errors < minUnattributedErrorFraction*t.Requests
	}
	switch {
	case !s.OnlyProbesFail || s.Gone || s.Terminating:
	case s.ServesDespiteProbes, slices.ContainsFunc(sh.summaries.get(s.Service).traffic, revisionServes):
		return RequestsSucceed
	case sh.probes.ProbersCutOff(s.NumericID):
		return ProbersCutOff
	}
	return NoDoubt
}

func instanceStatuses(e *Engine, name string, explain bool) (out []InstanceStatus, ok bool) {
	t := e.currentLeaderState()
	var published *view.Service
	var zoneLimits assemble.ZoneLimits
	var awaitsFirstView bool
	if t == nil || !t.shardOf(name).query(func(sh *shard) {
		out, published, zoneLimits = sh.instanceStatuses(name, explain), cmp.Or(sh.eval.View(name), &view.Service{}), sh.eval.ZoneLimits()
		awaitsFirstView = sh.eval.View(name) == nil && sh.isSettling()
	}) {
		return nil, false
	}
	changedAt := t.records.ChangedAt(name)
	for i := range out {
		endpoint, _ := published.Endpoint(out[i].ID)
		out[i].ChangedAt, out[i].PublishedWeight = changedAt[out[i].NumericID], endpoint.Weight
		out[i].FailingRoutes = endpoint.FailingRoutes
		out[i].WeightUnknown = awaitsFirstView && out[i].EverReady && !out[i].Gone
	}
	explainSkippedSlowStart(out, published)
	explainEvacuation(out, published, zoneLimits)
	return out, true
}

func (sh *shard) instanceStatuses(name string, explain bool) []InstanceStatus {
	out := make([]InstanceStatus, 0, sh.eval.Health(name).Len())
	for s := range sh.eval.Health(name).Statuses(explain) {
		out = append(out, InstanceStatus{InstanceStatus: s, EnabledSignals: sh.inputs.declaredSignals(name, s.Source)})
	}
	if !explain {
		return out
	}
	signals := signalRouter{sh}
	dependencies, findings := sh.services.get(name).contract.Dependencies, signals.warnings(name)
	for i := range out {
		s := &out[i]
		s.Explanation.Signals = signals.appendProberInfo(s.Instance, s.Explanation.Signals)
		s.Explanation.Reason, s.FailingCheck = sh.describeVerdict(s.InstanceStatus), sh.probes.FailingCheck(s.NumericID)
		s.SelfReports, s.SignalWarnings = describeSelfReport(sh.inventory.Readiness(&s.Instance), dependencies), findings
		s.RequestStats = sh.ingest.RecentStats(s.NumericID)
	}
	return out
}

// describeVerdict returns the reason for an instance's verdict, and names the check if it fails one.
func (sh *shard) describeVerdict(s evaluate.InstanceStatus) string {
	reason := sh.overrides.explain(&s.Instance, s.Rule, s.Explanation.Reason)
	report := sh.inventory.Readiness(&s.Instance).SelfReport
	if i := slices.IndexFunc(report.Dependencies, func(d fleet.DependencyReport) bool { return isCause(report, d) }); i >= 0 {
		reason += "; it reports that " + describeCause(report.Dependencies[i])
	}
	check := sh.probes.FailingCheck(s.NumericID)
	switch {
	case check == "":
		return reason
	case s.Rule == eligibility.Serving && s.Explanation.Blocker == eligibility.NotBlocked:
		reason = "too few reliable probes have failed to eject it"
	}
	return reason + "; it fails the check " + check
}

// explainSkippedSlowStart adds a note to each instance that gets more traffic than slow start would
// allow. This happens, for example, when all instances are new.
func explainSkippedSlowStart(statuses []InstanceStatus, published *view.Service) {
	inRotation := map[string]int{} // by revision
	for _, s := range statuses {
		if s.PublishedWeight > 0 {
			inRotation[s.Revision]++
		}
	}
	for i := range statuses {
		s := &statuses[i]
		if s.Explanation.SlowStart == "" || s.PublishedWeight <= max(s.Weight*s.Ramp/view.FullWeight, 1) {
			continue
		}
		reason := fmt.Sprintf("all %d instances are new", inRotation[s.Revision])
		if inRotation[s.Revision] == 1 {
			reason = "it is the only instance"
		}
		if slices.ContainsFunc(published.Zones, func(m view.ZoneStatus) bool { return m.DegradedConfidence && m.Zone == s.Zone }) {
			reason = "too few instances in its zone are healthy"
		}
		weight := "full"
		if s.PublishedWeight < view.FullWeight {
			weight = "a higher"
		}
		s.Explanation.Next = fmt.Sprintf("slow start skipped: at %s weight because %s (otherwise %s)", weight, reason, s.Explanation.SlowStart)
	}
}

// Kinds of stored records.
var (
	KindContract = kind.Define(kind.Of[eligibility.Contract]{ // by service
		Name: ownership.ContractKind, Default: eligibility.DefaultContract, Check: eligibility.Contract.Validate,
	})
	KindGuard         = kind.Define(kind.Of[guardedZonesDocument]{Name: "guard", Uncached: true}) // ejections that need approval, by service
	KindTombstone     = kind.Define(kind.Of[tombstone]{Name: "tombstone", Uncached: true})        // by service
	KindIDReservation = kind.Define(kind.Of[reservedIDs]{Name: "handles", Uncached: true})        // the numeric instance IDs reserved so far
	KindUsualErrors   = kind.Define(kind.Of[usualErrors]{Name: "usual-errors", Uncached: true})   // one record
)

// Readiness describes whether an instance may receive traffic under its health contract.
type Readiness struct {
	Ready bool
	// EverReady is true if the instance has been in rotation.
	EverReady bool
	// HealthUnknown is true if there is no recent evidence.
	HealthUnknown bool
	// HalfOpen is true if the instance was ejected, and is ready only for limited traffic that tests its recovery.
	HalfOpen bool
	// Overridden is true if an operator keeps the instance out of rotation, so that it has no verdict
	// on its health.
	Overridden bool
	// Standby is true if the instance is not ready, and the service follows readiness.
	Standby bool
	Reason  string // set unless Ready
}

// Readiness returns an instance's readiness. An instance in rotation stays ready if its evidence
// stops arriving.
func (e *Engine) Readiness(service, instance string) Readiness {
	r := Readiness{HealthUnknown: true, Reason: "discovery is still starting"}
	t := e.currentLeaderState()
	if t == nil {
		return r
	}
	if x, _ := t.index.Get(instance); x.InRotation && x.Service == service {
		return Readiness{Ready: true, EverReady: true, HealthUnknown: x.HealthUnknown, HalfOpen: x.HalfOpen}
	}
	t.shardOf(service).query(func(sh *shard) { r = sh.readiness(sh.eval.Health(service).Find(instance)) })
	return r
}

func (sh *shard) readiness(x *registry.Instance) Readiness {
	if x == nil {
		return Readiness{HealthUnknown: true, Reason: "the instance is not registered yet"}
	}
	s := sh.eval.State(x.NumericID)
	switch _, overridden := sh.overrides.lookup(x); {
	case overridden || s.Rule == eligibility.OperatorEjected: // the verdict lags by one tick
		return Readiness{EverReady: x.EverReady, Overridden: true, Reason: "an operator took it out of rotation"}
	case s.InRotation():
		return Readiness{Ready: true, EverReady: true, HealthUnknown: s.Verdict == eligibility.Unknown, HalfOpen: s.Rule == eligibility.HalfOpen}
	}
	status, _ := sh.eval.Status(x.NumericID) // last, because the explanation is expensive
	return Readiness{
		HealthUnknown: s.Rule == eligibility.Starting && s.Probes.Last == 0 && (s.Self.At == 0 || s.HealthySince != 0),
		EverReady:     x.EverReady, Standby: s.Rule == eligibility.Standby, Reason: string(status.Verdict) + ": " + sh.describeVerdict(status),
	}
}

// Changed returns a channel that is closed at the next verdict change, published route change or
// leadership change.
func (e *Engine) Changed() <-chan struct{} { return e.changed.Wait() }

const (
	deadlockCheckInterval = 5 * time.Second
	deadlockChecks        = 12 // a count rather than a duration, so that a paused process is not affected
)

// watch calls ping repeatedly, and onDeadlock if that does not return for a minute. Otherwise it returns when ctx is
// done. The leader's lease is renewed without the shards, so a standby would never notice the deadlock.
func watch(ctx context.Context, ping, onDeadlock func()) {
	for ctx.Err() == nil {
		returned := make(chan struct{})
		go func() {
			ping()
			close(returned)
		}()
		for checks, waiting := 1, true; waiting && retry.Sleep(ctx, deadlockCheckInterval); checks++ {
			select {
			case <-returned:
				waiting = false
			default:
				if checks == deadlockChecks {
					onDeadlock()
					return
				}
			}
		}
	}
}
