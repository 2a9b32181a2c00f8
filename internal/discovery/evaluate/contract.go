package evaluate

import (
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
)

// ContractFor returns a service's health contract as it applies to the instances of one source. A signal that
// those cannot supply stays enabled for the service's other instances.
func ContractFor(c eligibility.Contract, source registry.Source) eligibility.Contract {
	c.Orchestrated, c.Static = source == registry.Orchestrator, source == registry.Static
	switch {
	case c.Static:
		c.Profile.Self, c.FollowReadiness, c.Dependencies = false, false, nil
	case c.FollowReadiness:
		c.Profile.Self, c.Ramp, c.Steps = true, 0, nil
	}
	if c.NoProbers && (c.Profile.Self || c.Static) { // another signal replaces probes
		c.Profile.Probe, c.Check = false, nil
	}
	c.Profile.Outcomes = c.Profile.Outcomes || c.Static && !c.Profile.Probe
	return c
}

// sourceKinds has one source for each distinct result of ContractFor. Leases are like hosts.
var sourceKinds = [...]registry.Source{registry.Host, registry.Orchestrator, registry.Static}

// setContract replaces the service's contract, and reports whether that changes any instance's signals.
func (s *service) setContract(c eligibility.Contract, e *Evaluator) (signalsChanged bool) {
	s.contract = c
	for i, source := range sourceKinds {
		next := eligibility.NewParams(ContractFor(c, source))
		next.ProberName, next.LeaderSince = e.ProberName, e.resumeTick
		if old := s.params[i]; old != nil {
			next.LastTraffic, signalsChanged = old.LastTraffic, signalsChanged || old.Profile != next.Profile
		}
		s.params[i] = next
	}
	return signalsChanged
}

// params returns the thresholds by which the instance is evaluated.
func (inst *instance) params() *eligibility.Params { return inst.service.params[inst.sourceKind] }
