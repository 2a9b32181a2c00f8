package evaluate

import (
	"cmp"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/discovery/assemble"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// SetRouteNames sets the sorted names of the routing rules that lead to a service. Its view mentions no others.
func (e *Evaluator) SetRouteNames(service string, names []string) {
	s := e.service(service)
	s.routeNames, e.dirty[service] = names, true
}

// FollowsRoute implements the function of that name in an evidence.Collector.
func (e *Evaluator) FollowsRoute(numericID uint32, route string) bool {
	x := e.instances[numericID]
	return x != nil && x.state.FollowsRoute(route)
}

func (inst *instance) takesRequests() bool {
	return !inst.record.Gone && !inst.record.Terminating && !inst.overridden && inst.state.InRotation()
}

// markFailingRoutes lists the withdrawn routes in the inputs of a view. A shared dependency withdraws nobody once most
// instances report it, whatever the fraction guard's policy, because the others would do no better. Those that
// have stopped reporting it do not count against the withdrawal of those that still do.
func (s *service) markFailingRoutes(inputs []assemble.Instance) {
	if !s.hasRouteStates {
		return
	}
	serving, reported, reporting := 0, map[string]int{}, map[string]int{}
	for _, x := range s.instances {
		if x.takesRequests() {
			serving++
			for _, r := range x.state.Routes {
				if r.Decided.Shared {
					if reported[r.Name]++; !r.Decided.Recovered {
						reporting[r.Name]++
					}
				}
			}
		}
	}
	for i, x := range s.instances {
		for _, r := range x.state.Routes {
			d, sharing := r.Decided, reporting[r.Name]
			if d.Recovered {
				sharing = reported[r.Name]
			}
			if (d.Requests || d.Dependency && !(d.Shared && 2*sharing > serving)) && slices.Contains(s.routeNames, r.Name) {
				if inputs[i].Fails == nil {
					inputs[i].Fails = map[string]int64{}
				}
				inputs[i].Fails[r.Name] = d.StaleSince
			}
		}
	}
}

// What happens to a route that some instances fail.
const (
	RouteWithdrawn       alert.Reason = "RouteWithdrawn"       // its requests go to the other instances
	RouteFailsEverywhere alert.Reason = "RouteFailsEverywhere" // there are no others
	RouteGuarded         alert.Reason = "RouteGuarded"         // too few would remain
	RouteUnconfirmed     alert.Reason = "RouteUnconfirmed"     // the evidence does not suffice for a withdrawal
)

// RouteHealth is a service's health for the routing rules with one name.
type RouteHealth struct {
	Name   string
	Reason alert.Reason // empty if no instance fails it or is withdrawn from it
	// Instances counts those in rotation, and Failing those with current evidence against them. Withdrawn counts the
	// failing ones that get none of the route's requests.
	Instances, Failing, Withdrawn int
	Failures                      outcome.Sample // the route's requests on the failing instances
	Dependency                    string         // one that they report as degraded, if any
	// Erring counts the failing instances that contribute to Failures, and Reporting those that report Dependency.
	Erring, Reporting int
	// Stale counts the instances that are withdrawn on old evidence alone, the latest of it StaleSeconds old.
	Stale, StaleSeconds int
}

// addFailing counts an instance that fails the route now.
func (r *RouteHealth) addFailing(failures outcome.Sample, dependency string) {
	r.Failing, r.Failures, r.Dependency = r.Failing+1, r.Failures.Plus(failures), cmp.Or(r.Dependency, dependency)
	if failures.Failed > 0 {
		r.Erring++
	}
	if dependency != "" && dependency == r.Dependency {
		r.Reporting++
	}
}

// ErrorRatio returns the share of the requests that fail on the failing instances.
func (r RouteHealth) ErrorRatio() float64 {
	return float64(r.Failures.Failed) / float64(max(r.Failures.Results, 1))
}

// Routes returns the health of each of the service's routes, sorted by name.
func (h ServiceHealth) Routes() []RouteHealth {
	s := h.service
	out, guarded := make([]RouteHealth, len(s.routeNames)), make([]bool, len(s.routeNames))
	serving := 0
	for _, x := range s.instances {
		if !x.takesRequests() {
			continue
		}
		serving++
		for _, r := range x.state.Routes {
			i, known := slices.BinarySearch(s.routeNames, r.Name)
			if !known {
				continue
			}
			route, listed, withdrawn := &out[i], false, false
			if s.published != nil {
				endpoint, found := s.published.Endpoint(x.record.ID)
				listed, withdrawn = found, endpoint.FailsRoute(r.Name)
			}
			failures, dependency := r.Failures(x.params(), h.now), r.DegradedDependency()
			if failures.Failed == 0 && dependency == "" {
				if withdrawn {
					if age := int(h.now - r.FailedAt); route.Stale == 0 || age < route.StaleSeconds {
						route.StaleSeconds = age
					}
					route.Stale++
				}
				continue
			}
			if route.addFailing(failures, dependency); withdrawn {
				route.Withdrawn++
			} else if listed && r.Withdrawn() {
				guarded[i] = true
			}
		}
	}
	for i := range out {
		r := &out[i]
		switch r.Name, r.Instances = s.routeNames[i], serving; {
		case r.Failing+r.Stale == 0:
		case r.Failing == serving && r.Withdrawn == 0:
			r.Reason = RouteFailsEverywhere
		case guarded[i]:
			r.Reason = RouteGuarded
		case r.Withdrawn > 0 || r.Failing == 0:
			r.Reason = RouteWithdrawn
		default:
			r.Reason = RouteUnconfirmed
		}
	}
	return out
}

// FailingRoutes returns those of [ServiceHealth.Routes] that some instance fails. It is cheap while there are none.
func (h ServiceHealth) FailingRoutes() []RouteHealth {
	s := h.service
	if !s.hasRouteStates {
		return nil
	}
	s.hasRouteStates = slices.ContainsFunc(s.instances, func(x *instance) bool { return len(x.state.Routes) > 0 })
	return slices.DeleteFunc(h.Routes(), func(r RouteHealth) bool { return r.Reason == "" })
}
