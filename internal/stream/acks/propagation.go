package acks

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/base/telemetry"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
)

// Propagation reports how quickly a service's views reach subscribers. It returns false if no view of
// the service has been published; the report then has only the number of disconnected clients.
func (t *Tracker) Propagation(service string) (slo.Report, bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	svc := t.services[service]
	if svc != nil {
		svc.mu.Lock()
		defer svc.mu.Unlock()
	}
	if svc == nil || svc.newest == nil {
		return slo.Report{Service: service, Disconnected: t.sessions[service].awaitedCallers(t.Now()).Callers}, false
	}
	return t.propagationReportLocked(service, svc), true
}

func (t *Tracker) propagationReportLocked(service string, svc *serviceState) slo.Report {
	missing := t.sessions[service].awaitedCallers(t.Now())
	return slo.Report{
		Service: service, Published: svc.newest.Version, Callers: t.countLocked(svc).Subscribers,
		Disconnected: missing.Callers, ExpectedWithin: missing.RemainingWait,
		Latency: slices.Clone(svc.ackLatency.Latency[:]), Objectives: svc.ackLatency.Evaluate(t.Now()),
	}
}

// Propagations returns the [Tracker.Propagation] report of every published service, unsorted.
func (t *Tracker) Propagations() []slo.Report {
	t.mu.Lock()
	defer t.mu.Unlock()
	out := make([]slo.Report, 0, len(t.services))
	for name, svc := range t.services {
		if svc.newest != nil {
			out = append(out, t.propagationReportLocked(name, svc))
		}
	}
	return out
}

// maxListedStale is the maximum number of subscribers named in a slow-propagation message.
const maxListedStale = 5

// SlowPropagationByService returns a message for each service whose endpoint removals propagate too slowly.
func (t *Tracker) SlowPropagationByService() map[string]string {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.expireLocked()
	out := map[string]string{}
	now := t.Now()
	for name, svc := range t.services {
		for _, p := range svc.ackLatency.Evaluate(now) {
			if p.Kind != slo.Withdrawal || !p.Missed() {
				continue
			}
			out[name] = fmt.Sprintf("endpoint removals are propagating too slowly: %d of %d client acknowledgements arrived within %s (objective: %g%%)%s",
				p.InTime, p.Total, p.Within, 100*p.Fraction, t.describeStaleLocked(svc, now))
			break
		}
	}
	return out
}

// describeStaleLocked lists the subscribers that have not acknowledged the last endpoint removal.
func (t *Tracker) describeStaleLocked(svc *serviceState, uptime time.Duration) string {
	last, ok := svc.ackLatency.LatestVersion(slo.Withdrawal)
	if !ok {
		return ""
	}
	type late struct {
		name  string
		since time.Duration
	}
	var all []late
	n := 0
	for _, s := range svc.members.all {
		sub := s.sub
		behind, name := 0, sub.Identity()
		if sub.IsRelay() {
			if behind = s.RelayedCounts().Subscribers - s.RelayedCounts().countAtLeast(last); behind > 0 {
				name = fmt.Sprintf("%d at %s", behind, name)
			}
		} else if slo.VersionKeyOf(s.applied).Before(last) {
			behind = 1
		}
		if behind == 0 {
			continue
		}
		n += behind
		at, _ := svc.ackLatency.StaleSince(s.lastMeasured)
		all = append(all, late{name, uptime - at})
	}
	var missing routing.StaleCallers
	if t.sessions[svc.name].addStale(&missing, last, uptime); missing.Callers > 0 {
		n += missing.Callers
		at, _ := svc.ackLatency.StaleSince(slo.VersionKey{Epoch: last.Epoch, Counter: last.Counter - 1})
		all = append(all, late{fmt.Sprintf("%d disconnected", missing.Callers), uptime - at})
	}
	if n == 0 {
		return "; all clients are now up to date or have left"
	}
	slices.SortFunc(all, func(a, b late) int { return int(b.since - a.since) })
	var names []string
	for _, l := range all[:min(len(all), maxListedStale)] {
		names = append(names, fmt.Sprintf("%s (%s)", l.name, l.since.Round(time.Second)))
	}
	text := fmt.Sprintf("; %d behind: %s", n, strings.Join(names, ", "))
	if len(all) > maxListedStale {
		text += " and more (run `fairlead discovery clients`)"
	}
	return text
}

// SetShedding records how long non-urgent view updates are delayed because of overload, and why. A
// zero delay means no overload. Heartbeats pass the delay on to subscribers.
func (t *Tracker) SetShedding(delay time.Duration, reason string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.shedDelay, t.shedReason = delay, reason
}

// ShedDelay returns how long non-urgent changes are delayed by overload (zero if not), and why.
func (t *Tracker) ShedDelay() (delay time.Duration, reason string) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.shedDelay, t.shedReason
}

// Lag returns how long ago the given version of a service's view was superseded. The version must be
// outdated. The result is always positive.
func (t *Tracker) Lag(service string, version slo.VersionKey) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	var since time.Duration
	if svc := t.services[service]; svc != nil {
		since, _ = svc.ackLatency.StaleSince(version)
	}
	return max(t.Now()-since, 1)
}

// ReconnectTimeLeft returns how much longer the tracker waits for a disconnected client to
// resubscribe to service. It returns zero if the tracker is not waiting for that client.
func (t *Tracker) ReconnectTimeLeft(service string, session uint64) time.Duration {
	t.mu.RLock()
	defer t.mu.RUnlock()
	s := t.sessions[service]
	if s == nil || s.awaited[session].group == nil {
		return 0
	}
	return max(0, s.reconnectDeadline(s.awaited[session])-t.Now())
}

// AddLoadSampler registers a callback that measures the load on a server that sends views.
// [Tracker.SampleLoad] calls it.
func (t *Tracker) AddLoadSampler(sample func() slo.Load) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.loadSamplers = append(t.loadSamplers, sample)
}

// SampleLoad measures the load on this process's servers that send views. It sums their subscriber
// counts and takes the longest send delay. Each call starts a new measurement period for the delay.
func (t *Tracker) SampleLoad() (sum slo.Load) {
	t.mu.RLock()
	samplers := t.loadSamplers
	t.mu.RUnlock()
	for _, load := range samplers {
		l := load()
		sum.Subscribers += l.Subscribers
		sum.Stuck += l.Stuck
		sum.SendDelay = max(sum.SendDelay, l.SendDelay)
	}
	return sum
}

// Collector returns the view propagation metrics.
func (t *Tracker) Collector() prometheus.Collector {
	c := &telemetry.Collector{Prefix: "fairlead_views_"}
	latency := c.Desc("propagation_seconds", "Time from publishing an endpoint update until each client acknowledges it, by kind of change.", "kind")
	callers := c.Desc("callers", "Clients that watch a service's endpoints, directly or through a relay.", "service")
	behind := c.Desc("callers_behind", "Connected clients that have not acknowledged the latest endpoint update.", "service")
	disconnected := c.Desc("callers_disconnected", "Disconnected clients that may still use outdated endpoints.", "service")
	shedWindow := c.Desc("shed_window_seconds", "Delay applied to non-urgent endpoint updates while the server is overloaded, or 0.")
	c.Scrape = func(out telemetry.Samples) {
		t.mu.Lock()
		defer t.mu.Unlock()
		all := t.pastLatency
		for name, svc := range t.services {
			svc.addLatency(&all)
			if svc.newest == nil {
				continue
			}
			out.Gauge(disconnected, float64(t.sessions[name].disconnectedCount()), name)
			counts := t.countLocked(svc)
			out.Gauge(callers, float64(counts.Subscribers), name)
			out.Gauge(behind, float64(counts.Subscribers-counts.countAtLeast(slo.VersionKeyOf(svc.newest.Version))), name)
		}
		for _, k := range slo.Kinds() {
			out.Add(constHistogram(latency, &all[k], k.String()))
		}
		out.Gauge(shedWindow, t.shedDelay.Seconds())
	}
	return c
}

func constHistogram(d *prometheus.Desc, h *slo.Histogram, labels ...string) prometheus.Metric {
	buckets, count := map[float64]uint64{}, uint64(0)
	for i, b := range slo.BucketBounds {
		count += h.Counts[i]
		buckets[b.Seconds()] = count
	}
	return prometheus.MustNewConstHistogram(d, h.Count(), h.Sum.Seconds(), buckets, labels...)
}
