package engine

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/view"
)

// Compare returns the state of a comparison of two revisions. The first call with a key starts it and
// ends the service's previous one. It is dropped after five minutes without a call, and a new leader
// starts it afresh. The result is zero if this replica is not the leader.
func (e *Engine) Compare(key canary.Key, o canary.Options) (r canary.Result) {
	e.withLeaderState(func(t *leaderState) { r = t.services.get(key.Service).monitor.Compare(key, o) })
	return r
}

// Suspect reports whether a revision that has all the traffic seems worse than its baseline was; see
// [canary.Monitor.Suspect]. The result is zero if this replica is not the leader.
func (e *Engine) Suspect(service, revision, baseline string, o canary.Options) (s canary.Suspicion) {
	e.withLeaderState(func(t *leaderState) { s = t.services.get(service).monitor.Suspect(revision, baseline, o) })
	return s
}

// SlowStart returns the steps of a service's slow start as ascending percentages below 100, and its
// length. It returns the defaults if slow start is disabled or this replica is not the leader.
func (e *Engine) SlowStart(service string) (percents []int, total time.Duration) {
	var c eligibility.Contract
	e.withLeaderState(func(t *leaderState) { c = t.settings.effectiveContract(service) })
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

// recordRequests passes a group's requests to the analysis of rollouts. An empty group does not count.
func (s *serviceState) recordRequests(revision string, g canary.Group, c canary.Counts) {
	if s.routed && g != "" {
		s.monitor.Add(revision, g, c)
	}
}

// recordSamples passes a relay's per-group counts to the analysis of rollouts.
func (m serviceMap) recordSamples(samples []outcome.RevisionSample) {
	if len(samples) > outcome.MaxRelayBatchInstances {
		return
	}
	for _, x := range samples {
		if s := m.get(x.Service); s.routed && s.hasRevision(x.Revision) {
			s.monitor.AddBreakdown(x.Revision, canary.Group(x.Group), canary.Counts{
				Requests: x.Requests, Errors: x.Errors, ClientErrors: x.ClientErrors, Latency: x.Latency,
			})
		}
	}
}

// analyzeRevisions evaluates this tick's requests for the services that have a rollout.
func (m serviceMap) analyzeRevisions(eval *evaluate.Evaluator) {
	for name, s := range m {
		var slow view.SlowThreshold
		if s.monitor.Active() {
			if v := eval.View(name); v != nil {
				slow, s.monitor.HTTP = v.Slow, v.Protocol != view.GRPC && v.Protocol != view.TCP
			}
		}
		s.monitor.Tick(slow)
	}
}
