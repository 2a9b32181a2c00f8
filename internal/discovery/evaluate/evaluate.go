// Package evaluate applies ticks of evidence to all instances and builds each service's view from the
// resulting verdicts.
//
// Evaluation is incremental: a tick visits only instances that have new evidence or a timer due. The
// package has no clock or I/O. The caller supplies ticks, commits the returned transitions and then
// publishes the views.
package evaluate

import (
	"maps"
	"slices"
	"unique"

	"github.com/fairlead-platform/fairlead/internal/discovery/assemble"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/view"
)

// Evaluator maintains each instance's health verdict and each service's endpoint list (view) in
// memory. It advances in one-second ticks. [Rebuild] restores it after a leader change.
type Evaluator struct {
	Version view.Version // region, incarnation and epoch for new views; Counter is unused
	Epoch   view.Epoch
	// Prober returns a prober's name for explanations. If nil, its numeric ID is shown.
	Prober func(handle uint32) string
	// Shedding is set while overload delays non-urgent changes. Views that omit some are flagged.
	Shedding bool

	instances       evidence.HandleMap[instance]
	services        map[string]*service // keyed by name
	due             map[int64][]uint32  // numeric IDs of the instances to evaluate, by tick
	now             int64
	leaderSince     int64           // the current leader's first tick
	counter         uint64          // last view version, shared by all services so that none is reused
	touched         map[string]bool // services whose view may have changed
	lastTransitions int             // number of transitions in the previous tick
}

// instance is the evaluator's state for one registered instance.
type instance struct {
	service    *service
	row        registry.Instance
	overridden bool  // ejected by an operator
	stale      bool  // its entry in service.members is out of date
	index      int32 // in service.members
	state      eligibility.State
	due        int64 // next evaluation tick, or 0
	listed     int64 // its key in Evaluator.due; not listed if in the past
}

// New returns an empty Evaluator that stamps its views with v and e, and starts at second now+1.
func New(v view.Version, e view.Epoch, now int64) *Evaluator {
	return &Evaluator{
		Version: v, Epoch: e, now: now,
		services: map[string]*service{}, due: map[int64][]uint32{}, touched: map[string]bool{},
	}
}

// Now returns the number of the last second (tick) that was evaluated.
func (e *Evaluator) Now() int64 { return e.now }

// Transition is a change of one instance's verdict, or of the rule behind it.
type Transition struct {
	Service, Instance string
	Handle            uint32
	Tick              int64
	eligibility.Change
	// State is the state after the change. Rebuilds start from it.
	State eligibility.State
	// Ready reports whether the instance entered rotation for the first time.
	Ready  bool
	params *eligibility.Params
}

// Explain describes the transition. The text is built on demand so that formatting does not delay
// mass changes.
func (t *Transition) Explain() eligibility.Explanation { return t.State.Explain(t.params, t.Tick) }

// SetService sets a service's health contract and minimum healthy fraction. Its instances are
// reevaluated in the next second.
func (e *Evaluator) SetService(name string, c eligibility.Contract, g assemble.GuardPolicy) {
	s := e.service(name)
	if s.profileSince == 0 || s.params.Profile != c.Profile {
		s.profileSince = e.now
	}
	lastTraffic := s.params.LastTraffic
	s.params, s.assembler.Policy = eligibility.Prepare(c), g
	s.params.ProberName, s.params.LeaderSince, s.params.LastTraffic = e.Prober, e.leaderSince, lastTraffic
	for _, x := range s.instances {
		e.schedule(x.row.Handle, x, e.now+1)
	}
	s.needsRebuild = true
	e.touched[name] = true
}

// SetRoute sets the revisions included in a service's view. No view is published before the first
// call, because an unknown route must not look like an intentionally empty service.
func (e *Evaluator) SetRoute(r routetable.Route) {
	s := e.service(r.Service)
	s.route, s.routed, s.routeChanged, s.tags, s.shares = r, true, true, r.Tags(), r.Shares()
	e.touched[r.Service] = true
}

// SetAttributes sets the policy settings that are published with a service's endpoints. The evaluator
// adds the route's tags and traffic shares, and the minimum healthy fraction.
func (e *Evaluator) SetAttributes(name string, a view.Attributes) {
	e.service(name).declared = a
	e.touched[name] = true
}

// Callers returns the callers that a service's policy allows. An empty list allows all.
func (e *Evaluator) Callers(name string) []string {
	if s := e.services[name]; s != nil {
		return s.declared.Callers
	}
	return nil
}

// RemoveService deletes a service with its instances and view.
func (e *Evaluator) RemoveService(name string) {
	for _, x := range e.instancesOf(name) {
		e.instances.Set(x.row.Handle, nil)
	}
	delete(e.services, name)
	delete(e.touched, name)
}

// service returns the state of the named service, creating it if needed.
func (e *Evaluator) service(name string) *service {
	s := e.services[name]
	if s == nil {
		s = &service{name: name, region: e.Version.Region, params: eligibility.Prepare(eligibility.Default())}
		s.route.Service = name
		e.services[name] = s
	}
	return s
}

// SetInstance adds or updates an instance. A new instance starts from recorded, if that is not nil.
func (e *Evaluator) SetInstance(row registry.Instance, recorded *eligibility.State) {
	x := e.instances.Get(row.Handle)
	s := e.service(row.Service)
	if x == nil {
		x = &instance{service: s, state: eligibility.State{RegisteredAt: e.now + 1, Ready: row.EverReady}}
		if recorded != nil {
			x.state = *recorded
		}
		e.instances.Set(row.Handle, x)
		s.instances, s.needsRebuild = append(s.instances, x), true
	}
	row.EverReady = row.EverReady || x.state.Ready
	// Thousands of rows share these few strings.
	row.Service, row.Revision, row.Host, row.Zone = s.name, unique.Make(row.Revision).Value(), unique.Make(row.Host).Value(), unique.Make(row.Zone).Value()
	s.needsRebuild = s.needsRebuild || row.Revision != x.row.Revision || row.Zone != x.row.Zone
	x.row = row
	s.removalConfirmed = false
	s.invalidate(x)
	e.schedule(row.Handle, x, e.now+1)
	e.touched[row.Service] = true
}

// ApplyExit ejects an exited instance without waiting for the once-per-second evaluation. It returns
// false if the instance is unknown, has not exited, or changed verdict in the last evaluation.
func (e *Evaluator) ApplyExit(row registry.Instance) (t Transition, ok bool) {
	x := e.instances.Get(row.Handle)
	if x == nil || !row.Gone || x.state.Since >= e.now {
		return Transition{}, false
	}
	e.SetInstance(row, nil)
	s := x.service
	ch, _, due := x.state.Evaluate(s.params, x.facts(), e.now)
	e.schedule(row.Handle, x, due)
	return Transition{
		Service: s.name, Instance: x.row.ID, Handle: row.Handle, Tick: e.now, Change: ch, State: x.state, params: s.params,
	}, true
}

// ApplyEarly ejects an instance without waiting for the next tick if the refused connections in r
// warrant it, and otherwise changes nothing. After an ejection, the next tick must also contain r,
// which is not applied twice.
func (e *Evaluator) ApplyEarly(r evidence.TickRow) (t Transition, ejected bool) {
	x := e.instances.Get(r.Instance)
	if x == nil || x.state.EvaluatedAt > e.now || x.state.Verdict == eligibility.Ineligible || x.state.Rule == eligibility.Starting {
		return t, false
	}
	s, next := x.service, x.state
	ch, _, due := next.Advance(s.params, r.Evidence, x.facts(), e.now+1)
	if ch.To != eligibility.Ineligible || !ch.Rule.IsHardFailure() && !ch.Quarantined {
		return t, false
	}
	x.state = next
	e.schedule(r.Instance, x, due)
	s.invalidate(x)
	e.touched[s.name] = true
	return Transition{
		Service: s.name, Instance: x.row.ID, Handle: r.Instance, Tick: e.now + 1, Change: ch, State: x.state, params: s.params,
	}, true
}

// Touch marks a service's view as possibly changed.
func (e *Evaluator) Touch(name string) { e.touched[name] = true }

// RemoveInstance deletes an instance.
func (e *Evaluator) RemoveInstance(handle uint32) {
	x := e.instances.Get(handle)
	if x == nil {
		return
	}
	e.instances.Set(handle, nil)
	s := x.service
	s.instances, s.needsRebuild = slices.DeleteFunc(s.instances, func(y *instance) bool { return x == y }), true
	e.touched[s.name] = true
}

// ProbeHints reports whether an instance is still starting, and whether it has enough traffic to be
// evaluated without probes.
func (e *Evaluator) ProbeHints(handle uint32) (starting, enoughTraffic bool) {
	x := e.instances.Get(handle)
	if x == nil {
		return false, false
	}
	return x.state.Rule == eligibility.Starting, x.state.HasEnoughTraffic(x.service.params, e.now)
}

// PortEvidence reports whether an instance recently accepted connections, and whether it refused any.
func (e *Evaluator) PortEvidence(handle uint32) (answers, refuses bool) {
	if x := e.instances.Get(handle); x != nil {
		return x.state.PortEvidence(e.now)
	}
	return false, false
}

// ConfirmRemoval records that the service's most recently updated instance is verified to be gone. If
// no endpoint is left, the view is marked empty, so that clients drop their cached endpoints.
func (e *Evaluator) ConfirmRemoval(name string) { e.service(name).removalConfirmed = true }

// ServiceOf returns the name of an instance's service, and whether the instance is known.
func (e *Evaluator) ServiceOf(handle uint32) (string, bool) {
	if x := e.instances.Get(handle); x != nil {
		return x.service.name, true
	}
	return "", false
}

// SetOperatorEjected sets or clears an operator's override that keeps an instance out of rotation.
func (e *Evaluator) SetOperatorEjected(handle uint32, ejected bool) {
	if x := e.instances.Get(handle); x != nil && x.overridden != ejected {
		x.overridden = ejected
		e.schedule(handle, x, e.now+1)
	}
}

// schedule sets the second at which instance x is next evaluated. If x is already queued for an
// earlier one, it is requeued only then, because new evidence postpones most evaluations repeatedly.
func (e *Evaluator) schedule(handle uint32, x *instance, at int64) {
	if x.due = at; x.listed <= e.now || at < x.listed {
		x.listed = at
		e.due[at] = append(e.due[at], handle)
	}
}

// Advance applies one second of health evidence, unless it was already applied, and returns the
// verdict changes. The caller must store them before publishing views.
func (e *Evaluator) Advance(t evidence.Tick) (out []Transition) {
	if t.Number <= e.now {
		return nil
	}
	if t.NewLeader || t.Number > e.now+1 { // lost ticks must not make signals stale
		e.setLeaderSince(t.Number)
	}
	e.now = t.Number
	if e.lastTransitions > 0 { // avoid repeated growth during mass changes
		out = make([]Transition, 0, min(e.lastTransitions, maxPreallocated))
	}
	defer func() { e.lastTransitions = len(out) }()
	for i := range t.Rows {
		h := t.Rows[i].Instance
		if x := e.instances.Get(h); x != nil {
			if params := x.service.params; params.Profile.Outcomes && len(t.Rows[i].Outcomes) > 0 {
				params.LastTraffic = t.Number
			}
			out = e.evaluate(h, x, t.Rows[i].Evidence, out)
		}
	}
	handles := e.due[t.Number]
	delete(e.due, t.Number)
	slices.Sort(handles)
	for _, h := range handles {
		x := e.instances.Get(h)
		switch {
		case x == nil || x.listed != t.Number: // removed or rescheduled
		case x.due == t.Number: // not already evaluated above
			out = e.evaluate(h, x, eligibility.Evidence{}, out)
		case x.due > t.Number:
			e.schedule(h, x, x.due)
		}
	}
	return out
}

// setLeaderSince records the second at which health data resumed after a leader change or a gap.
func (e *Evaluator) setLeaderSince(at int64) {
	e.leaderSince = at
	for _, s := range e.services {
		s.params.LeaderSince = at
	}
}

// maxPreallocated limits the initial capacity of the list of one second's verdict changes.
const maxPreallocated = 1000

// scheduleHorizon is the furthest ahead, in seconds, that an instance's evaluation is scheduled.
const scheduleHorizon = 4 * 3600

// evaluate applies ev to instance x, whose numeric ID is h, and appends any verdict change to out.
func (e *Evaluator) evaluate(h uint32, x *instance, ev eligibility.Evidence, out []Transition) []Transition {
	if x.state.EvaluatedAt >= e.now { // already covered by a recorded transition or ApplyEarly
		if x.due <= e.now {
			e.schedule(h, x, x.state.EvaluatedAt+1)
		}
		return out
	}
	s := x.service
	wasReady := x.state.Ready
	ch, changed, due := x.state.Advance(s.params, ev, x.facts(), e.now)
	if x.due <= e.now {
		x.due = 0
	}
	if due <= e.now+scheduleHorizon {
		e.schedule(h, x, max(due, e.now+1))
	}
	if !changed {
		return out
	}
	s.invalidate(x)
	e.touched[s.name] = true
	if ch.From == ch.To && ch.FromRule == ch.Rule && !ch.Quarantined {
		return out // weight changes affect the view but are not transitions
	}
	ready := !wasReady && x.state.Ready
	x.row.EverReady = x.row.EverReady || ready
	return append(out, Transition{
		Service: s.name, Instance: x.row.ID, Handle: h, Tick: e.now, Change: ch,
		State: x.state, Ready: ready, params: s.params,
	})
}

func (x *instance) facts() eligibility.Facts {
	return eligibility.Facts{Exited: x.row.Gone, LeaseExpired: x.row.Expired, OperatorEjected: x.overridden}
}

// Touched returns the sorted names of the services whose views may have changed since the last call.
func (e *Evaluator) Touched() []string {
	names := slices.Sorted(maps.Keys(e.touched))
	clear(e.touched)
	return names
}
