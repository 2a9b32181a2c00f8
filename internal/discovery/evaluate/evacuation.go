package evaluate

import (
	"maps"

	"github.com/fairlead-platform/fairlead/internal/discovery/assemble"
	"github.com/fairlead-platform/fairlead/internal/model/shiftback"
	"github.com/fairlead-platform/fairlead/view"
)

// SetZoneLimits limits the traffic to evacuated zones in all views. It does not affect verdicts.
func (e *Evaluator) SetZoneLimits(limits assemble.ZoneLimits) {
	if maps.Equal(e.zoneLimits, limits) {
		return
	}
	e.zoneLimits = limits
	for name := range e.services {
		e.dirty[name] = true
	}
}

// ZoneLimits returns the limits that were last set.
func (e *Evaluator) ZoneLimits() assemble.ZoneLimits { return e.zoneLimits }

// ZoneHealth counts a service's instances and healthy instances in each zone that has any.
func (e *Evaluator) ZoneHealth(name string) map[string]shiftback.Health {
	out := map[string]shiftback.Health{}
	for _, x := range e.instancesOf(name) {
		if x.record.Gone {
			continue
		}
		h := out[x.record.Zone]
		if in := x.service.viewInput(x); (in.EverReady || in.Unproven) && !in.Terminating && !in.Overridden && !in.Standby {
			if h.Instances++; in.Verdict != view.Ineligible {
				h.Healthy++
			}
		}
		out[x.record.Zone] = h
	}
	return out
}
