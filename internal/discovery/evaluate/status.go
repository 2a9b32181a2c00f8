package evaluate

import (
	"cmp"
	"iter"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/discovery/assemble"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/shiftback"
	"github.com/fairlead-platform/fairlead/view"
)

// InstanceStatus is an instance's health as shown to operators.
type InstanceStatus struct {
	registry.Instance
	Verdict          view.Verdict
	Rule             eligibility.Rule
	Weight           int // traffic weight, 0 to 1000, not counting slow start
	Ramp             int // fraction of Weight that slow start allows, in thousandths
	Explanation      eligibility.Explanation
	Flaps            int // times its health moved it in or out of rotation in the last ten minutes
	Freshness        eligibility.Freshness
	QuarantinedUntil int64 // tick at which quarantine ends; 0 if not quarantined
	HealthUnknown    bool  // no recent evidence shows whether it can serve
	Duplicate        bool  // views omit it, because another source's instance at its address takes precedence
	// OnlyProbesFail is set if probes have ejected it, and no other signal says that it fails.
	OnlyProbesFail      bool
	ServesDespiteProbes bool // see [Condition]
	// OnTrial and FailuresUnconfirmed are as in [eligibility.State].
	OnTrial, FailuresUnconfirmed bool
}

// Status returns an instance's status, and whether the instance exists.
func (e *Evaluator) Status(numericID uint32) (InstanceStatus, bool) {
	x := e.instances[numericID]
	if x == nil {
		return InstanceStatus{}, false
	}
	return x.status(e.now, true), true
}

func (inst *instance) status(now int64, explain bool) InstanceStatus {
	params := inst.params()
	st := InstanceStatus{
		Instance: inst.record, Verdict: viewVerdicts[inst.state.Verdict], Rule: inst.state.Rule,
		Weight: int(inst.state.Weight), Ramp: int(inst.state.SlowStartWeight(params)), Flaps: inst.state.Flaps.Recent(now),
		Freshness: inst.state.Freshness(params, now), HealthUnknown: inst.state.HealthUnknown(params, now), Duplicate: inst.duplicate,
		OnTrial: inst.state.OnTrial(), FailuresUnconfirmed: inst.state.FailuresUnconfirmed(params, now),
	}
	if r := st.Rule; r == eligibility.FailingProbes || r == eligibility.ProbeConnectionRefused || r == eligibility.NoProbePassed {
		standing := inst.state.Standing(params)
		st.OnlyProbesFail = standing.ProbesFail && standing.SignalsAgainst == 1
		st.ServesDespiteProbes = inst.state.ServesDespiteProbes(params, now)
	}
	if explain {
		st.Explanation = inst.state.Explain(params, now)
	}
	if inst.state.Quarantine.Until > now {
		st.QuarantinedUntil = inst.state.Quarantine.Until
	}
	return st
}

// ServiceHealth gives read-only access to a service's instances, until the evaluator is next changed.
type ServiceHealth struct {
	service *service
	now     int64
}

var unknownService service

// Health returns the health of a service. An unknown service has no instances.
func (e *Evaluator) Health(name string) ServiceHealth {
	return ServiceHealth{cmp.Or(e.services[name], &unknownService), e.now}
}

// InstanceState gives read-only access to an instance, until the evaluator is next changed.
type InstanceState struct {
	Record     *registry.Instance
	State      *eligibility.State
	Overridden bool
	instance   *instance
}

// RequestsSucceed reports whether an instance that is not eligible has served requests recently, with few errors.
func (s InstanceState) RequestsSucceed() bool {
	return s.State.Standing(s.instance.params()).RequestsSucceed
}

// FailsCheck reports whether the instance's latest probes have failed, whatever its verdict.
func (s InstanceState) FailsCheck() bool { return s.State.FailsCheck(s.instance.params()) }

// Recovering reports whether probes have ejected the instance, and no signal is against it any more.
func (s InstanceState) Recovering() bool {
	return s.State.Rule == eligibility.FailingProbes && s.State.Standing(s.instance.params()).SignalsAgainst == 0
}

// HealthUnknown reports whether there is no recent evidence about one of the service's instances.
func (h ServiceHealth) HealthUnknown(s InstanceState) bool {
	return s.State.HealthUnknown(s.instance.params(), h.now)
}

// Len returns the number of the service's instances, including those that are gone but not removed yet.
func (h ServiceHealth) Len() int { return len(h.service.instances) }

// Find returns the record of the instance with the given ID, or nil; see [Evaluator.Instance].
func (h ServiceHealth) Find(id string) *registry.Instance {
	if i, found := h.service.search(id); found {
		return &h.service.instances[i].record
	}
	return nil
}

// Records iterates over the read-only records of the service's instances, sorted by ID. Instances may be changed
// meanwhile, but not added or removed.
func (h ServiceHealth) Records(yield func(*registry.Instance) bool) {
	for _, x := range h.service.instances {
		if !yield(&x.record) {
			return
		}
	}
}

// Instances returns the service's instances, sorted by ID.
func (h ServiceHealth) Instances() iter.Seq[InstanceState] {
	return func(yield func(InstanceState) bool) {
		for _, x := range h.service.instances {
			if !yield(InstanceState{&x.record, &x.state, x.overridden, x}) {
				return
			}
		}
	}
}

// Statuses iterates over the status of the service's instances, sorted by ID. Explanations take most of the
// time, and are included only if explain is set.
func (h ServiceHealth) Statuses(explain bool) iter.Seq[InstanceStatus] {
	return func(yield func(InstanceStatus) bool) {
		for _, x := range h.service.instances {
			if !yield(x.status(h.now, explain)) {
				return
			}
		}
	}
}

// FirstUnhealthy returns the status of an instance that should be serving but is not in rotation. It
// prefers one that has a verdict. ok is false if there is none.
func (h ServiceHealth) FirstUnhealthy() (_ InstanceStatus, ok bool) {
	var first *instance
	for _, x := range h.service.instances {
		saysLess := first == nil || first.state.Rule == eligibility.Standby ||
			first.state.Rule == eligibility.Starting && x.state.Rule != eligibility.Standby
		if !x.record.Gone && !x.record.Terminating && !x.duplicate && !x.state.InRotation() && saysLess {
			first = x
		}
	}
	if first == nil {
		return InstanceStatus{}, false
	}
	return first.status(h.now, true), true
}

// ActiveGuards returns the fraction guard's state for each of the service's request groups and zones
// that has too few healthy instances.
func (h ServiceHealth) ActiveGuards() []assemble.ActiveGuard {
	return h.service.assembler.ActiveGuards()
}

// VerdictCounts returns the number of the service's instances with each verdict.
func (h ServiceHealth) VerdictCounts() map[view.Verdict]int {
	out := map[view.Verdict]int{}
	for _, x := range h.service.instances {
		if !x.duplicate {
			out[viewVerdicts[x.state.Verdict]]++
		}
	}
	return out
}

// ByZone counts the service's instances and healthy instances in each zone that has any.
func (h ServiceHealth) ByZone() map[string]shiftback.Health {
	out := map[string]shiftback.Health{}
	for _, x := range h.service.instances {
		if x.record.Gone || x.duplicate {
			continue
		}
		zone := out[x.record.Zone]
		var in assemble.Instance
		if x.service.fillViewInput(&in, x); (in.EverReady || in.Unproven) && !in.Terminating && !in.Overridden && !in.Standby {
			if zone.Instances++; in.Verdict != view.Ineligible {
				zone.Healthy++
			}
		}
		out[x.record.Zone] = zone
	}
	return out
}

// BlockedEjections counts the service's failing instances by the rule that keeps them in rotation.
func (h ServiceHealth) BlockedEjections() map[eligibility.EjectionBlocker]int {
	out := map[eligibility.EjectionBlocker]int{}
	for _, x := range h.service.instances {
		if b := x.state.EjectionBlocker(x.params(), h.now); b != eligibility.NotBlocked {
			out[b]++
		}
	}
	return out
}

// SlowInstances returns the sorted numeric IDs of the service's instances that were found to be slow and
// have not recovered.
func (h ServiceHealth) SlowInstances() []uint32 {
	return h.instancesIn(groupSlow)
}

// FailingInstances is like SlowInstances for those that were ejected because their requests fail.
func (h ServiceHealth) FailingInstances() []uint32 {
	return h.instancesIn(groupFailing)
}

func (h ServiceHealth) instancesIn(g healthGroup) (numericIDs []uint32) {
	if h.service.counts[g] == 0 {
		return nil
	}
	for _, x := range h.service.instances {
		if x.healthGroups()[g] {
			numericIDs = append(numericIDs, x.record.NumericID)
		}
	}
	slices.Sort(numericIDs)
	return numericIDs
}

// StaleCounts returns how many of the service's instances in rotation lack recent evidence, and the
// total in rotation.
func (h ServiceHealth) StaleCounts() (stale, inRotation int) {
	return h.service.counts[groupStale], h.service.counts[groupInRotation]
}

// ReceivedSignals returns the health signals ever received for the service's instances, by kind of source.
// It includes a kind only if one of its instances has run long enough for every enabled signal to arrive.
func (h ServiceHealth) ReceivedSignals() map[registry.Source]eligibility.SignalSet {
	s, out := h.service, map[registry.Source]eligibility.SignalSet{}
	var received [len(sourceKinds)]eligibility.SignalSet
	var conclusive [len(sourceKinds)]bool
	for _, x := range s.instances {
		received[x.sourceKind] = received[x.sourceKind].With(x.state.ReceivedSignals())
		from := max(x.state.RegisteredAt, s.signalsChangedAt)
		if x.record.Listening && !x.record.Terminating && !x.record.Gone && h.now-from > int64(s.contract.StaleAfter) {
			conclusive[x.sourceKind] = true
		}
	}
	for i, source := range sourceKinds {
		if conclusive[i] {
			out[source] = received[i]
		}
	}
	return out
}

// Flapping returns how often health signals moved the service's instances in or out of rotation in the
// last ten minutes, and how many instances are quarantined for doing so too often.
func (h ServiceHealth) Flapping() (changes, quarantined int) {
	for _, x := range h.service.instances {
		changes += x.state.Flaps.Recent(h.now)
		if x.state.Quarantine.Until > h.now {
			quarantined++
		}
	}
	return changes, quarantined
}
