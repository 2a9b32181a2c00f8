package engine

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// Compare returns the state of a comparison of two revisions. The first call with a key starts it and
// ends the service's previous one. It is dropped after five minutes without a call, and a new leader
// starts it afresh. The result is zero if this replica is not the leader.
func (e *Engine) Compare(key canary.Key, o canary.Options) (r canary.Result) {
	e.query(key.Service, func(sh *shard) {
		s := sh.services.get(key.Service)
		r = s.monitorOf(key.Revision).Compare(key, o)
		for _, split := range s.route.Splits {
			hasInstances := func(z view.ZoneStatus) bool { return z.Group == split.Group && z.Counted > 0 } // it is not just asleep
			if split.Revision == key.Revision && slices.Contains(s.failedGroups, split.Group) {
				v := sh.eval.View(key.Service) // it can be newer than failedGroups
				r.Bypassed = slices.ContainsFunc(v.Zones, hasInstances) && slices.Contains(s.route.FailedGroups(v), split.Group)
			}
		}
	})
	return r
}

// Suspect reports whether a revision that has all the traffic seems worse than its baseline was; see
// [canary.Monitor.Suspect]. The result is zero if this replica is not the leader.
func (e *Engine) Suspect(service, revision, baseline string, o canary.Options) (s canary.Suspicion) {
	e.query(service, func(sh *shard) { s = sh.services.get(service).monitorOf(revision).Suspect(revision, baseline, o) })
	return s
}

// CallersOf returns the workloads that have called a deployed service lately, and Recent the requests that it has
// served. Both are empty if this replica is not the leader.
func (e *Engine) CallersOf(service string) (names []string) {
	e.query(service, func(sh *shard) { names = sh.services.get(service).monitor.Callers() })
	return names
}

// Recent is described with [Engine.CallersOf].
func (e *Engine) Recent(service string) (seconds canary.Seconds) {
	e.query(service, func(sh *shard) { seconds = sh.services.get(service).monitor.Recent() })
	return seconds
}

// Accusation returns what the proxies of a service's callers hold against a revision. It is zero if this replica is not
// the leader.
func (e *Engine) Accusation(service, revision, baseline string) (a canary.Accusation) {
	e.query(service, func(sh *shard) { a = sh.services.get(service).monitor.Accusation(revision, baseline) })
	return a
}

// Rehearsals says how far the proxies of a service's callers have got with trying a revision.
func (e *Engine) Rehearsals(service, revision string) (state canary.RehearsalState) {
	e.query(service, func(sh *shard) { state = sh.services.get(service).monitor.Rehearsals(revision) })
	return state
}

func (s *serviceState) addConvictions(r *outcome.ServiceReport) {
	s.monitor.AddReports(int(r.Reports))
	for _, c := range r.Convictions {
		if c.Valid() && s.hasRevision(c.Revision) {
			s.monitor.AddConviction(canary.Group(c.Group), c.Conviction)
		}
	}
	for _, x := range r.Rehearsals {
		if s.hasRevision(x.Revision) {
			s.monitor.AddRehearsal(canary.Group(x.Group), x.Revision, x.Finished)
		}
	}
}

// monitorOf returns the monitor for a revision, or for the request group of a source.
func (s *serviceState) monitorOf(revision string) *canary.Monitor {
	if routing.SourceOfGroup(revision) != "" {
		return &s.sourceMonitor
	}
	return &s.monitor
}

// SlowStart returns the steps of a service's slow start as ascending percentages below 100, and its
// length. It returns the defaults if slow start is disabled or this replica is not the leader.
func (e *Engine) SlowStart(service string) (percents []int, total time.Duration) {
	var c eligibility.Contract
	e.query(service, func(sh *shard) { c = sh.contractFor(service, registry.Host) })
	if c.Ramp == 0 {
		c = eligibility.DefaultContract()
	}
	for _, step := range c.SlowStartSteps() {
		if step < 1000 {
			percents = append(percents, max(1, int(step)/10))
		}
	}
	return slices.Compact(percents), time.Duration(c.Ramp) * time.Second
}

// analyze passes a group's requests to the analysis of rollouts. counted is true if they are also passed as part of
// [canary.Relayed].
func (s *serviceState) analyze(revision string, g canary.Group, c canary.Counts, counted bool) {
	// The requests that a replaced revision still gets are no sample of the traffic, and must not change its record.
	if slices.ContainsFunc(s.route.Splits, func(x routing.Split) bool { return x.Role().Replaced() && x.Revision == revision }) {
		return
	}
	add := (*canary.Monitor).Add
	if counted {
		add = (*canary.Monitor).AddBreakdown
	}
	if s.comparesRevisions() && (s.traffic[revision] != nil || s.hasRevision(revision)) {
		add(&s.monitor, revision, g, c)
	}
	if source := s.analyzedAs[revision]; source != "" {
		add(&s.sourceMonitor, source, g, c)
	}
}

// analyzeRevisions evaluates this tick's requests for the services that have a rollout.
func (m serviceMap) analyzeRevisions(eval *evaluate.Evaluator) {
	for name, s := range m {
		for _, monitor := range []*canary.Monitor{&s.monitor, &s.sourceMonitor} {
			var slow view.SlowThreshold
			if monitor.Active() {
				if v := eval.View(name); v != nil {
					slow, monitor.HTTP = v.Slow, v.Protocol != view.GRPC && v.Protocol != view.TCP
				}
			}
			monitor.Tick(slow)
		}
	}
}
