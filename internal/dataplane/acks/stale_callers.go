package acks

import (
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/internal/model/slo"
)

// StaleCallers returns the clients whose cached endpoint lists may still include one of instances. A
// connected client counts until it acknowledges a list without them, for at most routing.Grace plus
// its Subscriber.Delay. A disconnected client counts until it reconnects or its reconnect deadline
// passes. Gateways are not included.
func (t *Tracker) StaleCallers(service string, instances []string) (p routing.StaleCallers) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	svc, sessions, now := t.services[service], t.sessions[service], t.Now()
	if len(instances) == 0 {
		return p
	}
	if svc == nil || svc.newest == nil {
		if sessions.disconnected(now).Empty() && (svc == nil || svc.staleCallers(anyVersion, routing.Grace).Empty()) {
			return p
		}
		return routing.StaleCallers{Reason: "clients that cached endpoints under an earlier leader"}
	}
	since, out := routing.FirstViewWithout(svc.newestFirst(), instances)
	if !out {
		return routing.StaleCallers{Reason: "the current endpoint list, which still includes the instance"}
	}
	version, until := slo.NumberOf(since.View.Version), since.At+routing.Grace
	if sessions != nil {
		until = max(until, sessions.catchUpUntil)
	}
	if now < until+svc.maxDelay {
		p = svc.staleCallers(version, until-now)
	}
	sessions.addStale(&p, version, now)
	p.Scanned += sessions.disconnectedCount()
	p.Extended = !p.Empty() && now >= since.At+routing.Grace
	return p
}

// staleCallers returns the connected callers that may be using a view older than n. grace is the time
// left to acknowledge before a subscriber's own delay is added, and may be negative.
func (svc *serviceState) staleCallers(n slo.Number, grace time.Duration) (p routing.StaleCallers) {
	svc.mu.Lock()
	defer svc.mu.Unlock()
	p.Scanned, p.Remaining = len(svc.subscriptions), max(0, grace)
	for _, s := range svc.subscriptions {
		switch before := slo.NumberOf(s.applied).Before(n); {
		case s.sub.Role == RoleGateway, grace+s.sub.Delay <= 0:
		case s.sub.IsRelay():
			if before && svc.newest != nil {
				p.Add(1, func() string { return s.sub.Identity() + " itself" })
			}
			behind := s.Relayed().Subscribers - s.Relayed().reached(n)
			p.Add(behind, func() string { return fmt.Sprintf("%d at %s", behind, s.sub.Identity()) })
		case before && (svc.newest != nil || !s.applied.IsZero()):
			p.Add(1, s.sub.Identity)
			p.Remaining = max(p.Remaining, grace+s.sub.Delay)
		}
	}
	return p
}

// newestFirst iterates over the service's recently published views, newest first.
func (svc *serviceState) newestFirst() iter.Seq[routing.Published] {
	return func(yield func(routing.Published) bool) {
		for _, r := range slices.Backward(svc.history) {
			if !yield(r) {
				return
			}
		}
	}
}
