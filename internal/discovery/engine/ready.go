package engine

import (
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/view"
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
