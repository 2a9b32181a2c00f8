package acks

import (
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/internal/model/slo"
)

// Propagation of a service's views; false: none are published here.
func (t *Tracker) Propagation(service string) (slo.Report, bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	svc := t.services[service]
	if svc == nil || svc.newest == nil {
		return slo.Report{Service: service}, false
	}
	svc.mu.Lock()
	defer svc.mu.Unlock()
	return t.propagationLocked(service, svc), true
}

func (t *Tracker) propagationLocked(service string, svc *serviceState) slo.Report {
	missing := t.sessions[service].disconnected(t.Now())
	return slo.Report{
		Service: service, Published: svc.newest.Version, Callers: svc.callers,
		Disconnected: missing.Callers, ExpectedWithin: missing.For,
		Latency: slices.Clone(svc.ledger.Latency[:]), Promises: svc.ledger.Judge(t.Now()),
	}
}

// Propagations of all services, in no order.
func (t *Tracker) Propagations() []slo.Report {
	t.mu.Lock()
	defer t.mu.Unlock()
	out := make([]slo.Report, 0, len(t.services))
	for name, svc := range t.services {
		if svc.newest != nil {
			out = append(out, t.propagationLocked(name, svc))
		}
	}
	return out
}

// namedBehind of those who are behind are named.
const namedBehind = 5

// Missed says of which services the budget of withdrawals is missed, and who is
// behind: :: service → words.
func (t *Tracker) Missed() map[string]string {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.expireLocked()
	out := map[string]string{}
	now := t.Now()
	for name, svc := range t.services {
		for _, p := range svc.ledger.Judge(now) {
			if p.Kind != slo.Withdrawal || !p.Missed() {
				continue
			}
			out[name] = fmt.Sprintf("the withdrawal budget is missed: %d of %d acknowledgements by callers came within %s, promised are %g%%%s",
				p.InTime, p.Due, p.Within, 100*p.Share, t.behindTextLocked(svc, now))
			break
		}
	}
	return out
}

// behindTextLocked names who has not acknowledged the last withdrawal.
func (t *Tracker) behindTextLocked(svc *serviceState, now time.Duration) string {
	last, ok := svc.ledger.Last(slo.Withdrawal)
	if !ok {
		return ""
	}
	type late struct {
		who   string
		since time.Duration
	}
	var all []late
	n := 0
	for _, s := range svc.subscriptions {
		sub := s.sub
		behind, who := 0, sub.Identity()
		if sub.IsRelay() {
			if behind = s.Relayed().Subscribers - s.Relayed().reached(last); behind > 0 {
				who = fmt.Sprintf("%d at %s", behind, who)
			}
		} else if slo.NumberOf(s.applied).Before(last) {
			behind = 1
		}
		if behind == 0 {
			continue
		}
		n += behind
		at, _ := svc.ledger.Since(s.owes)
		all = append(all, late{who, now - at})
	}
	var missing routing.Pickers
	if t.sessions[svc.name].addStale(&missing, last, now); missing.Callers > 0 {
		n += missing.Callers
		at, _ := svc.ledger.Since(slo.Number{Epoch: last.Epoch, Counter: last.Counter - 1})
		all = append(all, late{fmt.Sprintf("%d disconnected", missing.Callers), now - at})
	}
	if n == 0 {
		return "; nobody is behind now"
	}
	slices.SortFunc(all, func(a, b late) int { return int(b.since - a.since) })
	text := fmt.Sprintf("; %d behind:", n)
	for i, l := range all[:min(len(all), namedBehind)] {
		if i > 0 {
			text += ","
		}
		text += fmt.Sprintf(" %s (%s)", l.who, l.since.Round(time.Second))
	}
	if len(all) > namedBehind {
		text += " and more: fairlead clients list names them"
	}
	return text
}

// Shed says for how long what takes no traffic from trouble waits now, and why;
// zero: no longer than it should. Subscribers are told.
func (t *Tracker) Shed(window time.Duration, why string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.shed, t.shedWhy = window, why
}

// Sheds is what Shed said.
func (t *Tracker) Sheds() (window time.Duration, why string) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.shed, t.shedWhy
}

// Behind returns for how long a version later than n has existed. The result is always positive.
func (t *Tracker) Behind(service string, n slo.Number) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	var since time.Duration
	if svc := t.services[service]; svc != nil {
		since, _ = svc.ledger.Since(n)
	}
	return max(t.Now()-since, 1)
}

// Awaited returns how much longer a disconnected session counts as stale.
func (t *Tracker) Awaited(service string, session uint64) time.Duration {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.sessions[service].awaited(session, t.Now())
}

// AddOutput includes an output's backlog in Load, so that it can slow down deferred changes.
func (t *Tracker) AddOutput(load func() slo.Load) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.outputs = append(t.outputs, load)
}

// Load returns the combined backlog of the outputs since the previous call.
func (t *Tracker) Load() (sum slo.Load) {
	t.mu.RLock()
	outputs := t.outputs
	t.mu.RUnlock()
	for _, load := range outputs {
		l := load()
		sum.Subscribers += l.Subscribers
		sum.Stuck += l.Stuck
		sum.Delay = max(sum.Delay, l.Delay)
	}
	return sum
}
