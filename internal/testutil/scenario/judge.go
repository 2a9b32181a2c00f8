package scenario

import (
	"fmt"
	"maps"
	"slices"
	"time"
)

// Rule is a promise that a run checks.
type Rule string

// The rules.
const (
	RuleRequests    Rule = "no request fails while a good instance is reachable"
	RuleRouting     Rule = "no request reaches another service"
	RuleRules       Rule = "requests follow the routes that are in force"
	RuleProtection  Rule = "a protected path is never served without credentials"
	RuleRouteHealth Rule = "an instance that fails one route loses only that route"
	RuleAffinity    Rule = "a session stays with its instance"
	RuleGood        Rule = "a good release is never rolled back"
	RuleBad         Rule = "a bad release never stays"
	RuleRescue      Rule = "a healthy baseline answers the safe requests that a bad release fails"
	RuleCommands    Rule = "an accepted command takes effect"
	RuleAlerts      Rule = "every outage has an alert"
	RuleStatus      Rule = "status matches the processes"
	RuleProgress    Rule = "nothing is stuck or leaked"
	RuleNoCrashes   Rule = "no role crashes"
)

// Violation is a broken rule.
type Violation struct {
	Rule Rule
	// Target is a service, or "region".
	Target, Detail string
}

func (v Violation) String() string { return fmt.Sprintf("%s: %s: %s", v.Target, v.Rule, v.Detail) }

// These are the times in docs/guarantees.md and docs/reference/propagation.md, with a margin for a busy machine.
const (
	// detectionTime is how long a client may use an instance that has started to fail.
	detectionTime = 25 * time.Second
	// verdictTime replaces it for a client that waits for the control plane. The evidence against a hung
	// instance is the timeouts of the few requests that other clients still send to it.
	verdictTime = 40 * time.Second
	// propagationTime is how long a client may take to receive a change.
	propagationTime = 10 * time.Second
	// recoveryTime is how long a role may take to be current again after a fault.
	recoveryTime = 25 * time.Second
	// readmissionTime is how long an instance may stay out of rotation after it has recovered.
	readmissionTime = 60 * time.Second
	// drainTime is how long a host may keep an instance that was scaled down, while it has connections.
	drainTime = 65 * time.Second
	// evictionHold is how long an evicted pod keeps running.
	evictionHold = 35 * time.Second
	// alertTime is the longest outage that may pass without an alert.
	alertTime = 25 * time.Second
	// residualShare is the share of a client's requests that may test whether a sick instance has recovered.
	residualShare = 0.1
)

// judge checks a service's responses against the rules that need no knowledge of the user's intent.
func (h *history) judge(service string) (found []Violation) {
	failed := map[Rule][]response{}
	residual := map[*client][]response{}
	var all []response
	responses := h.responses
	if len(responses) > 0 {
		h = h.about(service, responses[0].from)
	}
	for i, r := range responses {
		if r.service != service {
			continue
		}
		all, r = append(all, r), h.blamePartner(r)
		responses[i].excuse = h.excuse(r)
		switch broken := h.brokenRoutingRule(r); {
		case broken != "":
			failed[broken] = append(failed[broken], r)
		case r.by != nil && r.by.service != service:
			if !h.mayReachStranger(r) {
				failed[RuleRouting] = append(failed[RuleRouting], r)
			}
		case h.reachedWithdrawn(r):
			failed[RuleCommands] = append(failed[RuleCommands], r)
		case responses[i].excuse != "":
		case r.metBadRelease():
			failed[RuleRescue] = append(failed[RuleRescue], r)
		case h.hasSickProcess(r):
			residual[r.client] = append(residual[r.client], r)
		case r.failure != "":
			failed[RuleRequests] = append(failed[RuleRequests], r)
		}
	}
	for _, responses := range residual {
		allowed := 3 + int(residualShare*float64(len(responses)))
		if failures := slices.DeleteFunc(responses, func(r response) bool { return r.failure == "" }); len(failures) > allowed {
			failed[RuleRequests] = append(failed[RuleRequests], failures...)
		}
	}
	for _, rule := range slices.Sorted(maps.Keys(failed)) {
		found = append(found, Violation{rule, service, summarize(failed[rule])})
	}
	if s, ok := h.silentOutage(service, all); ok {
		found = append(found, Violation{RuleAlerts, service, fmt.Sprintf("no request succeeded from %s to %s", clock(s.from), clock(s.to))})
	}
	return slices.Concat(found, h.judgeFailingRoutes(service, all), h.judgeSessions(service, all))
}

// summarize describes each client's first and last response.
func summarize(responses []response) string {
	byClient := map[string][]response{}
	for _, r := range responses {
		byClient[r.client.name] = append(byClient[r.client.name], r)
	}
	text := fmt.Sprintf("%d requests", len(responses))
	for _, name := range slices.Sorted(maps.Keys(byClient)) {
		list := byClient[name]
		if text += "\n  " + list[0].String(); len(list) > 1 {
			text += fmt.Sprintf(", and %d more until %s", len(list)-1, clock(list[len(list)-1].from))
		}
	}
	return text
}

// excuse returns the reason why the guarantees allow a request to fail, or "".
func (h *history) excuse(r response) string {
	anyProcess := func(f func(*process, response) bool) bool {
		return slices.ContainsFunc(h.processes, func(p *process) bool { return p.service == r.service && p.listening.from <= r.to && f(p, r) })
	}
	switch {
	case r.metBadRelease() && !h.couldBeRescued(r): // the model checks that it does not stay
		return "bad release"
	case r.by != nil && r.feature > r.by.release.features:
		return "new endpoint"
	case r.by != nil && r.path == reportPath && h.during(r.span, reportDelay, failingRoute, r.by.id): // see judgeFailingRoutes
		return "failing route"
	case r.starved || h.during(r.span, propagationTime, down, machine):
		return "machine overloaded"
	case h.during(r.span, propagationTime, down, r.client.needs...):
		return "client down"
	case slices.ContainsFunc(h.spans(absent, r.service), func(s span) bool { return r.overlaps(span{s.from, h.informed(r, s.to, propagationTime)}) }):
		return "service deleted"
	case anyProcess(h.failsRequests):
		return "sick instance"
	case r.by == nil && speaksGRPC(r.service) && r.client.dials &&
		anyProcess(func(p *process, r response) bool {
			return p.running.overlaps(r.span) && h.during(r.span, 0, backoff, p.host)
		}):
		return "stalled connection"
	case h.cannotWake(r):
		return "asleep and protected"
	case anyProcess(h.leftUnnoticed):
		return "stale view"
	case kindOf(r.service) == exclusive && (!r.client.queues || r.timedOut() && h.during(r.span, 0, impaired, region)) && h.inHandover(r):
		return "exclusive handover"
	}
	return ""
}

// couldBeRescued reports whether a proxy had a healthy baseline for r, which a bad release has answered. Any other
// revision that runs may be the baseline, so all must be able to serve r.
func (h *history) couldBeRescued(r response) bool {
	if !r.safe || !r.client.rescues {
		return false
	}
	recently, around := span{r.from - readmissionTime, r.to}, span{r.from - propagationTime, r.to + propagationTime}
	hasBaseline := false
	for _, p := range h.processesOf(r.service, recently) {
		switch {
		case p.release == r.by.release:
		case p.release.bad(), p.release.features < r.feature, h.wasUnusable(p, recently):
			return false
		case p.release.number < r.by.release.number && p.listening.from <= around.from && p.listening.to >= around.to:
			hasBaseline = true
		}
	}
	return hasBaseline && !h.during(recently, 0, impaired, r.service, region)
}

// wasUnusable reports whether p failed requests during s, or the user kept them from it.
func (h *history) wasUnusable(p *process, s span) bool {
	return slices.ContainsFunc(h.harm(p), s.overlaps) || h.during(s, 0, failingRoute, p.id) ||
		h.during(s, 0, withdrawn, p.id, p.zone) || h.during(s, 0, heldBack, p.zone)
}

// path returns the subjects whose staleness keeps changes from the client of r.
func path(r response) []string {
	subjects := append([]string{control}, r.client.informedBy...)
	if kindOf(r.service) == pods {
		return append(subjects, source)
	}
	return subjects
}

// informed returns when the client of r must know of an event at time t, which takes d without faults.
func (h *history) informed(r response, t, d time.Duration) time.Duration {
	for _, s := range h.spans(stale, path(r)...) { // sorted by start
		if s.plus(recoveryTime).overlaps(span{t, t + d}) {
			t = max(t, s.to+recoveryTime)
		}
	}
	return t + d
}

// failsRequests reports whether harm to p may be the reason why r failed.
func (h *history) failsRequests(p *process, r response) bool {
	for _, s := range h.harm(p) {
		detected := s.from + detectionTime
		if !r.client.avoids {
			detected = h.informed(r, s.from, verdictTime)
		}
		for _, blind := range h.spans(impaired, p.service) { // a new instance enters rotation only afterwards
			if blind.overlaps(instant(p.listening.from)) {
				detected = max(detected, blind.to+propagationTime+detectionTime)
			}
		}
		if r.overlaps(span{s.from, min(detected, s.to+propagationTime)}) {
			return true
		}
		if !r.overlaps(span{s.from, h.informed(r, s.to, detectionTime)}) {
			continue
		}
		// While half of a revision's instances fail, the fraction guard and the clients keep using them.
		for t := max(s.from, r.from-readmissionTime); t <= min(r.to, s.to); t += time.Second {
			if !h.mostlyHealthy(p, t) {
				return true
			}
		}
	}
	return false
}

// mostlyHealthy reports whether more than half of the processes of p's revision were healthy at time t.
func (h *history) mostlyHealthy(p *process, t time.Duration) bool {
	balance := 0
	for _, q := range h.processes {
		if q.service != p.service || q.release != p.release || !q.listening.plus(readmissionTime).overlaps(instant(t)) {
			continue
		}
		if slices.ContainsFunc(h.harm(q), func(s span) bool { return s.plus(readmissionTime).overlaps(instant(t)) }) {
			balance--
		} else if q.listening.overlaps(instant(t)) && !h.during(instant(t), propagationTime, withdrawn, q.id, q.zone) {
			balance++
		}
	}
	return balance > 0
}

func (h *history) hasSickProcess(r response) bool {
	return slices.ContainsFunc(h.processesOf(r.service, r.span), func(p *process) bool {
		return slices.ContainsFunc(h.harm(p), r.overlaps)
	})
}

// leftUnnoticed reports whether p stopped while a fault kept that from the client of r. Fairlead itself
// stops no instance without the control plane, nor one that a gateway may use.
func (h *history) leftUnnoticed(p *process, r response) bool {
	subjects, notice := path(r), podGracePeriod
	if p.evicted { // the runtime tells gateways itself
		if subjects, notice = []string{source, runtimeName}, evictionHold; !r.client.queues {
			subjects = append(subjects, path(r)...)
		}
	} else if p.host != "" && p.terminated {
		if r.client.queues {
			return false
		}
		subjects, notice = r.client.informedBy, drainTime
	}
	stopped := p.listening.to
	return stopped-reportDelay <= r.to && slices.ContainsFunc(h.spans(stale, subjects...), func(s span) bool {
		return s.plus(recoveryTime).overlaps(span{stopped - notice, stopped}) && r.from <= h.informed(r, s.from, podGracePeriod+propagationTime)
	})
}

// inHandover reports whether an exclusive service was between two processes, as far as the client of r knew.
func (h *history) inHandover(r response) bool {
	for _, p := range h.processesOf(r.service, span{0, r.to + propagationTime}) {
		next := forever
		for _, q := range h.processesOf(r.service, span{p.listening.to, forever}) {
			if q != p {
				next = min(next, q.listening.from)
			}
		}
		if r.overlaps(span{p.listening.to - propagationTime, h.informed(r, next, propagationTime)}) {
			return true
		}
	}
	return false
}

// mayReachStranger reports whether another application took a pod's address, and nothing could tell the
// client. A client that avoids sick instances can notice that by itself, but only if it saw a refusal.
func (h *history) mayReachStranger(r response) bool {
	if r.by.service != stranger {
		return false
	}
	since := span{r.by.running.from - addressReuseDelay, r.by.running.from}
	return r.from <= h.informed(r, since.from, propagationTime) &&
		(h.during(since, recoveryTime, stale, append([]string{control}, r.client.informedBy...)...) || h.during(since, recoveryTime, impaired, region))
}

// reachedWithdrawn reports whether r was served by a process or zone that the user had taken out of
// rotation, although the others were healthy.
func (h *history) reachedWithdrawn(r response) bool {
	if r.by == nil || kindOf(r.service) == exclusive {
		return false
	}
	recently := span{r.from - readmissionTime, r.to}
	if slices.ContainsFunc(h.processesOf(r.service, recently), func(p *process) bool {
		return p.release.bad() || slices.ContainsFunc(h.harm(p), recently.overlaps)
	}) || h.during(recently, 0, impaired, r.service, region) {
		return false
	}
	hasAlternative := slices.ContainsFunc(h.processesOf(r.service, r.span), func(p *process) bool {
		return p.revision == r.by.revision && p.listening.from < r.from-detectionTime && p.listening.to > r.to+detectionTime &&
			!h.during(r.span, detectionTime, withdrawn, p.id, p.zone) && !h.during(r.span, detectionTime, heldBack, p.zone)
	})
	return hasAlternative && slices.ContainsFunc(h.spans(withdrawn, r.by.id, r.by.zone), func(s span) bool {
		return h.informed(r, s.from, propagationTime) < r.from && r.to < s.to
	})
}

// silentOutage finds a period in which every request failed, and a working control plane had no alert.
func (h *history) silentOutage(service string, responses []response) (outage span, found bool) {
	outage.from = forever
	for _, r := range responses {
		if kindOf(service) == exclusive && !r.client.queues { // a handover alerts only once queued requests time out
			continue
		}
		if r.from > outage.to+sampleTime { // clients were idle
			outage.from = forever
		}
		if r.failure == "" || h.during(r.span, 0, alerting, service) || h.during(r.span, recoveryTime, stale, control) ||
			h.during(r.span, propagationTime, absent, service) {
			outage.from = forever
		} else if outage = (span{min(outage.from, r.to), r.to}); outage.to-outage.from > alertTime {
			return outage, true
		}
	}
	return outage, false
}
