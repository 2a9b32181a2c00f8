package evaluate

import (
	"cmp"
	"iter"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
)

// WarmupTicks is how long [Rebuild] only collects evidence for an instance whose saved state is older
// than the evidence. Successes are batched, so the first few ticks overstate failures.
const WarmupTicks = 20

// Rebuild adds the instances to e with their saved states, which are keyed by numeric ID, and then
// applies ticks, which must be in order. With the states of the latest verdict changes, this
// reproduces the leader's verdicts. If recent evidence was lost, the saved verdicts apply until more
// arrives.
func Rebuild(e *Evaluator, instances []registry.Instance, savedStates map[uint32]*eligibility.State, ticks iter.Seq[evidence.Tick]) {
	for _, row := range instances {
		e.Restore(row, savedStates[row.NumericID])
	}
	for t := range ticks {
		e.ReplayTick(t)
	}
	e.EndReplay(e.now)
}

// Restore is the first step of [Rebuild] for one instance. It may be repeated during the replay, with a later state.
func (e *Evaluator) Restore(inst registry.Instance, savedState *eligibility.State) {
	e.SetInstance(inst, savedState)
	if x := e.instances[inst.NumericID]; savedState != nil {
		x.state.CatchUpSlowStart(x.params(), e.now)
	}
}

// ReplayTick is the second step of [Rebuild] for one tick.
func (e *Evaluator) ReplayTick(t evidence.Tick) {
	e.rebuildTick = cmp.Or(e.rebuildTick, t.Number)
	e.Advance(t)
}

// EndReplay ends a rebuild. If the ticks up to lastTick were lost, it advances without their evidence.
func (e *Evaluator) EndReplay(lastTick int64) {
	e.rebuildTick = 0
	e.Advance(evidence.Tick{Number: lastTick})
}

// isWarmingUp reports whether a rebuild has too little evidence yet to update s.
func (e *Evaluator) isWarmingUp(s *eligibility.State) bool {
	return s.EvaluatedAt < e.rebuildTick-1 && e.now < e.rebuildTick+WarmupTicks && s.Rule != eligibility.Starting
}

// ServiceContract is the health contract by which a service is evaluated.
type ServiceContract struct {
	eligibility.Contract
	ChangedAt int64 // last tick under the previous contract; 0 if this evaluator has had no other
}

// Contracts returns the health contract of every service.
func (e *Evaluator) Contracts() map[string]ServiceContract {
	out := make(map[string]ServiceContract, len(e.services))
	for name, s := range e.services {
		out[name] = ServiceContract{s.contract, s.contractChangedAt}
	}
	return out
}

// State returns an instance's state, or nil. It is read-only, and valid until e is next changed.
func (e *Evaluator) State(numericID uint32) *eligibility.State {
	if x := e.instances[numericID]; x != nil {
		return &x.state
	}
	return nil
}

// PlanReplacement returns the transition that gives an instance a rebuilt state. ok is false if the
// verdict and rule would not change. The instance must exist.
func (e *Evaluator) PlanReplacement(numericID uint32, rebuilt *eligibility.State) (t Transition, ok bool) {
	x := e.instances[numericID]
	old, s := &x.state, x.service
	next, ok := old.Replacement(x.params(), *rebuilt, e.now)
	if !ok {
		return t, false
	}
	ch := eligibility.Change{
		From: old.Verdict, FromRule: old.Rule, FromWeight: old.Weight, To: next.Verdict, Rule: next.Rule, Weight: next.Weight,
		Quarantined: next.Rule == eligibility.Quarantined && next.Quarantine.Until > e.now,
	}
	return Transition{Service: s.name, Instance: x.record.ID, NumericID: numericID, Tick: e.now, Change: ch, State: next, params: x.params()}, true
}

// Replace applies a transition that PlanReplacement has just returned.
func (e *Evaluator) Replace(t Transition) {
	x := e.instances[t.NumericID]
	x.state = t.State
	e.instanceChanged(x, e.now+1)
}
