package engine

import (
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// trafficWindowTicks is the period over which traffic is averaged.
const trafficWindowTicks = 30

// recentTicks is the period of [RevisionTraffic.RecentRequests].
const recentTicks = 5

// Unattributed errors are reported once both thresholds are reached.
const (
	minUnattributedErrorFraction = 0.05
	minUnattributedErrors        = 5 // within the window
)

// RevisionTraffic is the mean traffic that all clients reported for a revision in the last 30 seconds.
// The figures are not capped per reporter, and verdicts do not use them.
type RevisionTraffic struct {
	Revision string // empty for a service without revisions
	// Requests, Errors and ClientErrors (4xx responses) are per second.
	Requests, Errors, ClientErrors float64
	// RecentRequests is like Requests, for only the last few seconds.
	RecentRequests float64
	// InFlight is the number of concurrent requests. It is measured both by the durations of ended
	// requests and by [Engine.Concurrency], which includes queued and unfinished ones. The larger counts.
	InFlight float64
	// UnattributedRequests and UnattributedErrors are the parts of Requests and Errors from clients that
	// do not report which instances they called.
	UnattributedRequests, UnattributedErrors float64
}

// HasUnattributedErrors reports whether clients that do not identify instances see a high error rate.
func (t RevisionTraffic) HasUnattributedErrors() bool {
	return t.UnattributedErrors >= max(minUnattributedErrorFraction*t.UnattributedRequests, float64(minUnattributedErrors)/trafficWindowTicks)
}

// trafficCounts sums a revision's requests over one or more ticks.
type trafficCounts struct {
	requests, errors, clientErrors, busySeconds, concurrency float64
	unattributedRequests, unattributedErrors                 float64
}

func (c *trafficCounts) add(o trafficCounts) {
	c.requests += o.requests
	c.errors += o.errors
	c.clientErrors += o.clientErrors
	c.busySeconds += o.busySeconds
	c.concurrency += o.concurrency
	c.unattributedRequests += o.unattributedRequests
	c.unattributedErrors += o.unattributedErrors
}

// trafficWindow holds a revision's counts for the current tick and for those in the window.
type trafficWindow struct {
	current trafficCounts
	ended   [trafficWindowTicks]trafficCounts // indexed by tick, modulo the length
	// latency has an entry for each period of trafficSampleTicks, newest first. The first is incomplete.
	latency [trafficWindowTicks / trafficSampleTicks]outcome.Accumulator
}

// sum returns the counts of the last n of the given number of ticks.
func (w *trafficWindow) sum(ticks, n uint64) (sum trafficCounts) {
	for i := range min(n, ticks) {
		sum.add(w.ended[(ticks-1-i)%trafficWindowTicks])
	}
	return sum
}

// serviceTraffic holds the recent traffic of a service, by revision.
type serviceTraffic map[string]*trafficWindow

func (s *serviceTraffic) add(revision string, c trafficCounts) *trafficWindow {
	if *s == nil {
		*s = serviceTraffic{}
	}
	w := (*s)[revision]
	if w == nil {
		w = &trafficWindow{}
		(*s)[revision] = w
	}
	w.current.add(c)
	return w
}

// endTick moves the current counts into the window, and forgets idle revisions.
func (s serviceTraffic) endTick(tick uint64) {
	for revision, w := range s {
		w.ended[tick%trafficWindowTicks], w.current = w.current, trafficCounts{}
		if *w == (trafficWindow{}) {
			delete(s, revision)
		}
	}
}

// means averages the window. A leader that has run for fewer ticks averages over those.
func (s serviceTraffic) means(ticks uint64) (out []RevisionTraffic) {
	n := float64(min(ticks, trafficWindowTicks))
	for _, revision := range slices.Sorted(maps.Keys(s)) {
		if sum := s[revision].sum(ticks, trafficWindowTicks); sum != (trafficCounts{}) {
			out = append(out, RevisionTraffic{
				Revision: revision, Requests: sum.requests / n, Errors: sum.errors / n, ClientErrors: sum.clientErrors / n,
				RecentRequests:       s[revision].sum(ticks, recentTicks).requests / float64(min(ticks, recentTicks)),
				InFlight:             max(sum.busySeconds, sum.concurrency) / n,
				UnattributedRequests: sum.unattributedRequests / n, UnattributedErrors: sum.unattributedErrors / n,
			})
		}
	}
	return out
}

// maxTrafficRevisions limits the unrouted revisions that a relay can make the leader track for a service.
const maxTrafficRevisions = 64

// addRequests adds the requests in a report, which arrived at the given time, to their revisions.
func (s *serviceState) addRequests(r *outcome.ServiceReport, relayed bool, at time.Time) {
	for i := range r.Revisions {
		x := &r.Revisions[i]
		if s.lastRequest = at; len(s.traffic) >= maxTrafficRevisions && s.traffic[x.Revision] == nil && !s.hasRevision(x.Revision) {
			continue
		}
		s.traffic.add(x.Revision, trafficCounts{
			requests: float64(x.Requests), errors: float64(min(x.Errors, x.Requests)),
			clientErrors: float64(x.ClientErrors), busySeconds: float64(x.BusyMicros) / 1e6,
		}).latency[0].Add(&x.Stats)
		s.untaken.Add(&x.Stats)
		if relayed {
			s.analyze(x.Revision, canary.Relayed, canary.CountsOfStats(&x.Stats), false)
		}
	}
	for i := range r.Groups {
		if x := &r.Groups[i]; x.Group != "" {
			s.analyze(x.Revision, canary.Group(x.Group), canary.CountsOfStats(&x.Stats), relayed)
		}
	}
	for i := range r.Routes {
		s.addRouteRequests(&r.Routes[i], relayed)
	}
}

// addLoad is like addRequests for a load, which must name a revision of the service.
func (s *serviceState) addLoad(l *outcome.Load, relayed bool, at time.Time) {
	requests, errors := float64(l.OK)+float64(l.Failed), float64(l.Failed)
	s.traffic.add(l.Revision, trafficCounts{
		requests: requests, errors: errors, unattributedRequests: requests, unattributedErrors: errors,
		busySeconds: float64(l.InFlight), // a client reports once per second
		concurrency: l.Concurrency(),
	})
	s.untaken.Add(&outcome.Stats{Requests: l.OK + l.Failed, Errors: l.Failed})
	if requests+l.Concurrency() > 0 {
		s.lastRequest = at
	}
	if relayed {
		s.analyze(l.Revision, canary.Relayed, canary.CountsOfLoad(l), false)
	}
}

// endTrafficTick ends the tick that follows the given number of this leader's ticks.
func (s *serviceState) endTrafficTick(earlierTicks uint64, now time.Time) {
	s.traffic.endTick(earlierTicks)
	ticks := earlierTicks + 1
	if s.meanTraffic = s.traffic.means(ticks); ticks%trafficSampleTicks == 0 {
		s.sampleTraffic(ticks, now)
		s.rotateRouteTraffic()
	}
}

// hasRevision reports whether clients may send requests to the revision.
func (s *serviceState) hasRevision(revision string) bool {
	return slices.Contains(s.revisions, revision) || revision != routing.AnyRevision &&
		slices.ContainsFunc(s.route.Splits, func(x routing.Split) bool { return slices.Contains(x.Allowed, revision) })
}

const (
	trafficSampleTicks = 10
	trafficHistoryAge  = 30 * time.Minute
)

// RequestRates summarizes the requests that all clients reported during a period.
type RequestRates struct {
	Requests, Errors, ClientErrors float32 // per second
	// P50 and P99 estimate the time to first byte of 2xx and 3xx responses. They are zero if no client
	// measured it.
	P50, P99 time.Duration
}

// TrafficSample describes a revision's requests in the ten seconds before UnixTime.
type TrafficSample struct {
	UnixTime int64
	Revision string
	RequestRates
}

// TrafficHistory returns the samples of the last 30 minutes that have requests, oldest first. It returns
// nil if this replica is not the leader.
func (e *Engine) TrafficHistory(service string) (out []TrafficSample) {
	e.query(service, func(sh *shard) { out = slices.Clone(sh.services.get(service).trafficHistory) })
	return out
}

// RequestRates returns the requests to each service in the last 30 seconds. It returns nil if this replica
// is not the leader.
func (e *Engine) RequestRates() (out map[string]RequestRates) {
	e.queryAll(func(sh *shard) {
		if out == nil {
			out = map[string]RequestRates{}
		}
		for name, s := range sh.services {
			var counts trafficCounts
			var latency outcome.Accumulator
			for _, w := range s.traffic {
				counts.add(w.sum(sh.tickCount, trafficWindowTicks))
				for i := range w.latency {
					latency.Add(new(w.latency[i].Stats()))
				}
			}
			out[name] = requestRates(counts, &latency, max(min(sh.tickCount, trafficWindowTicks), 1))
		}
	})
	return out
}

// TakeTraffic returns the requests to each service that clients have reported since the previous call. It returns
// nothing if this replica is not the leader.
func (e *Engine) TakeTraffic() map[string]outcome.Stats {
	out := map[string]outcome.Stats{}
	leading := e.queryAll(func(sh *shard) {
		for name, s := range sh.services {
			out[name], s.untaken = s.untaken.Stats(), outcome.Accumulator{}
		}
	})
	if !leading {
		return nil
	}
	return out
}

func requestRates(c trafficCounts, latency *outcome.Accumulator, seconds uint64) RequestRates {
	h := latency.Stats().Latency
	n := float32(seconds)
	return RequestRates{float32(c.requests) / n, float32(c.errors) / n, float32(c.clientErrors) / n, h.Quantile(0.5), h.Quantile(0.99)}
}

// sampleTraffic adds the last trafficSampleTicks of the given number of ticks to the history.
func (s *serviceState) sampleTraffic(ticks uint64, now time.Time) {
	cutoff := now.Add(-trafficHistoryAge).Unix()
	s.trafficHistory = slices.DeleteFunc(s.trafficHistory, func(x TrafficSample) bool { return x.UnixTime <= cutoff })
	for _, revision := range slices.Sorted(maps.Keys(s.traffic)) {
		w := s.traffic[revision]
		if counts := w.sum(ticks, trafficSampleTicks); counts.requests > 0 {
			s.trafficHistory = append(s.trafficHistory, TrafficSample{now.Unix(), revision, requestRates(counts, &w.latency[0], trafficSampleTicks)})
		}
		copy(w.latency[1:], w.latency[:])
		w.latency[0] = outcome.Accumulator{}
	}
}
