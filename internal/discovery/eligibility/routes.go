package eligibility

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// A route is the requests of the routing rules with one name. While an instance fails some routes and serves other
// requests, it is withdrawn from those routes alone, and their results do not count towards its verdict.
const (
	// routeDamping is how many seconds a route must keep failing before it is withdrawn.
	routeDamping = 2
	// routeSuccesses is how many requests must succeed, without a failing second, to end a route's failures.
	routeSuccesses = 20
	// A withdrawal lasts routeRecoveryFactor recovery periods, because only real requests can test the route, and they
	// fail for seconds if it has not recovered. Each repetition doubles that, up to maxRouteWithdrawal seconds.
	routeRecoveryFactor = 4
	maxRouteWithdrawal  = 600
	// minRouteWithdrawal is how many seconds after its last failure successes can end a withdrawal. It limits flapping.
	minRouteWithdrawal = 10
	// routeDegradation is how degraded a dependency with EffectWeight must be. A route has no weight of its own.
	routeDegradation = 500
)

// RouteState is the health of an instance for one route that it fails, or did recently. All times are ticks.
type RouteState struct {
	Name string

	Run                *FailureRun       `json:",omitempty"` // nil unless its requests fail
	Last, LastFailure  int64             `json:",omitempty"` // of Run
	Passed             uint32            `json:",omitempty"` // successes since LastFailure
	Reporters, Failing outcome.ClientSet `json:",omitempty"` // of Run

	Until       int64 `json:",omitempty"` // end of a withdrawal for failing requests, or 0 if there is none
	Withdrawals uint8 `json:",omitempty"` // recent ones
	ReturnedAt  int64 `json:",omitempty"` // when the last one ended
	FailedAt    int64 `json:",omitempty"` // when requests last confirmed a withdrawal, or its dependency recovered

	// Dependency names what the instance has reported as degraded. That withdraws it up to DependencyUntil.
	Dependency      string `json:",omitempty"`
	Shared          bool   `json:",omitempty"` // other instances use the same one
	DependencyUntil int64  `json:",omitempty"`
	Recovered       bool   `json:",omitempty"` // the latest report no longer has it as degraded

	Decided RouteDecision `json:",omitzero"` // as of the last evaluation
}

// RouteDecision says why an instance is withdrawn from a route. It is zero if it is not.
type RouteDecision struct {
	Requests, Dependency, Shared, Recovered bool
	// StaleSince is the tick of the last evidence for the withdrawal, or 0 while there is current evidence. A withdrawn
	// instance gets no requests, so it may have recovered since.
	StaleSince int64 `json:",omitempty"`
}

// Withdrawn reports whether the instance should get none of the route's requests, if the fraction guard allows that.
func (r *RouteState) Withdrawn() bool { return r.Until != 0 || r.Dependency != "" }

// DegradedDependency returns the dependency of the route that the instance still reports as degraded, if any.
func (r *RouteState) DegradedDependency() string {
	if r.Recovered {
		return ""
	}
	return r.Dependency
}

// Failures returns the route's requests since they began to fail, if enough of them have, and either they did so
// recently or their dependency is still degraded.
func (r *RouteState) Failures(c *Params, nowTick int64) outcome.Sample {
	enough, last := r.keepsFailing(c), r.LastFailure
	if r.Until != 0 {
		enough, last = r.confirmsWithdrawal(), r.FailedAt
	}
	if !enough || r.DegradedDependency() == "" && !c.isFresh(last, nowTick) {
		return outcome.Sample{}
	}
	return r.Run.Sample
}

func (r *RouteState) confirmsWithdrawal() bool {
	return r.Until != 0 && r.Run != nil && r.Run.Failed >= halfOpenFailures
}

func (r *RouteState) decision(c *Params, nowTick int64) RouteDecision {
	d := RouteDecision{Requests: r.Until != 0, Dependency: r.Dependency != "", Shared: r.Shared, Recovered: r.Recovered}
	if r.Withdrawn() && r.DegradedDependency() == "" && !(r.confirmsWithdrawal() && c.isFresh(r.FailedAt, nowTick)) {
		d.StaleSince = r.FailedAt
	}
	return d
}

func (r *RouteState) keepsFailing(c *Params) bool {
	if r.Run == nil || failureRate(r.Run.Sample) < c.ErrorRateThreshold {
		return false
	}
	if r.Withdrawals > 0 {
		return r.Run.Failed >= halfOpenFailures
	}
	return r.LastFailure-r.Run.Start >= routeDamping && r.Run.Results >= uint64(c.MinRequestVolume/lowTrafficDivisor)
}

// isOutlier applies the safeguards of [assessment.ejectionBlocker] to a route that keeps failing.
func (r *RouteState) isOutlier(c *Params) bool {
	run, discount := r.Run, uint64(0)
	if r.Withdrawals > 0 {
		discount = halfOpenZDiscount
	}
	quorum := r.Failing != 0 && 4*r.Failing.Count() >= r.Reporters.Count() || len(run.Sources) > 0 && run.Sources[0].IsGateway()
	return quorum && failureRate(run.Sample) >= run.baseline(run.Sample)+c.OutlierMargin &&
		run.exceedsBaseline(run.Sample, outlierZScore-discount) && run.corroborated(c, corroborationZScore-discount)
}

// FollowsRoute reports whether the route's further outcomes matter, even if they are all successes.
func (s *State) FollowsRoute(name string) bool {
	return slices.ContainsFunc(s.Routes, func(r RouteState) bool { return r.Name == name && (r.Run != nil || r.Until != 0) })
}

// route returns the state of a route, which it adds if necessary. The caller must have cloned s.Routes.
func (s *State) route(name string) *RouteState {
	i, found := slices.BinarySearchFunc(s.Routes, name, func(r RouteState, name string) int { return cmp.Compare(r.Name, name) })
	if !found {
		s.Routes = slices.Insert(s.Routes, i, RouteState{Name: name})
	}
	return &s.Routes[i]
}

// observe adds one tick's outcomes. Unlike an instance's failures, a route's are followed even if the peers share
// them, so that the route can be reported.
func (r *RouteState) observe(c *Params, x outcome.Outcomes, nowTick int64) {
	if r.Until != 0 && r.Run != nil && r.Run.Start <= r.FailedAt && !c.isFresh(r.FailedAt, nowTick) {
		r.Run = nil // on probation, it is judged by its new requests alone
	}
	if r.Last = nowTick; failureRate(x.Sample()) < c.RecoveryThreshold {
		r.Passed += x.OK
	} else {
		r.LastFailure, r.Passed = nowTick, 0
	}
	if r.Run == nil {
		r.Reporters, r.Failing = 0, 0
	}
	r.Run, r.Reporters, r.Failing = new(r.Run.plus(&x, nowTick)), r.Reporters|x.Reporters, r.Failing|x.Failing
	r.Run.Sources = r.Run.Sources.Merge(x.TopFailingClients)
	// A withdrawn route gets requests on probation or while the fraction guard is active. They show if it has recovered.
	severalClients := x.Failing.Count() > 1 || slices.ContainsFunc(x.TopFailingClients, outcome.ClientFailures.IsGateway)
	switch {
	case r.Passed >= routeSuccesses:
		r.Run, r.Until = nil, min(r.Until, max(nowTick, r.FailedAt+minRouteWithdrawal))
	case failureRate(r.Run.Sample) < c.DegradedThreshold:
		r.Run = nil
	case r.Until != 0 && r.LastFailure == nowTick && severalClients:
		r.Until = max(r.Until, nowTick+int64(c.RecoveryPeriod))
	}
	if r.LastFailure == nowTick && r.confirmsWithdrawal() {
		r.FailedAt = nowTick
	}
}

// observeRoutes records the outcomes of the routes in e, and returns those that count for the whole instance.
func (s *State) observeRoutes(c *Params, e *Evidence, nowTick int64) []outcome.Outcomes {
	if len(e.Routes)+len(s.Routes) == 0 || len(e.Outcomes) == 0 {
		return e.Outcomes
	}
	if len(e.Routes) == 0 || len(e.Outcomes) > 1 { // they begin with successes from ticks in which no route failed
		if x := &e.Outcomes[0]; x.OK > x.Failed {
			s.OthersServedAt = nowTick - int64(min(len(e.Routes), 1))
		}
	}
	s.Routes = slices.Clone(s.Routes)
	all := e.Outcomes[len(e.Outcomes)-1]
	others, counted := all, all
	for i := range e.Routes {
		x := &e.Routes[i]
		r := s.route(x.Route)
		// A route's first failures count for the instance, which may be about to fail all of them. So do those
		// that are too few to withdraw the route.
		wasFailing := r.Run != nil || r.Until != 0
		if x.OK+x.Failed > 0 {
			r.observe(c, clampCounts(x.Outcomes), nowTick)
		}
		if r.Run != nil {
			if others = without(others, x); wasFailing && (r.Until != 0 || failureRate(r.Run.Sample) >= c.ErrorRateThreshold) {
				counted = without(counted, x)
			}
		}
	}
	switch {
	case all.Refused != 0, others.Failed > 0 && others.Failed >= others.OK:
		s.OthersServedAt = 0
	case others.OK > 0:
		s.OthersServedAt = nowTick
	}
	if !s.servesOthers(c, nowTick) {
		return e.Outcomes
	}
	return append(slices.Clip(e.Outcomes[:len(e.Outcomes)-1]), counted)
}

// servesOthers reports whether other requests have succeeded recently, and since each failing route began to fail.
func (s *State) servesOthers(c *Params, nowTick int64) bool {
	return c.outcomesCanEject() && c.isFresh(s.OthersServedAt, nowTick) && (s.OthersServedAt == nowTick ||
		!slices.ContainsFunc(s.Routes, func(r RouteState) bool { return r.Run != nil && r.Run.Start >= s.OthersServedAt }))
}

// without returns an instance's outcomes without a route's part of them.
func without(x outcome.Outcomes, route *outcome.RouteOutcomes) outcome.Outcomes {
	compared := x.Compared
	x.OK, x.Failed = x.OK-min(route.PartOK, x.OK), x.Failed-min(route.PartFailed, x.Failed)
	if x.Compared = min(compared, x.OK+x.Failed); compared > 0 {
		x.ExpectedMilliFailures = x.ExpectedMilliFailures * uint64(x.Compared) / uint64(compared)
	}
	if x.Failed == 0 {
		x.TopFailingClients = nil
	}
	return x
}

// observeRouteDependencies withdraws the routes whose dependencies are degraded. That ends a recovery period after
// the last such report, which damps a dependency that flaps. So does a withdrawal for the requests that failed with it.
func (s *State) observeRouteDependencies(c *Params, x *SelfReport, nowTick int64) {
	until := nowTick + int64(max(c.RecoveryPeriod, c.StaleAfter))
	for i, d := range c.Dependencies[:min(len(c.Dependencies), len(x.Dependencies))] {
		limit := Permille(routeDegradation)
		if d.Effect == EffectUnready {
			limit = 1000
		}
		if len(d.Routes) == 0 || d.Effect == EffectInformational || x.Dependencies[i] < limit {
			continue
		}
		s.Routes = slices.Clone(s.Routes)
		for _, name := range d.Routes {
			if r := s.route(name); r.DependencyUntil != until || r.Shared { // of several, one that is not shared decides
				r.Dependency, r.Shared, r.DependencyUntil, r.Recovered = d.Name, d.isShared(), until, false
			}
		}
	}
	for i := range s.Routes {
		if s.Routes[i].DegradedDependency() != "" && s.Routes[i].DependencyUntil != until {
			s.Routes = slices.Clone(s.Routes)
			r := &s.Routes[i]
			r.Recovered, r.FailedAt, r.Run, r.Until = true, nowTick, nil, min(r.Until, r.DependencyUntil)
		}
	}
}

// evaluateRoutes starts and ends withdrawals, and forgets the routes that have recovered.
// It reports whether the withdrawn routes have changed.
func (s *State) evaluateRoutes(c *Params, nowTick int64) (changed bool) {
	if len(s.Routes) == 0 {
		return false
	}
	s.Routes = slices.Clone(s.Routes)
	for i := range s.Routes {
		r := &s.Routes[i]
		if r.Dependency != "" && nowTick >= c.afterReconnection(r.DependencyUntil) {
			r.Dependency, r.Shared, r.DependencyUntil, r.Recovered = "", false, 0, false
			if r.Until == 0 {
				r.Run = nil
			}
		}
		if r.Until == 0 && nowTick-r.ReturnedAt > maxFailureRunGap {
			r.Withdrawals, r.ReturnedAt = 0, 0
		}
		switch {
		case r.Until != 0 && nowTick >= c.afterReconnection(r.Until):
			r.Until, r.ReturnedAt, r.Run = 0, nowTick, nil
		case r.Until != 0:
		case !s.InRotation() || nowTick-r.Last > maxFailureRunGap:
			r.Run = nil
		case r.LastFailure == nowTick && r.keepsFailing(c) && r.isOutlier(c) && s.servesOthers(c, nowTick):
			r.Until = nowTick + int64(max(min(routeRecoveryFactor*c.RecoveryPeriod<<r.Withdrawals, maxRouteWithdrawal), c.RecoveryPeriod))
			r.Withdrawals, r.FailedAt = min(r.Withdrawals+1, 8), nowTick
		}
		if d := r.decision(c, nowTick); d != r.Decided {
			r.Decided, changed = d, true
		}
	}
	s.Routes = slices.DeleteFunc(s.Routes, func(r RouteState) bool { return r.Run == nil && !r.Withdrawn() && r.Withdrawals == 0 })
	if len(s.Routes) == 0 {
		s.Routes, s.OthersServedAt = nil, 0
	}
	return changed
}

// afterReconnection postpones the end of a withdrawal until a new leader can have evidence.
func (p *Params) afterReconnection(tick int64) int64 {
	return max(tick, p.LeaderSince+int64(p.StaleAfter))
}

// describeRoutes returns a clause for each withdrawn route.
func (s *State) describeRoutes(c *Params, nowTick int64) (clauses []string) {
	for _, r := range s.Routes {
		if !r.Withdrawn() {
			continue
		}
		if since := r.Decided.StaleSince; since != 0 {
			clauses = append(clauses, fmt.Sprintf("failed route %s until %d s ago", r.Name, nowTick-since))
			continue
		}
		text := "fails route " + r.Name
		if f := r.Failures(c, nowTick); f.Failed > 0 {
			text += " (" + formatPercent(failureRate(f)) + " of requests)"
		}
		if r.DegradedDependency() != "" {
			text += " and reports dependency " + r.Dependency + " as degraded"
		}
		clauses = append(clauses, text)
	}
	return clauses
}
