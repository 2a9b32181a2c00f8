package engine

import (
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/outcome"
)

const (
	// trafficSampleTicks equals the period for which statistics are batched, so that each sample has one
	// batch of each healthy instance.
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
	e.withLeaderState(func(t *leaderState) { out = slices.Clone(t.services.get(service).trafficHistory) })
	return out
}

// RequestRates returns the requests to each service in the last 30 seconds. It returns nil if this replica
// is not the leader.
func (e *Engine) RequestRates() (out map[string]RequestRates) {
	e.withLeaderState(func(t *leaderState) {
		out = make(map[string]RequestRates, len(t.services))
		for name, s := range t.services {
			var counts trafficCounts
			var latency outcome.Accumulator
			for _, w := range s.traffic {
				counts.add(w.sum(t.tickCount, trafficWindowTicks))
				for i := range w.latency {
					latency.Add(new(w.latency[i].Stats()))
				}
			}
			out[name] = requestRates(counts, &latency, max(min(t.tickCount, trafficWindowTicks), 1))
		}
	})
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
