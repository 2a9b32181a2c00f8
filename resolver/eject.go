package resolver

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/dataplane/outlier"
)

// Ejection configures outlier ejection: the client temporarily stops using an endpoint whose requests
// fail, without waiting for the control plane. Zero fields select the defaults.
//
// An endpoint is ejected when it reaches ConsecutiveFailures or FailureRate, provided that it fails
// clearly more often than the other endpoints. If they fail too, the difference must be statistically
// significant, which can take more failures. A refused connection counts as half of
// ConsecutiveFailures and skips that comparison. A [Stale] outcome ejects the endpoint immediately.
//
// The duration doubles with each ejection, and resets once the endpoint has stayed in use for as long
// as its next ejection would last. If the first request after an ejection fails, the endpoint is
// ejected again. The last available endpoint is never ejected.
type Ejection struct {
	// Disabled turns ejection off.
	Disabled bool
	// ConsecutiveFailures is the number of failures in a row that ejects an endpoint. The default is 5.
	ConsecutiveFailures int
	// FailureRate, from 0 to 1, ejects an endpoint that has at least MinRequests recent requests. The
	// defaults are 0.5 and 20. Requests are recent for about 10 seconds, or a minute or two at low
	// traffic.
	FailureRate float64
	MinRequests int
	// BaseDuration is the length of the first ejection, and MaxDuration limits later ones. The defaults
	// are 5s and 5m.
	BaseDuration, MaxDuration time.Duration
	// MaxFraction limits the fraction of endpoints that are ejected at once, from 0 to 1, but always
	// allows one. The default is 0.5.
	MaxFraction float64
}

func (e *Ejection) setDefaults() {
	e.ConsecutiveFailures = cmp.Or(e.ConsecutiveFailures, 5)
	e.FailureRate = cmp.Or(e.FailureRate, 0.5)
	e.MinRequests = cmp.Or(e.MinRequests, 20)
	e.BaseDuration = cmp.Or(e.BaseDuration, 5*time.Second)
	e.MaxDuration = max(cmp.Or(e.MaxDuration, 5*time.Minute), e.BaseDuration)
	e.MaxFraction = cmp.Or(e.MaxFraction, 0.5)
}

func (e *Ejection) validate() error {
	if e.ConsecutiveFailures < 0 || e.FailureRate < 0 || e.FailureRate > 1 || e.MinRequests < 0 || e.BaseDuration < 0 || e.MaxDuration < 0 || e.MaxFraction < 0 || e.MaxFraction > 1 {
		return fmt.Errorf("%w: Ejection fields must not be negative, and FailureRate and MaxFraction must not exceed 1", ErrConfig)
	}
	return nil
}

// EjectionReason is why the client temporarily stopped using an endpoint; see [Ejection].
type EjectionReason string

const (
	EjectedConsecutive EjectionReason = "consecutive failures"
	EjectedRate        EjectionReason = "failure rate"
	EjectedRefused     EjectionReason = "connection refused"
	EjectedStale       EjectionReason = "another instance at its address"
)

// recordOutcome adds one request's outcome to an endpoint's stats. A failure may eject the endpoint.
func (p *serviceBalancer) recordOutcome(stats *endpointStats, o Outcome) {
	switch o {
	case Good:
		stats.ok.Add(1)
		if stats.failureStreak.Load() != 0 {
			stats.failureStreak.Store(0)
		}
	case Failed:
		stats.failed.Add(1)
		p.recordFailure(stats, 1, EjectedConsecutive)
	case Refused:
		stats.refused.Add(1)
		stats.failed.Add(1)
		p.recordFailure(stats, int32(p.ejection.ConsecutiveFailures+1)/2, EjectedRefused)
	case Stale:
		p.maybeEject(stats, EjectedStale)
	}
}

// recordFailure adds increment to an endpoint's count of consecutive failures. It tries to eject the
// endpoint each time the count reaches or passes a multiple of Ejection.ConsecutiveFailures.
func (p *serviceBalancer) recordFailure(stats *endpointStats, increment int32, reason EjectionReason) {
	limit := int32(p.ejection.ConsecutiveFailures)
	if now := stats.failureStreak.Add(increment); now/limit != (now-increment)/limit {
		p.maybeEject(stats, reason)
	}
}

// maybeEject ejects the failing endpoint that stats belongs to, if the [Ejection] limits allow it.
func (p *serviceBalancer) maybeEject(stats *endpointStats, reason EjectionReason) {
	if p.ejection.Disabled {
		return
	}
	p.mu.Lock()
	s := p.summarizeLocked()
	ejected := p.tryEjectLocked(stats, reason, p.clock(), &s)
	p.mu.Unlock()
	if ejected {
		p.dirty.Store(true)
		p.requestRebuild()
	}
}

// endpointTotals aggregates the statistics of a service's endpoints.
type endpointTotals struct {
	active, ejected int            // numbers of endpoints
	results         outlier.Counts // recent successes and failures of the active endpoints
}

// summarizeLocked counts active and ejected endpoints, and sums the active ones' recent requests.
func (p *serviceBalancer) summarizeLocked() (s endpointTotals) {
	for _, m := range p.endpoints {
		if m.ejected.Load() {
			s.ejected++
			continue
		}
		s.active++
		s.results = s.results.Plus(m.recentCounts())
	}
	return s
}

// tryEjectLocked ejects the endpoint that stats belongs to if the [Ejection] rules allow it, and
// reports whether it did. It updates totals to match. now is the time since Open.
func (p *serviceBalancer) tryEjectLocked(stats *endpointStats, reason EjectionReason, now time.Duration, totals *endpointTotals) bool {
	if stats.ejected.Load() {
		return false
	}
	own := stats.recentCounts()
	others := totals.results.Minus(own)
	limit := max(1, int(p.ejection.MaxFraction*float64(totals.active+totals.ejected)))
	mustBeOutlier := reason == EjectedConsecutive || reason == EjectedRate
	if totals.active <= 1 || totals.ejected >= limit || mustBeOutlier && !stats.recentCounts().WorseThan(others, int(stats.failureStreak.Load()), stats.ejectionCount) {
		return false
	}
	if now-stats.restoredAt > p.ejectionDuration(stats.ejectionCount) {
		stats.ejectionCount = 0
	}
	stats.ejectReason, stats.ejectedUntil = reason, now+p.ejectionDuration(stats.ejectionCount)
	stats.ejectionCount++
	stats.ejected.Store(true)
	p.emit(Event{Kind: EndpointEjected, Service: p.service, Instance: stats.id, Reason: string(reason)})
	totals.active, totals.ejected, totals.results = totals.active-1, totals.ejected+1, others
	p.ejections.Add(1)
	return true
}

// ejectionDuration returns how long to avoid a failing endpoint. Each prior ejection doubles it.
func (p *serviceBalancer) ejectionDuration(priorEjections int) time.Duration {
	return outlier.EjectionTime(priorEjections, p.ejection.BaseDuration, p.ejection.MaxDuration)
}

// restoreExpiredLocked resumes using the endpoints whose ejection period has ended, and reports
// whether there were any. now is the time elapsed since the resolver was opened.
func (p *serviceBalancer) restoreExpiredLocked(now time.Duration) (changed bool) {
	for _, m := range p.endpoints {
		if m.ejected.Load() && now >= m.ejectedUntil {
			m.failureStreak.Store(int32(p.ejection.ConsecutiveFailures) - 1) // one more failure ejects it again
			m.recent, m.restoredAt = outlier.Counts{}, now
			m.ejected.Store(false)
			p.emit(Event{Kind: EndpointReturned, Service: p.service, Instance: m.ID})
			changed = true
		}
	}
	return changed
}

// ejectByRateLocked ejects the endpoints whose recent failure rate reaches Ejection.FailureRate, and
// reports whether it ejected any. now is the time since Open.
func (p *serviceBalancer) ejectByRateLocked(now time.Duration) (changed bool) {
	if p.ejection.Disabled {
		return false
	}
	s := p.summarizeLocked()
	for _, m := range p.endpoints {
		r := m.recent
		if r.Total() >= float64(p.ejection.MinRequests) && r.FailureRate() >= p.ejection.FailureRate && p.tryEjectLocked(m.endpointStats, EjectedRate, now, &s) {
			changed = true
		}
	}
	return changed
}

// EjectedEndpoint is an endpoint that this client temporarily avoids because its requests failed.
type EjectedEndpoint struct {
	ID, Address string
	Reason      EjectionReason
	// Remaining is the time until the ejection expires.
	Remaining time.Duration
}

// ejectedEndpoints returns the endpoints that this client has ejected, sorted by ID.
func (p *serviceBalancer) ejectedEndpoints() []EjectedEndpoint {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := p.clock()
	var out []EjectedEndpoint
	for _, m := range p.endpoints {
		if m.ejected.Load() {
			out = append(out, EjectedEndpoint{m.ID, m.Address, m.ejectReason, max(0, m.ejectedUntil-now)})
		}
	}
	slices.SortFunc(out, func(a, b EjectedEndpoint) int { return cmp.Compare(a.ID, b.ID) })
	return out
}
