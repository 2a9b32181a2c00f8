package resolver

import (
	"cmp"
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/stream/outlier"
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
// as its next ejection would last. If the first request after an ejection fails or is overdue, the
// endpoint is ejected again. The last available endpoint is never ejected.
//
// Usually a failing endpoint is penalized first; see [PenalizedEndpoint]. It is then ejected only if it
// refuses connections or is stale. The same holds for all endpoints while traffic is split between
// revisions, so that each revision keeps its share. If the service has weighted sources, an endpoint that
// cannot be reached is ejected too, so that the others take the share of a source that is cut off.
//
// Failures of a [Route] eject an endpoint only for that route. This is checked once a second, and takes
// ConsecutiveFailures recent failures at FailureRate.
//
// A pod or task that refuses a connection while the control plane or its source is unavailable is not
// merely ejected. Its address may pass to another application, so it is unused until they confirm it.
//
// While a service fails over to another region, gateways are compared only with each other. The last
// one is ejected only if it cannot be reached, and the local instances are then used.
type Ejection struct {
	// Disabled turns ejection and penalties off.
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
	e.ConsecutiveFailures = cmp.Or(e.ConsecutiveFailures, outlier.DefaultRules.ConsecutiveFailures)
	e.FailureRate = cmp.Or(e.FailureRate, outlier.DefaultRules.FailureRate)
	e.MinRequests = cmp.Or(e.MinRequests, outlier.DefaultRules.MinRequests)
	e.BaseDuration = cmp.Or(e.BaseDuration, outlier.DefaultRules.BaseDuration)
	e.MaxDuration = max(cmp.Or(e.MaxDuration, outlier.DefaultRules.MaxDuration), e.BaseDuration)
	e.MaxFraction = cmp.Or(e.MaxFraction, outlier.DefaultRules.MaxFraction)
}

func (e *Ejection) rules() *outlier.EjectionRules {
	return &outlier.EjectionRules{
		ConsecutiveFailures: e.ConsecutiveFailures, FailureRate: e.FailureRate, MinRequests: e.MinRequests,
		BaseDuration: e.BaseDuration, MaxDuration: e.MaxDuration, MaxFraction: e.MaxFraction,
	}
}

func (e *Ejection) validate() error {
	if e.ConsecutiveFailures < 0 || e.FailureRate < 0 || e.FailureRate > 1 || e.MinRequests < 0 ||
		e.BaseDuration < 0 || e.MaxDuration < 0 || e.MaxFraction < 0 || e.MaxFraction > 1 {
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
	EjectedUnreachable EjectionReason = "cannot connect"
	EjectedUnanswered  EjectionReason = "no response after an ejection"
	EjectedStale       EjectionReason = "another instance at its address"
)

// recordOutcome adds one request's outcome to an endpoint's stats. A failure may eject the endpoint.
func (sb *serviceBalancer) recordOutcome(stats *endpointStats, o Outcome) {
	switch o {
	case Good:
		if stats.ok.Add(1); sb.isFurtherPort {
			stats.answered.Store(true)
		}
		if stats.failureStreak.Load() != 0 {
			stats.failureStreak.Store(0)
		}
	case Failed:
		stats.failed.Add(1)
		sb.recordFailure(stats, 1, EjectedConsecutive)
	case Refused:
		// A further port that was never open says nothing about who has the address.
		if sb.onRefused != nil && (!sb.isFurtherPort || stats.answered.Load()) {
			sb.onRefused(sb.service, stats.id)
		}
		stats.refused.Add(1)
		stats.failed.Add(1)
		sb.recordFailure(stats, int32(sb.ejection.ConsecutiveFailures+1)/2, EjectedRefused)
	case Stale:
		sb.maybeEject(stats, EjectedStale)
	}
}

// recordFailure adds increment to an endpoint's count of consecutive failures. It tries to eject the
// endpoint each time the count reaches or passes a multiple of Ejection.ConsecutiveFailures.
func (sb *serviceBalancer) recordFailure(stats *endpointStats, increment int32, reason EjectionReason) {
	limit := int32(sb.ejection.ConsecutiveFailures)
	if now := stats.failureStreak.Add(increment); now/limit != (now-increment)/limit {
		sb.maybeEject(stats, reason)
	}
}

// maybeEject ejects the failing endpoint that stats belongs to, if the [Ejection] limits allow it.
func (sb *serviceBalancer) maybeEject(stats *endpointStats, reason EjectionReason) {
	if sb.ejection.Disabled {
		return
	}
	sb.mu.Lock()
	s := sb.summarizeLocked(stats.isGateway())
	ejected := sb.tryEjectLocked(stats, reason, sb.clock(), &s)
	sb.mu.Unlock()
	if ejected {
		sb.dirty.Store(true)
		sb.requestRebuild()
	}
}

// ejectIfStillHungLocked ejects an endpoint with an overdue request, if it has had no success since an
// ejection. It would otherwise get its full share until the first request timed out.
func (sb *serviceBalancer) ejectIfStillHungLocked(stats *endpointStats, uptime time.Duration) bool {
	onTrial := stats.ejections.Count > 0 && int(stats.failureStreak.Load()) >= max(1, sb.ejection.ConsecutiveFailures-1)
	if !onTrial || stats.isActivator() || stats.history.Penalized() || sb.view == nil || sb.view.Slow.Disabled || splitsTraffic(sb.view) {
		return false
	}
	totals := sb.summarizeLocked(false)
	return sb.tryEjectLocked(stats, EjectedUnanswered, uptime, &totals)
}

// summarizeLocked counts active and ejected endpoints, and sums the active ones' recent requests. It
// covers either the gateways that choose the region, or all other endpoints.
func (sb *serviceBalancer) summarizeLocked(gateways bool) (s outlier.Census) {
	for _, m := range sb.endpoints {
		if m.isGateway() != gateways {
			continue
		}
		if m.ejected.Load() {
			s.Ejected++
			continue
		}
		s.Active++
		s.Results = s.Results.Plus(m.recentCounts())
	}
	return s
}

// tryEjectLocked ejects the endpoint that stats belongs to if the [Ejection] rules allow it, and
// reports whether it did. It updates totals to match.
func (sb *serviceBalancer) tryEjectLocked(stats *endpointStats, reason EjectionReason, uptime time.Duration, totals *outlier.Census) bool {
	if stats.ejected.Load() {
		return false
	}
	mustBeOutlier := reason == EjectedConsecutive || reason == EjectedRate
	if mustBeOutlier && !stats.isGateway() && (stats.history.Penalized() || splitsTraffic(sb.view)) {
		return false
	}
	suspect := outlier.Suspect{
		Results: stats.recentCounts(), Streak: int(stats.failureStreak.Load()), Ejections: &stats.ejections, Proven: !mustBeOutlier,
		HasFallback: stats.isGateway() && reason == EjectedRefused && totals.Active > 0, // the local instances
	}
	if !sb.ejection.rules().Eject(suspect, totals, uptime) {
		return false
	}
	stats.ejectReason = reason
	stats.ejected.Store(true)
	sb.emit(Event{Kind: EndpointEjected, Service: sb.service, Instance: stats.id, Reason: string(reason)})
	sb.ejections.Add(1)
	return true
}

// restoreExpiredLocked resumes using the endpoints whose ejection period has ended, and reports
// whether there were any.
func (sb *serviceBalancer) restoreExpiredLocked(uptime time.Duration) (changed bool) {
	for _, m := range sb.endpoints {
		if m.ejected.Load() && uptime >= m.ejections.Until {
			m.failureStreak.Store(int32(sb.ejection.rules().StreakOnReturn()))
			m.recent, m.ejections.RestoredAt = outlier.Counts{}, uptime
			m.ejected.Store(false)
			sb.emit(Event{Kind: EndpointReturned, Service: sb.service, Instance: m.ID})
			changed = true
		}
	}
	return changed
}

// ejectByRateLocked ejects the endpoints whose recent failure rate reaches Ejection.FailureRate, and
// reports whether it ejected any.
func (sb *serviceBalancer) ejectByRateLocked(uptime time.Duration) (changed bool) {
	if sb.ejection.Disabled {
		return false
	}
	s := sb.summarizeLocked(false)
	for _, m := range sb.endpoints {
		if !m.isGateway() && sb.ejection.rules().FailsOften(m.recent) && sb.tryEjectLocked(m.endpointStats, EjectedRate, uptime, &s) {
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
	// Route is set if the endpoint is avoided only for that [Route]. It is then listed once for each.
	Route string
}

// ejectedEndpoints returns the endpoints that this client has ejected, sorted by ID.
func (sb *serviceBalancer) ejectedEndpoints() []EjectedEndpoint {
	sb.mu.Lock()
	defer sb.mu.Unlock()
	now := sb.clock()
	var out []EjectedEndpoint
	for _, m := range sb.endpoints {
		if m.ejected.Load() {
			out = append(out, EjectedEndpoint{m.ID, m.Address, m.ejectReason, max(0, m.ejections.Until-now), ""})
		} else if routes := m.ejectedRoutes.Load(); routes != nil {
			for _, name := range *routes {
				out = append(out, EjectedEndpoint{m.ID, m.Address, EjectedRate, max(0, m.failingRoutes[name].ejections.Until-now), name})
			}
		}
	}
	return out
}
