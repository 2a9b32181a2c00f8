package engine

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/discovery/assemble"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/shiftback"
	"github.com/fairlead-platform/fairlead/view"
)

// zoneOutcomes holds the recent outcomes in evacuated zones and, while there are any, those of whole services.
type zoneOutcomes map[serviceZone]outcomeCounts

const (
	outcomeDecay = 0.875 // the fraction of the counts that remains after each tick
	allZones     = "*"
)

type (
	serviceZone   struct{ service, zone string }
	outcomeCounts struct{ requests, errors float64 }
)

// record adds one tick to the outcomes in evacuated zones.
func (z zoneOutcomes) record(tick evidence.Tick, eval *evaluate.Evaluator) {
	limits := eval.ZoneLimits()
	if len(limits) == 0 {
		clear(z)
		return
	}
	for i := range tick.Instances {
		row := &tick.Instances[i]
		x := cmp.Or(eval.Instance(row.Instance), &registry.Instance{})
		var c outcomeCounts
		for _, o := range row.Outcomes {
			c.requests += float64(o.OK) + float64(o.Failed)
			c.errors += float64(o.Failed)
		}
		z.add(serviceZone{x.Service, allZones}, c)
		if _, limited := limits[x.Zone]; limited {
			z.add(serviceZone{x.Service, x.Zone}, c)
		}
	}
	for key, c := range z {
		if z[key] = (outcomeCounts{c.requests * outcomeDecay, c.errors * outcomeDecay}); c.requests < 0.1 {
			delete(z, key)
		}
	}
}

func (z zoneOutcomes) add(key serviceZone, c outcomeCounts) {
	z[key] = outcomeCounts{z[key].requests + c.requests, z[key].errors + c.errors}
}

// Census returns the health of each service that has a view, sorted by name, and the zone limits that
// those views apply. Only evacuated zones have counts of outcomes. ok is false unless this replica leads.
func (e *Engine) Census() (services []shiftback.Service, zoneLimits map[string]int, ok bool) {
	t := e.currentLeaderState()
	if t == nil {
		return nil, nil, false
	}
	zoneLimits = t.inputs.Load().federation.ZoneLimits()
	snapshot := t.leader.Snapshot()
	ok = t.queryAll(func(sh *shard) {
		for name := range sh.services {
			s := shiftback.Service{View: sh.eval.View(name), Zones: sh.eval.Health(name).ByZone()}
			if s.View == nil || s.View.Deleted {
				continue
			}
			// A view shows a new policy only after the next tick, but an operator's next command can come sooner.
			if p := table.Get(snapshot, policy.Kind, name); p.Err == nil && !reflect.DeepEqual(p.Value.Failover, sh.inputs.policy(name).Failover) {
				s.View = new(*s.View)
				if s.View.Failover, _ = sh.failover.attribute(name, p.Value); s.View.Failover.Enabled() {
					s.View.Failover.Regions[0].HealthyPercent = sh.failover.healthyPercent(name)
				}
			}
			if s.PeerProblems = sh.failover.peerProblems(name, &s.View.Failover); len(s.PeerProblems) > 0 {
				s.View = new(*s.View)
				s.View.Failover = sh.reach.Load().limit(name, s.View.Failover)
			}
			total := sh.zoneOutcomes[serviceZone{name, allZones}]
			s.Total.Requests, s.Total.Errors = total.requests, total.errors
			for zone, h := range s.Zones {
				c := sh.zoneOutcomes[serviceZone{name, zone}]
				h.Requests, h.Errors = c.requests, c.errors
				s.Zones[zone] = h
				s.Total.Instances += h.Instances
				s.Total.Healthy += h.Healthy
			}
			services = append(services, s)
		}
	})
	slices.SortFunc(services, func(a, b shiftback.Service) int { return cmp.Compare(a.View.Name, b.View.Name) })
	return services, zoneLimits, ok
}

// EvacuationEffect is how the evacuation of its zone affects an instance's traffic.
type EvacuationEffect string

const (
	Evacuated  EvacuationEffect = "evacuated"   // it receives none
	Restoring  EvacuationEffect = "restoring"   // it receives a part
	LastResort EvacuationEffect = "last-resort" // it is unaffected, because no other zone can take it
)

// explainEvacuation describes the effect of an evacuation on each instance in an evacuated zone.
func explainEvacuation(statuses []InstanceStatus, published *view.Service, limits assemble.ZoneLimits) {
	for i := range statuses {
		s := &statuses[i]
		percent, limited := limits[s.Zone]
		if !limited {
			continue
		}
		var next string
		switch e, _ := published.Endpoint(s.ID); {
		case e.RemovalReason == view.RemovedByEvacuation:
			s.Evacuation = Evacuated
			next = fmt.Sprintf("zone %s is evacuated", s.Zone)
		case e.Capped && percent > 0:
			s.Evacuation = Restoring
			next = fmt.Sprintf("zone %s is limited to %d%% of its usual traffic", s.Zone, percent)
		case e.InRotation():
			s.Evacuation = LastResort
			next = fmt.Sprintf("zone %s is evacuated, but no other zone has a healthy instance for this traffic", s.Zone)
		default:
			continue
		}
		if next += "; run `fairlead region failover status`"; s.Verdict.InRotation() {
			s.Explanation.Next = next
		} else {
			s.Explanation.Next += "; " + next
		}
	}
}
