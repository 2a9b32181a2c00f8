package acks

import (
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/internal/model/slo"
)

// Propagation reports how quickly a service's views (versioned endpoint lists) reach subscribers. It
// returns false if no view of the service has been published.
func (t *Tracker) Propagation(service string) (slo.Report, bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	svc := t.services[service]
	if svc == nil || svc.newest == nil {
		return slo.Report{Service: service}, false
	}
	svc.mu.Lock()
	defer svc.mu.Unlock()
	return t.propagationReportLocked(service, svc), true
}

func (t *Tracker) propagationReportLocked(service string, svc *serviceState) slo.Report {
	missing := t.sessions[service].disconnected(t.Now())
	return slo.Report{
		Service: service, Published: svc.newest.Version, Callers: svc.callers,
		Disconnected: missing.Callers, ExpectedWithin: missing.Remaining,
		Latency: slices.Clone(svc.ledger.Latency[:]), Objectives: svc.ledger.Evaluate(t.Now()),
	}
}

// Propagations reports, for each service in any order, how fast endpoint changes reach clients.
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

// maxListedStale is the most out-of-date subscribers that a slow-propagation message names.
const maxListedStale = 5

// MissedObjectives returns a message for each service whose endpoint removals propagate too slowly.
func (t *Tracker) MissedObjectives() map[string]string {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.expireLocked()
	out := map[string]string{}
	now := t.Now()
	for name, svc := range t.services {
		for _, p := range svc.ledger.Evaluate(now) {
			if p.Kind != slo.Withdrawal || !p.Missed() {
				continue
			}
			out[name] = fmt.Sprintf("endpoint removals are propagating too slowly: %d of %d client acknowledgements arrived within %s (objective: %g%%)%s",
				p.InTime, p.Due, p.Within, 100*p.Fraction, t.describeStaleLocked(svc, now))
			break
		}
	}
	return out
}

// describeStaleLocked lists the subscribers that have not acknowledged the last endpoint removal.
func (t *Tracker) describeStaleLocked(svc *serviceState, now time.Duration) string {
	last, ok := svc.ledger.Last(slo.Withdrawal)
	if !ok {
		return ""
	}
	type late struct {
		name  string
		since time.Duration
	}
	var all []late
	n := 0
	for _, s := range svc.subscriptions {
		sub := s.sub
		behind, name := 0, sub.Identity()
		if sub.IsRelay() {
			if behind = s.Relayed().Subscribers - s.Relayed().reached(last); behind > 0 {
				name = fmt.Sprintf("%d at %s", behind, name)
			}
		} else if slo.NumberOf(s.applied).Before(last) {
			behind = 1
		}
		if behind == 0 {
			continue
		}
		n += behind
		at, _ := svc.ledger.StaleSince(s.ledgerPos)
		all = append(all, late{name, now - at})
	}
	var missing routing.StaleCallers
	if t.sessions[svc.name].addStale(&missing, last, now); missing.Callers > 0 {
		n += missing.Callers
		at, _ := svc.ledger.StaleSince(slo.Number{Epoch: last.Epoch, Counter: last.Counter - 1})
		all = append(all, late{fmt.Sprintf("%d disconnected", missing.Callers), now - at})
	}
	if n == 0 {
		return "; all clients are now up to date"
	}
	slices.SortFunc(all, func(a, b late) int { return int(b.since - a.since) })
	text := fmt.Sprintf("; %d behind:", n)
	for i, l := range all[:min(len(all), maxListedStale)] {
		if i > 0 {
			text += ","
		}
		text += fmt.Sprintf(" %s (%s)", l.name, l.since.Round(time.Second))
	}
	if len(all) > maxListedStale {
		text += " and more (run `fairlead clients list`)"
	}
	return text
}

// SetShedding records that overload delays non-urgent endpoint changes by window, and why. Zero means
// no overload. Heartbeats pass the delay on to subscribers.
func (t *Tracker) SetShedding(window time.Duration, reason string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.shed, t.shedReason = window, reason
}

// ShedDelay returns how long non-urgent changes are delayed by overload (zero if not), and why.
func (t *Tracker) ShedDelay() (window time.Duration, reason string) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.shed, t.shedReason
}

// Lag returns how long version n of a service's view has been outdated. It is always positive.
func (t *Tracker) Lag(service string, n slo.Number) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	var since time.Duration
	if svc := t.services[service]; svc != nil {
		since, _ = svc.ledger.StaleSince(n)
	}
	return max(t.Now()-since, 1)
}

// ExpectedWithin returns the time left for a disconnected client session to reconnect. Planned stops
// of the service's instances wait that long for it.
func (t *Tracker) ExpectedWithin(service string, session uint64) time.Duration {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.sessions[service].reconnectTimeLeft(session, t.Now())
}

// AddOutput registers a callback that returns a view server's send backlog, for Load to combine.
func (t *Tracker) AddOutput(load func() slo.Load) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.outputs = append(t.outputs, load)
}

// Load returns the combined send backlog of all view servers since the previous call.
func (t *Tracker) Load() (sum slo.Load) {
	t.mu.RLock()
	outputs := t.outputs
	t.mu.RUnlock()
	for _, load := range outputs {
		l := load()
		sum.Subscribers += l.Subscribers
		sum.Stuck += l.Stuck
		sum.SendDelay = max(sum.SendDelay, l.SendDelay)
	}
	return sum
}
