package dispatch

import (
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/stream/outlier"
	"github.com/fairlead-platform/fairlead/view"
)

var ejectionRules = &outlier.DefaultRules

// Results counts one second of request results for one instance.
type Results struct {
	// Failed omits the failures that concern only a named route.
	OK, Failed uint32
	Routes     []outcome.RouteCounts
}

// Ejection reports that this gateway temporarily stopped using an instance.
type Ejection struct {
	Instance string
	Route    string // empty for all
	Duration time.Duration
}

// requestHistory is an instance's recent request and ejection history.
type requestHistory struct {
	outlier.Counts
	consecutive uint32 // failures since the last success
	ejected     bool
	ejections   outlier.Ejections
}

// failing reports whether the instance is a candidate for ejection.
func (r *requestHistory) failing() bool {
	return int(r.consecutive) >= ejectionRules.ConsecutiveFailures || ejectionRules.FailsOften(r.Counts)
}

// histories holds the request histories of a queue's instances, by ID.
type histories map[string]*requestHistory

// EvaluateOutliers records one second of request results, keyed by instance ID, and ends expired
// ejections. If the gateway is disconnected from the control plane, it also ejects failing instances.
// The caller must execute the returned commands.
func (q *Queue) EvaluateOutliers(results map[string]Results, disconnected bool, uptime time.Duration) (ejections []Ejection, commands []Command) {
	q.resetCommands()
	if len(results) == 0 && len(q.histories)+len(q.routeHistories) == 0 {
		return nil, nil
	}
	if disconnected {
		q.refresh()
	}
	changed := q.histories.update(results, q.instances, uptime)
	if disconnected { // otherwise the control plane decides, and needs the outcomes to do so
		ejections = q.ejectOutliers(q.histories, "", uptime)
	}
	byRoute := q.failingRouteResults(results)
	for _, route := range slices.Sorted(maps.Keys(q.routeHistories)) {
		h := q.routeHistories[route]
		if changed = h.update(byRoute[route], q.instances, uptime) || changed; disconnected {
			ejections = append(ejections, q.ejectOutliers(h, route, uptime)...)
		}
		if h.clean(uptime) {
			delete(q.routeHistories, route)
		}
	}
	if len(ejections) > 0 || changed {
		q.invalidate()
	}
	return ejections, q.dispatch()
}

// failingRouteResults starts histories for the routes that have failures, and returns the results of all that have
// histories, by route and instance ID.
func (q *Queue) failingRouteResults(results map[string]Results) map[string]map[string]Results {
	for _, r := range results {
		for _, c := range r.Routes {
			if c.Failed == 0 || q.routeHistories[c.Route] != nil {
				continue
			}
			if q.routeHistories == nil {
				q.routeHistories = map[string]histories{}
			}
			q.routeHistories[c.Route] = histories{}
		}
	}
	byRoute := map[string]map[string]Results{}
	for route := range q.routeHistories {
		byRoute[route] = map[string]Results{}
	}
	for id, r := range results {
		for _, c := range r.Routes {
			if own := byRoute[c.Route]; own != nil {
				own[id] = Results{OK: c.OK, Failed: c.Failed}
			}
		}
	}
	return byRoute
}

// clean reports whether h has no recent failure or ejection.
func (h histories) clean(uptime time.Duration) bool {
	for _, r := range h {
		onProbation := r.ejections.Count > 0 && !ejectionRules.Forgives(&r.ejections, uptime)
		if r.Failed >= 0.25 || r.ejected || onProbation {
			return false
		}
	}
	return true
}

// update adds one second of request results to each instance's success and failure counts.
// It also restores the instances whose ejection has expired, and reports whether there were any.
func (h histories) update(results map[string]Results, instances map[string]*Instance, uptime time.Duration) (restored bool) {
	for _, r := range h {
		r.Counts = r.Decayed()
	}
	for id, s := range results {
		if instances[id] == nil {
			continue
		}
		r := h[id]
		if r == nil {
			r = &requestHistory{}
			h[id] = r
		}
		r.Counts = r.Plus(outlier.Counts{OK: float64(s.OK), Failed: float64(s.Failed)})
		if r.consecutive += s.Failed; s.OK > 0 {
			r.consecutive = 0
		}
	}
	for id, r := range h {
		if r.ejected && uptime >= r.ejections.Until {
			r.ejections.RestoredAt = uptime
			*r = requestHistory{consecutive: uint32(ejectionRules.StreakOnReturn()), ejections: r.ejections}
			restored = true
		}
		expired := r.Total() < 0.5 && r.consecutive == 0 && ejectionRules.Forgives(&r.ejections, uptime)
		if instances[id] == nil || expired && !r.ejected {
			delete(h, id)
		}
	}
	return restored
}

// ejectOutliers ejects instances that fail more than their peers, worst first. At most half of the
// queue's instances are ejected, and never the last one. h is for a route, or for whole instances if that is empty.
func (q *Queue) ejectOutliers(h histories, route string, uptime time.Duration) (ejections []Ejection) {
	var census outlier.Census
	var candidates []string
	for _, x := range q.ordered {
		r, whole := h[x.ID], q.histories[x.ID]
		switch {
		case x.state != Live || q.rules == nil || !q.rules.allows(x):
		case r != nil && r.ejected, whole != nil && whole.ejected, x.selectable && x.failsRoute(route):
			census.Ejected++
		case x.selectable:
			census.Active++
			if r != nil {
				census.Results = census.Results.Plus(r.Counts)
				if r.failing() && !x.History.Route(route).Penalized() { // a penalty keeps the trickle that shows recovery
					candidates = append(candidates, x.ID)
				}
			}
		}
	}
	slices.SortStableFunc(candidates, func(a, b string) int {
		return int(1000 * (h[b].FailureRate() - h[a].FailureRate()))
	})
	for _, id := range candidates {
		r := h[id]
		r.ejected = ejectionRules.Eject(outlier.Suspect{Results: r.Counts, Streak: int(r.consecutive), Ejections: &r.ejections}, &census, uptime)
		if r.ejected {
			ejections = append(ejections, Ejection{id, route, r.ejections.Until - uptime})
		}
	}
	return ejections
}

// EvaluatePenalties decides which instances receive only a trickle of requests because they are slower
// or fail more than the others of their revision and priority. d must have recorded the instances'
// results. A penalty never makes a request wait, so there are no commands.
func (q *Queue) EvaluatePenalties(d *outlier.Detector, slow view.SlowThreshold, uptime time.Duration) {
	d.Evaluate(q.members, outlier.Policy{Slow: slow}, uptime)
}

// members yields the selectable instances and those that this gateway has ejected.
func (q *Queue) members(yield func(outlier.Member) bool) {
	q.refresh()
	member := func(inst *Instance) outlier.Member {
		group := outlier.Group{Revision: inst.Revision, Tier: int(inst.priority)}
		m := outlier.Member{History: inst.History, Group: group, Ejected: !inst.selectable}
		if len(inst.failingRoutes) > 0 {
			m.FailsRoute = func(route string) bool { return inst.failsRoute(route) && q.picker.avoids(route) }
		}
		return m
	}
	for _, inst := range q.picker.members {
		if !yield(member(inst)) {
			return
		}
	}
	for id, r := range q.histories {
		if inst := q.instances[id]; r.ejected && inst != nil && !inst.selectable && !yield(member(inst)) {
			return
		}
	}
}
