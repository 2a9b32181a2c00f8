package acks

import (
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
	"github.com/fairlead-platform/fairlead/view"
)

// StaleCallers returns the clients, other than gateways, that may still route to one of instances. A
// connected client counts until it acknowledges a view without them, or its time runs out (see
// Subscriber.ExtraGrace). A disconnected client counts until its reconnect deadline.
func (t *Tracker) StaleCallers(service string, instances []string) (stale routing.StaleCallers) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	svc, sessions, now := t.services[service], t.sessions[service], t.Now()
	if len(instances) == 0 {
		return stale
	}
	if svc != nil {
		svc.mu.Lock()
		defer svc.mu.Unlock()
	}
	if svc == nil || svc.newest == nil {
		if sessions.awaitedCallers(now).Empty() && (svc == nil || svc.staleCallersLocked(maxVersion, routing.AckGracePeriod).Empty()) {
			return stale
		}
		return routing.StaleCallers{Reason: "clients that cached endpoints under an earlier leader"}
	}
	since, out := svc.rotation.firstWithout(svc.newest, instances, now)
	if !out {
		return routing.StaleCallers{Reason: "the current endpoint list, which still includes the instance"}
	}
	version, until := since.version, since.at+routing.AckGracePeriod
	if sessions != nil {
		until = max(until, sessions.catchUpUntil)
	}
	if now < until+svc.maxExtraGrace {
		stale = svc.staleCallersLocked(version, until-now)
	}
	if cached := since.at + svc.maxCacheTime - now; cached > 0 && since.unplanned && len(since.left) > 0 {
		stale.Add(1, func() string { return "cached DNS or Consul answers" })
		stale.RemainingWait = max(stale.RemainingWait, cached)
	}
	sessions.addStale(&stale, version, now)
	stale.Scanned += sessions.disconnectedCount()
	stale.GraceExtended = !stale.Empty() && now >= since.at+routing.AckGracePeriod
	return stale
}

// Unacknowledged counts the clients, including gateways, that have not applied a version of the
// service's view. age is the time since its publication. The deadlines are those of StaleCallers.
func (t *Tracker) Unacknowledged(service string, version view.Version, age time.Duration) int {
	t.mu.RLock()
	defer t.mu.RUnlock()
	svc, minVersion := t.services[service], slo.VersionKeyOf(version)
	if svc == nil {
		return 0
	}
	svc.mu.Lock()
	defer svc.mu.Unlock()
	stale := svc.staleCallersLocked(minVersion, routing.AckGracePeriod-age)
	t.sessions[service].addStale(&stale, minVersion, t.Now())
	for _, s := range svc.members.special {
		if s.sub.Role == RoleGateway && age < routing.AckGracePeriod && slo.VersionKeyOf(s.applied).Before(minVersion) {
			stale.Callers++
		}
	}
	return stale.Callers
}

// staleCallersLocked returns the connected clients that still have time to acknowledge minVersion and
// have not done so. graceLeft is the time until the standard deadline, negative if it has passed.
// Subscriber.ExtraGrace extends that deadline for individual clients.
func (svc *serviceState) staleCallersLocked(minVersion slo.VersionKey, graceLeft time.Duration) (stale routing.StaleCallers) {
	stale.Scanned, stale.RemainingWait = len(svc.members.special), max(0, graceLeft)
	for _, s := range svc.members.special {
		switch before := slo.VersionKeyOf(s.applied).Before(minVersion); {
		case s.sub.Role == RoleGateway, graceLeft+s.extraGrace() <= 0:
		case s.sub.IsRelay():
			if before && svc.newest != nil {
				stale.Add(1, func() string { return s.sub.Identity() + " itself" })
			}
			behind := s.RelayedCounts().Subscribers - s.RelayedCounts().countAtLeast(minVersion)
			stale.Add(behind, func() string { return fmt.Sprintf("%d at %s", behind, s.sub.Identity()) })
			if behind > 0 {
				stale.RemainingWait = max(stale.RemainingWait, graceLeft+s.extraGrace())
			}
		case before && (svc.newest != nil || !s.applied.IsZero()):
			stale.Add(1, s.sub.Identity)
			stale.RemainingWait = max(stale.RemainingWait, graceLeft+s.sub.ExtraGrace)
		}
	}
	if graceLeft > 0 {
		count, examples, scanned := svc.members.behind(minVersion, svc.newest != nil, routing.MaxCallerNames-len(stale.Names))
		for _, s := range examples {
			stale.Names = append(stale.Names, s.sub.Identity())
		}
		stale.Callers, stale.Scanned = stale.Callers+count, stale.Scanned+scanned
	}
	return stale
}
