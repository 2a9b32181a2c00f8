package engine

import (
	"math"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

// loadRouteNames returns the sorted names of the rules that lead to each service.
func loadRouteNames(snapshot *table.Snapshot) map[string][]string {
	names := map[string][]string{}
	for set := range table.All(snapshot, rules.Kind, "") {
		for _, rule := range set.Value.Rules {
			for _, b := range rule.Backends {
				list := names[b.Service]
				if i, found := slices.BinarySearch(list, rule.Name); rule.Name != "" && !found && len(list) < rules.MaxNames {
					names[b.Service] = slices.Insert(list, i, rule.Name)
				}
			}
		}
	}
	return names
}

// routeTraffic has a route's requests in each period of trafficSampleTicks, newest first. The first is incomplete.
type routeTraffic [trafficWindowTicks / trafficSampleTicks]outcome.Accumulator

// addRouteRequests is like addRequests for the parts that belong to a route.
func (s *serviceState) addRouteRequests(r *outcome.RouteReport, relayed bool) {
	if s.routeTraffic[r.Route] == nil {
		if s.routeTraffic == nil {
			s.routeTraffic = map[string]*routeTraffic{}
		}
		s.routeTraffic[r.Route] = &routeTraffic{}
	}
	for i := range r.Stats {
		x := &r.Stats[i]
		counts := canary.CountsOfStats(&x.Stats)
		if counts.Route = r.Route; x.Group != "" {
			s.analyze(x.Revision, canary.Group(x.Group), counts, relayed)
		} else if s.routeTraffic[r.Route][0].Add(&x.Stats); relayed {
			s.analyze(x.Revision, canary.Relayed, counts, false)
		}
	}
}

// rotateRouteTraffic starts a new period, and forgets idle routes.
func (s *serviceState) rotateRouteTraffic() {
	for name, t := range s.routeTraffic {
		copy(t[1:], t[:])
		if t[0] = (outcome.Accumulator{}); *t == (routeTraffic{}) {
			delete(s.routeTraffic, name)
		}
	}
}

// RouteStatus describes a service's requests for the routing rules with one name.
type RouteStatus struct {
	evaluate.RouteHealth
	Requests RequestRates // in the last 20 to 30 seconds
}

// Routes returns the status of a service's named routes, sorted by name, or nil if this replica is not the leader.
func (e *Engine) Routes(service string) (out []RouteStatus) {
	if t := e.currentLeaderState(); t != nil && len(t.inputs.Load().routeNames[service]) > 0 {
		t.shardOf(service).query(func(sh *shard) { out = sh.routeStatuses(service) })
	}
	return out
}

func (sh *shard) routeStatuses(service string) (out []RouteStatus) {
	if len(sh.inputs.routeNames[service]) == 0 {
		return nil
	}
	seconds := max(min(sh.tickCount, trafficWindowTicks-trafficSampleTicks+sh.tickCount%trafficSampleTicks), 1)
	for _, h := range sh.eval.Health(service).Routes() {
		var sum outcome.Accumulator
		if t := sh.services.get(service).routeTraffic[h.Name]; t != nil {
			for i := range t {
				sum.Add(new(t[i].Stats()))
			}
		}
		stats := sum.Stats()
		counts := trafficCounts{requests: float64(stats.Requests), errors: float64(stats.Errors), clientErrors: float64(stats.ClientErrors)}
		out = append(out, RouteStatus{h, requestRates(counts, &sum, seconds)})
	}
	return out
}

// checkRoutes raises or resolves a service's RouteFailing alert. It describes the route with the most failing
// instances that still get its requests.
func (sh *shard) checkRoutes(service string) {
	failing := sh.eval.Health(service).FailingRoutes()
	if len(failing) == 0 {
		sh.alerts.resolve(service, condition.RouteFailing)
		return
	}
	worst := DescribeRoute(slices.MaxFunc(failing, func(a, b evaluate.RouteHealth) int { return a.Failing - a.Withdrawn - b.Failing + b.Withdrawn }))
	worst.Details["effect"] = string(worst.Reason)
	worst.Message = strings.ToUpper(worst.Message[:1]) + worst.Message[1:]
	a := condition.RouteFailing.RaiseWith(worst)
	sh.alerts.raise(service, a.AppendIf(len(failing) > 1, " Failing routes: {count}.", len(failing)).Append(" Run `fairlead instances {service}`.", service))
}

// DescribeRoute returns an alert that says how many instances fail a route, and why. If none fails it now, the alert
// says how many are still withdrawn from the route after earlier failures.
func DescribeRoute(r evaluate.RouteHealth) alert.Alert {
	a := alert.New(r.Reason, "route {route}: ", r.Name)
	switch {
	case r.Failing == 0:
		return a.Append("{stale} of {total} instances failed it until {seconds} s ago, and are withdrawn until they are tried again. "+
			"They still serve the other routes.", r.Stale, r.Instances, r.StaleSeconds)
	case r.Erring == 0:
		a = a.Append("{failing} of {total} instances report that dependency {dependency} is degraded", r.Reporting, r.Instances, r.Dependency)
	default:
		a = a.Append("{percent}% of requests fail on {failing} of {total} instances", math.Round(100*r.ErrorRatio()), r.Erring, r.Instances)
		if r.Erring == r.Failing && r.Reporting == r.Failing {
			a = a.Append(" (dependency {dependency})", r.Dependency)
		} else if r.Reporting > 0 {
			a = a.Append(", and dependency {dependency} is degraded on {reporting}", r.Dependency, r.Reporting)
		}
	}
	switch r.Reason {
	case evaluate.RouteFailsEverywhere:
		a = a.Append(". No instance does better, so all keep the route. Check the latest release and shared dependencies.")
	case evaluate.RouteGuarded:
		a = a.Append(". Too few instances would remain, so {kept} of them keep the route.", r.Failing-r.Withdrawn)
	case evaluate.RouteUnconfirmed:
		a = a.Append(". They keep the route until a gateway or several clients confirm that they do worse than the others.")
	default:
		a = a.Append(". They still serve the other routes.")
	}
	return a.AppendIf(r.Stale > 0, " Also withdrawn: {stale} that failed it until {seconds} s ago.", r.Stale, r.StaleSeconds)
}
