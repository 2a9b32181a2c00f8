// Package evaluate holds the table of instances. It applies ticks of evidence to them, and builds each
// service's view from the resulting verdicts.
//
// Evaluation is incremental: a tick visits only instances that have new evidence or a timer due. The
// package has no clock or I/O. The caller supplies ticks, stores the returned transitions and
// publishes the views.
package evaluate

import (
	"maps"
	"reflect"
	"slices"
	"unique"

	"github.com/fairlead-platform/fairlead/internal/base/prefetch"
	"github.com/fairlead-platform/fairlead/internal/discovery/assemble"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// Evaluator holds the instances of some services, and computes their verdicts and views, one tick at a time.
// Its state is in memory only; [Rebuild] restores it after a leader change. It is not safe for concurrent use.
type Evaluator struct {
	Version view.Version // copied to each new view, which gets its own Counter
	Epoch   view.Epoch   // details of the epoch numbered Version.Epoch
	// ProberName returns a prober's name for explanations. If nil, its numeric ID is shown.
	ProberName func(numericID uint32) string
	// Shedding is true during overload. Views published while changes are delayed then have Shed set.
	Shedding bool
	// InstanceCounts is used by HealthyPercent. It may be nil.
	InstanceCounts InstanceCounts
	// MayHandOver reports whether the address of an instance that stops during an exclusive handover may
	// stay in the view. If it is nil, none does.
	MayHandOver func(registry.Instance) bool
	// OnCondition, if set, is called when an instance's condition changes.
	OnCondition func(*registry.Instance, Condition)

	zoneLimits assemble.ZoneLimits
	// Publish reuses these. It copies the endpoints only if it publishes them all.
	viewInputs []assemble.Instance
	endpoints  []view.Endpoint

	instances       map[uint32]*instance // by numeric ID
	services        map[string]*service  // keyed by name
	queue           map[int64][]uint32   // numeric IDs of the instances to evaluate, by tick
	now             int64                // last evaluated tick
	resumeTick      int64                // first tick after the last leader change or gap in the evidence
	rebuildTick     int64                // first tick of the Rebuild in progress, or 0
	viewCounter     uint64               // Counter of the latest view; shared by all services, so never reused
	dirty           map[string]bool      // services whose view may have changed
	dirtyAtTick     map[string]bool      // likewise, by a change that can wait for the next tick
	lastTransitions int                  // number of transitions in the previous tick
	revoked         []string             // revoked identities, as sorted ROLE/NAME
}

// instance is the evaluator's state for one registered instance. It is the largest part of a leader's memory, so what
// few instances need belongs in a table of their service, or behind a pointer.
type instance struct {
	service     *service
	record      registry.Instance
	sourceKind  uint8                // index into sourceKinds
	overridden  bool                 // ejected by an operator
	duplicate   bool                 // see service.markDuplicates
	calledReady bool                 // see Evaluator.SetReportedReady
	condition   Condition            // as last reported
	groups      healthGroups         // in which service.counts includes it
	standing    eligibility.Standing // of state, as of the last call to service.invalidate
	state       eligibility.State
	dueTick     int64 // when to evaluate it next, or 0
	queuedTick  int64 // when Evaluator.queue next visits it; may precede dueTick
}

// New returns an empty Evaluator whose first tick is lastTick+1. Its views carry the given version
// and epoch.
func New(version view.Version, epoch view.Epoch, lastTick int64) *Evaluator {
	return &Evaluator{
		Version: version, Epoch: epoch, now: lastTick,
		services: map[string]*service{}, queue: map[int64][]uint32{}, dirty: map[string]bool{},
		instances: map[uint32]*instance{}, dirtyAtTick: map[string]bool{},
	}
}

// Now returns the number of the last tick that was evaluated.
func (e *Evaluator) Now() int64 { return e.now }

// Transition is a change of one instance's verdict, of the rule behind it, or of the routes that it fails.
type Transition struct {
	Service, Instance string
	NumericID         uint32
	Tick              int64
	eligibility.Change
	// State is the instance's state after the change. A new leader resumes from it.
	State eligibility.State
	// FirstReady reports whether the instance entered rotation for the first time.
	FirstReady bool
	// RecomputedAfter is the tick after which evidence was replayed, if a recomputation made the change.
	RecomputedAfter int64
	params          *eligibility.Params
}

// Explain describes the transition. The text is built on demand to keep evaluation fast.
func (t *Transition) Explain() eligibility.Explanation { return t.State.Explain(t.params, t.Tick) }

// SetService sets a service's health contract and fraction guard policy. Its instances are
// reevaluated in the next tick.
func (e *Evaluator) SetService(name string, c eligibility.Contract, g policy.FractionGuard) {
	s := e.service(name)
	if s.signalsChangedAt != 0 && !reflect.DeepEqual(s.contract, c) {
		s.contractChangedAt = e.now
	}
	if s.setContract(c, e) || s.signalsChangedAt == 0 {
		s.signalsChangedAt = e.now
	}
	s.assembler.Policy = g
	s.assembler.NoRecoveryMargin = c.FollowReadiness // a failed primary must not share its successor's traffic
	for _, x := range s.instances {
		e.schedule(x.record.NumericID, x, e.now+1)
	}
	e.dirty[name] = true
}

// SetRoute sets the revisions included in a service's view. No view is published before the first
// call, because an unknown route must not look like an intentionally empty service.
func (e *Evaluator) SetRoute(r routing.Route) {
	s := e.service(r.Service)
	s.route, s.hasRoute, s.tags, s.shares = r, true, r.Tags(), r.Shares()
	e.dirty[r.Service] = true
}

// PublishTogether makes the service's next view include all changes, because its shares depend on them.
func (e *Evaluator) PublishTogether(name string) {
	e.service(name).publishTogether, e.dirty[name] = true, true
}

// SetPorts sets where a service's static and registered instances serve its further ports, unless they say
// so themselves. ports has the numbers by group, and then by port name.
func (e *Evaluator) SetPorts(name string, ports map[string]map[string]int) {
	if s := e.service(name); !reflect.DeepEqual(s.defaultPorts, ports) {
		s.defaultPorts, e.dirty[name] = ports, true
	}
}

// SetAttributes sets the policy settings that are published with a service's endpoints. The evaluator
// adds the route's tags and traffic shares, the minimum healthy fraction and the local region's health.
func (e *Evaluator) SetAttributes(name string, a view.Attributes) {
	if s := e.service(name); !viewdiff.EqualAttributes(&s.policyAttrs, &a) {
		s.policyAttrs = a
		e.dirty[name] = true
	}
}

// Attributes returns the settings that are published in a service's view.
func (e *Evaluator) Attributes(name string) view.Attributes {
	return e.Health(name).service.policyAttrs
}

// RemoveService deletes a service with its instances and view.
func (e *Evaluator) RemoveService(name string) {
	for _, x := range e.Health(name).service.instances {
		delete(e.instances, x.record.NumericID)
	}
	delete(e.services, name)
	delete(e.dirty, name)
	delete(e.dirtyAtTick, name)
}

// service returns the state of the named service, creating it if needed.
func (e *Evaluator) service(name string) *service {
	s := e.services[name]
	if s == nil {
		s = &service{name: name, unreadable: map[*instance]registry.Overruling{}}
		s.setContract(eligibility.DefaultContract(), e)
		s.route.Service = name
		e.services[name] = s
	}
	return s
}

// SetInstance adds or updates an instance, whose service cannot change. If savedState is not nil, it replaces
// the instance's state.
func (e *Evaluator) SetInstance(inst registry.Instance, savedState *eligibility.State) {
	x := e.instances[inst.NumericID]
	s := e.service(inst.Service)
	if x == nil {
		x = &instance{service: s, state: eligibility.State{RegisteredAt: e.now + 1, Ready: inst.EverReady}}
		e.instances[inst.NumericID] = x
		i, _ := s.search(inst.ID)
		s.instances = slices.Insert(s.instances, i, x)
	}
	if savedState != nil {
		x.state, x.overridden = *savedState, savedState.Rule == eligibility.OperatorEjected
	}
	inst.EverReady = inst.EverReady || x.state.Ready
	inst.Service, inst.Source = s.name, unique.Make(inst.Source).Value()
	for _, text := range [...]*string{&inst.Revision, &inst.RevisionUID, &inst.Host, &inst.Zone, &inst.Scope} {
		*text = unique.Make(*text).Value() // thousands of instances share these few strings
	}
	// A discovered instance that has left can still change, for example when its source is deleted.
	hadLeft := inst.Source != registry.Host && (x.record.Gone && inst.Gone || x.record.Terminating && inst.Terminating)
	s.removalConfirmed = s.removalConfirmed && hadLeft
	x.record, x.sourceKind = inst, uint8(max(slices.Index(sourceKinds[:], inst.Source), 0))
	s.hadMTLSInstance = s.hadMTLSInstance || inst.MTLS
	e.instanceChanged(x, e.now+1)
}

// instanceChanged makes the next view reflect a change to x, and schedules its next evaluation.
func (e *Evaluator) instanceChanged(x *instance, dueTick int64) {
	x.service.invalidate(x)
	if x.awaitsVerdict() {
		e.dirtyAtTick[x.service.name] = true
	} else {
		e.dirty[x.service.name] = true
	}
	e.schedule(x.record.NumericID, x, dueTick)
	e.updateCondition(x)
}

// awaitsVerdict reports whether the instance is a deployed one that can get no traffic before the next tick.
func (inst *instance) awaitsVerdict() bool {
	if r := &inst.record; r.Source != registry.Host || r.EverReady || r.Terminating || inst.service.published == nil {
		return false
	}
	published, _ := inst.service.published.Endpoint(inst.record.ID)
	return !published.InRotation()
}

// Condition holds the facts about an instance that other components follow.
type Condition struct {
	InRotation    bool // by its verdict, and no operator overrides that
	HealthUnknown bool // its verdict is unknown
	Starting      bool
	HalfOpen      bool // it was ejected, and gets limited traffic to test its recovery
	// EnoughTraffic means that it could be evaluated without probes. A static instance never can, because no
	// source reports the loss of its machine.
	EnoughTraffic bool
	// KnownDown means that its source or its clients confirm that it cannot serve. That includes a static
	// address that has never served, since nothing says that probers should reach it.
	KnownDown bool
	// ServesDespiteProbes means that its requests succeed, although all of its probes fail.
	ServesDespiteProbes bool
}

func (inst *instance) currentCondition(now int64) Condition {
	r, s, p := &inst.record, &inst.state, inst.params()
	return Condition{
		InRotation: s.InRotation() && !inst.overridden, HealthUnknown: s.Verdict == eligibility.Unknown, Starting: s.Rule.IsStarting(),
		EnoughTraffic: !p.Static && s.HasEnoughTraffic(p, now),
		KnownDown:     r.Gone || r.Terminating || r.Expired || p.Static && !s.Ready || s.FailsWithoutProbers(p),

		ServesDespiteProbes: s.ServesDespiteProbes(p, now), HalfOpen: s.Rule == eligibility.HalfOpen,
	}
}

func (e *Evaluator) updateCondition(x *instance) {
	if e.OnCondition == nil {
		return
	}
	if c := x.currentCondition(e.now); c != x.condition {
		x.condition = c
		e.OnCondition(&x.record, c)
	}
}

// Condition returns the condition of an instance, which must exist. OnCondition reports the changes from it.
func (e *Evaluator) Condition(numericID uint32) Condition {
	x := e.instances[numericID]
	x.condition = x.currentCondition(e.now)
	return x.condition
}

// Instance returns the record of an instance, or nil. It is read-only, and follows later changes.
func (e *Evaluator) Instance(numericID uint32) *registry.Instance {
	if x := e.instances[numericID]; x != nil {
		return &x.record
	}
	return nil
}

// ApplyExit ejects an instance that is gone, without waiting for the next tick. It returns false if the instance
// is unknown or not gone, if it has that verdict already, or if it was ejected ahead of that tick.
func (e *Evaluator) ApplyExit(numericID uint32) (t Transition, ok bool) {
	x := e.instances[numericID]
	if x == nil || !x.record.Gone || x.state.Rule == eligibility.Exited || x.state.Since > e.now {
		return Transition{}, false
	}
	tick := max(e.now, x.state.Since+1) // the history holds one change per instance and tick
	ch, _, due := x.state.Evaluate(x.params(), x.forcedEjection(), tick)
	e.instanceChanged(x, due)
	return x.transition(tick, ch), true
}

// EjectEarly ejects an instance between ticks if its evidence shows a hard failure, such as refused
// connections, or leads to quarantine. Otherwise it changes nothing.
//
// After an ejection, the caller must include the same evidence in the next tick's data, so that a
// replay sees it. It is not applied twice.
func (e *Evaluator) EjectEarly(r evidence.InstanceEvidence) (t Transition, ejected bool) {
	x := e.instances[r.Instance]
	if x == nil || x.state.EvaluatedAt > e.now || x.state.Verdict == eligibility.Ineligible || x.state.Rule == eligibility.Starting {
		return t, false
	}
	next := x.state
	ch, _, due := next.Advance(x.params(), r.Evidence, x.forcedEjection(), e.now+1)
	if ch.To != eligibility.Ineligible || !ch.Rule.IsHardFailure() && !ch.Quarantined {
		return t, false
	}
	x.state = next
	e.instanceChanged(x, due)
	return x.transition(e.now+1, ch), true
}

// MarkDirty records that a service's view may have changed and needs publishing.
func (e *Evaluator) MarkDirty(name string) { e.dirty[name] = true }

// RemoveInstance deletes an instance.
func (e *Evaluator) RemoveInstance(numericID uint32) {
	x := e.instances[numericID]
	if x == nil {
		return
	}
	delete(e.instances, numericID)
	s := x.service
	i, _ := s.search(x.record.ID)
	s.instances = slices.Delete(s.instances, i, i+1)
	s.setGroups(x, healthGroups{})
	delete(s.unreadable, x)
	e.dirty[s.name] = true
}

// ConfirmRemoval records that an instance of the service is verified to be gone. If no endpoint is
// left, the view tells clients to drop their cached endpoints. A change in any other instance clears
// the confirmation.
func (e *Evaluator) ConfirmRemoval(serviceName string) {
	e.service(serviceName).removalConfirmed = true
}

// SetOperatorEjected sets or clears an operator's override that keeps an instance out of rotation.
// The next view withdraws the instance, and its verdict follows in the next tick.
func (e *Evaluator) SetOperatorEjected(numericID uint32, ejected bool) {
	if x := e.instances[numericID]; x != nil && x.overridden != ejected {
		x.overridden, e.dirty[x.service.name] = ejected, true
		e.instanceChanged(x, e.now+1)
	}
}

// schedule sets the tick at which an instance is next evaluated.
func (e *Evaluator) schedule(numericID uint32, x *instance, tick int64) {
	// New evidence postpones most evaluations repeatedly. To save work, an instance that is queued
	// for an earlier tick stays there, and Advance requeues it.
	if x.dueTick = tick; x.queuedTick <= e.now || tick < x.queuedTick {
		x.queuedTick = tick
		e.queue[tick] = append(e.queue[tick], numericID)
	}
}

// Advance applies one tick's evidence and returns the resulting transitions. It ignores the evidence about
// instances that it does not have, and a tick that was already applied.
func (e *Evaluator) Advance(t evidence.Tick) (out []Transition) {
	if t.Number <= e.now {
		return nil
	}
	if t.NewLeader || t.Number > e.now+1 { // lost ticks must not make signals stale
		e.resumeTick = t.Number
		maps.DeleteFunc(e.queue, func(tick int64, _ []uint32) bool { return tick < t.Number })
		for _, s := range e.services {
			for _, params := range s.params {
				params.LeaderSince = t.Number
			}
		}
	}
	e.now = t.Number
	if e.lastTransitions > 0 { // avoid repeated growth during mass changes
		out = make([]Transition, 0, min(e.lastTransitions, maxPreallocatedTransitions))
	}
	defer func() { e.lastTransitions = len(out) }()
	maps.Copy(e.dirty, e.dirtyAtTick)
	clear(e.dirtyAtTick)
	for r, x := range prefetch.Each(t.Instances, func(r *evidence.InstanceEvidence) *instance { return e.instances[r.Instance] }) {
		if x != nil {
			if e.rebuildTick != 0 && x.state.HasNoEvidence() { // it may be newer than the start of the replay
				x.state.RegisteredAt = max(x.state.RegisteredAt, t.Number)
			}
			if own := x.params(); own.LastTraffic != t.Number && own.Profile.Outcomes && len(r.Outcomes) > 0 {
				for _, params := range x.service.params {
					params.LastTraffic = t.Number
				}
			}
			out = e.evaluate(r.Instance, x, r.Evidence, out)
		}
	}
	numericIDs := e.queue[t.Number]
	delete(e.queue, t.Number)
	slices.Sort(numericIDs)
	for numericID, x := range prefetch.Each(numericIDs, func(numericID *uint32) *instance { return e.instances[*numericID] }) {
		switch h := *numericID; {
		case x == nil || x.queuedTick != t.Number: // removed or rescheduled
		case x.dueTick == t.Number: // not already evaluated above
			out = e.evaluate(h, x, eligibility.Evidence{}, out)
		case x.dueTick > t.Number:
			e.schedule(h, x, x.dueTick)
		}
	}
	return out
}

// maxPreallocatedTransitions caps the initial capacity of a tick's list of verdict changes.
const maxPreallocatedTransitions = 1000

// scheduleHorizon is the furthest ahead, in seconds, that an instance's evaluation is scheduled.
const scheduleHorizon = 4 * 3600

// evaluate applies evidence to one instance and appends its transition, if any, to out.
func (e *Evaluator) evaluate(numericID uint32, x *instance, ev eligibility.Evidence, out []Transition) []Transition {
	if x.state.EvaluatedAt >= e.now { // already covered by a recorded transition or EjectEarly
		if x.dueTick <= e.now {
			e.schedule(numericID, x, x.state.EvaluatedAt+1)
		}
		return out
	}
	s := x.service
	if e.isWarmingUp(&x.state) {
		x.state.Observe(x.params(), ev, e.now)
		e.schedule(numericID, x, e.rebuildTick+WarmupTicks)
		return out
	}
	wasReady := x.state.Ready
	ch, changed, due := x.state.Advance(x.params(), ev, x.forcedEjection(), e.now)
	if x.dueTick <= e.now {
		x.dueTick = 0
	}
	if len(x.state.Routes) > 0 {
		s.hasRouteStates = true
	}
	if due <= e.now+scheduleHorizon {
		e.schedule(numericID, x, max(due, e.now+1))
	}
	if e.updateCondition(x); !changed && x.state.Standing(x.params()) == x.standing {
		return out
	}
	ready := !wasReady && x.state.Ready
	x.record.EverReady = x.record.EverReady || ready
	s.invalidate(x)
	e.dirty[s.name] = true
	if ch.From == ch.To && ch.FromRule == ch.Rule && !ch.Quarantined && !ch.Routes {
		return out // weight changes affect the view but are not transitions
	}
	t := x.transition(e.now, ch)
	t.FirstReady = ready
	return append(out, t)
}

// transition describes the change that led to the instance's current state.
func (inst *instance) transition(tick int64, ch eligibility.Change) Transition {
	return Transition{
		Service: inst.service.name, Instance: inst.record.ID, NumericID: inst.record.NumericID, Tick: tick,
		Change: ch, State: inst.state, params: inst.params(),
	}
}

// forcedEjection returns the conditions, such as an exit, that eject the instance despite its health.
func (inst *instance) forcedEjection() eligibility.ForcedEjection {
	return eligibility.ForcedEjection{
		Exited: inst.record.Gone, LeaseExpired: inst.record.Expired, OperatorEjected: inst.overridden,
		Listening: inst.record.Listening, Distrusted: inst.record.Distrusted,
	}
}

// TakeIfDirty reports whether a service's view may have changed since the last call.
func (e *Evaluator) TakeIfDirty(name string) bool {
	dirty := e.dirty[name]
	delete(e.dirty, name)
	return dirty
}

// Dirty returns the services whose views may have changed, sorted.
func (e *Evaluator) Dirty() []string { return slices.Sorted(maps.Keys(e.dirty)) }
