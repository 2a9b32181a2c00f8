package engine

import (
	"cmp"
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	avoidedAlertTicks  = 5  // how long an instance must be avoided; many penalties end sooner
	avoidedExpiryTicks = 15 // how long a report applies
)

// avoidance holds the first and last tick at which clients reported that they avoid an instance.
type avoidance struct{ first, last int64 }

// recordAvoided notes the instance that a client avoids, if the load names one of its service.
func (s *serviceState) recordAvoided(l *outcome.Load, eval *evaluate.Evaluator) {
	now := eval.Now()
	if l.AvoidedInstance == "" || eval.Health(l.Service).Find(l.AvoidedInstance) == nil {
		return
	}
	if s.avoided == nil {
		s.avoided = map[string]avoidance{}
	}
	s.avoided[l.AvoidedInstance] = avoidance{cmp.Or(s.avoided[l.AvoidedInstance].first, now), now}
}

// checkAvoided raises or resolves a service's InstanceAvoided alert. It describes the first instance.
func (sh *shard) checkAvoided(name string, s *serviceState) {
	if s.avoided == nil {
		return
	}
	maps.DeleteFunc(s.avoided, func(_ string, a avoidance) bool { return sh.eval.Now()-a.last > avoidedExpiryTicks })
	for _, id := range slices.Sorted(maps.Keys(s.avoided)) {
		x, known := sh.eval.Status(cmp.Or(sh.eval.Health(name).Find(id), &registry.Instance{}).NumericID)
		lasted := s.avoided[id].last-s.avoided[id].first >= avoidedAlertTicks
		if known && lasted && !x.Terminating && x.Verdict != view.Ineligible && x.Rule != eligibility.Slow {
			sh.alerts.raise(name, condition.InstanceAvoided.Raise(
				"A client avoids instance {instance} ({name}), because its requests there fail, hang or are slow. It stays in "+
					"rotation until other clients confirm that. Run `fairlead explain {service}/{instance}`.",
				id, cmp.Or(x.Name, x.Address), name))
			return
		}
	}
	if sh.alerts.resolve(name, condition.InstanceAvoided); len(s.avoided) == 0 {
		s.avoided = nil
	}
}
