package gateway

import (
	"cmp"
	"errors"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/stream/retrypolicy"
)

// This file executes HTTPRoutes and GRPCRoutes. See docs/adr/0102.

// ruleTables holds all of a gateway's routing rules. It is immutable.
type ruleTables struct {
	dedicated string // see Config.Dedicated
	// sets is keyed by the name in the route table. That of a service stands for its host names with a path.
	sets       map[string]*rules.Set
	byListener map[rules.Listener]*rules.Table
	guards     map[string]*rules.Guard // by service
	// publicHosts maps the host names on the public listeners to a service that each leads to, or else to its set.
	publicHosts map[string]string
	protections protections
}

// ruleSetOf returns the rules that an entry of the route table holds or implies, or nil.
func ruleSetOf(r routing.Route) *rules.Set {
	if sets, _ := rules.Decode(r.Rules); len(sets) > 0 { // the table's source has validated them
		return sets[0]
	}
	return nil
}

// pathSets returns a set for each of a service's host names that has a path, keyed by SERVICE/HOST/PATH.
func pathSets(r routing.Route) map[string]*rules.Set {
	listeners := []rules.Listener{rules.Internal, rules.HTTP, rules.HTTPS}
	if r.Visibility != routing.Public {
		listeners = listeners[:1]
	}
	sets := map[string]*rules.Set{}
	for _, name := range r.Hosts {
		if host, path := naming.CutPath(name); path != "" && !r.Deleted && r.Visibility <= routing.Internal {
			s := rules.PathSet(r.Service, host, path)
			s.Listeners, sets[r.Service+"/"+name] = listeners, s
		}
	}
	return sets
}

// with returns the tables after some entries of the route table have changed, or nil if they are the same.
func (t *ruleTables) with(previous *routing.Table, changed []routing.Route, dropped []string) *ruleTables {
	if next := t.withActions(changed, dropped); next != nil {
		return next
	}
	var sets map[string]*rules.Set
	replace := func(r routing.Route) {
		old, _ := previous.Route(r.Service)
		if old.Rules == r.Rules && (!hasPaths(old) && !hasPaths(r) ||
			slices.Equal(old.Hosts, r.Hosts) && old.Visibility == r.Visibility && old.Deleted == r.Deleted) {
			return
		}
		if sets == nil {
			sets = maps.Collect(maps.All(t.sets))
		}
		for key := range pathSets(old) {
			delete(sets, key)
		}
		maps.Copy(sets, pathSets(r))
		if sets[r.Service] = ruleSetOf(r); sets[r.Service] == nil {
			delete(sets, r.Service)
		}
	}
	for _, r := range changed {
		replace(r)
	}
	for _, name := range dropped {
		replace(routing.Route{Service: name})
	}
	if sets == nil {
		return nil
	}
	next := newRuleTables(sets, t.dedicated)
	next.protections = t.protections.next(sets)
	return next
}

// withActions is a fast form of with for the steps of a canary, which change what one route does but not which
// requests it gets. It returns nil for any other change.
func (t *ruleTables) withActions(changed []routing.Route, dropped []string) *ruleTables {
	if len(changed) != 1 || len(dropped) > 0 {
		return nil
	}
	old, set := t.sets[changed[0].Service], ruleSetOf(changed[0])
	if old == nil || set == nil {
		return nil
	}
	if !old.SelectsLike(set) || !slices.Equal(old.References(), set.References()) || t.protectsAny(old.References()) {
		return nil
	}
	next := *t
	next.sets, next.byListener = maps.Clone(t.sets), maps.Clone(t.byListener)
	next.sets[set.Name] = set
	for _, l := range t.listenersOf(set) {
		next.byListener[l] = t.byListener[l].Replace(old, set)
	}
	return &next
}

func (t *ruleTables) protectsAny(services []string) bool {
	return slices.ContainsFunc(services, func(name string) bool { return t.guards[name] != nil })
}

// listenersOf returns the listeners on which this gateway applies a set.
func (t *ruleTables) listenersOf(s *rules.Set) []rules.Listener {
	if s.Gateway != t.dedicated {
		return nil
	}
	return s.Listeners
}

func hasPaths(r routing.Route) bool {
	return slices.ContainsFunc(r.Hosts, func(name string) bool { return strings.Contains(name, "/") })
}

// newRuleTables takes the guards from all sets, because a service's protection holds on every gateway.
func newRuleTables(sets map[string]*rules.Set, dedicated string) *ruleTables {
	t := &ruleTables{dedicated: dedicated, sets: sets, byListener: map[rules.Listener]*rules.Table{}, publicHosts: map[string]string{}}
	var public []*rules.Set
	members := map[rules.Listener][]*rules.Set{}
	for _, name := range slices.Sorted(maps.Keys(sets)) {
		s := sets[name]
		for _, l := range t.listenersOf(s) {
			members[l] = append(members[l], s)
		}
		if !slices.Contains(s.Listeners, rules.HTTP) && !slices.Contains(s.Listeners, rules.HTTPS) {
			continue
		}
		if public = append(public, s); s.Gateway != dedicated {
			continue
		}
		owner := s.Name
		if i := slices.IndexFunc(s.Rules, func(r rules.Rule) bool { return len(r.Backends) > 0 }); i >= 0 {
			owner = s.Rules[i].Backends[0].Service
		}
		for _, host := range s.Hosts {
			t.publicHosts[host] = cmp.Or(t.publicHosts[host], owner)
		}
	}
	for l, own := range members {
		for other, table := range t.byListener { // most sets are on every listener
			if slices.Equal(members[other], own) {
				t.byListener[l] = table
			}
		}
		if t.byListener[l] == nil {
			t.byListener[l] = rules.NewTable(own)
		}
	}
	t.guards = rules.Guards(public)
	return t
}

// selection is what a request's host name and the rules select.
type selection struct {
	target
	decision    *rules.Decision // nil unless a rule applies, or the path is ambiguous
	protections []applied
	vouched     []string // see rules.Guard
	mirrors     []mirror
}

// selectTarget returns what serves r. It has neither a service nor a decision if nothing does.
func (ix *routeIndex) selectTarget(r *http.Request) (out selection) {
	tag, name, tagged := naming.CutTag(normalizeHostname(r.Host))
	for current := false; !current; {
		ix.mu.RLock()
		named, specificity := ix.hostsFor(r).find(name)
		tables := ix.rules
		ix.mu.RUnlock()
		if (named.isBuiltIn() || naming.IsLocalHost(name)) && !mayUseBuiltInNames(r) {
			if naming.IsLocalHost(name) { // routes can have these names too
				return selection{}
			}
			named, specificity = claim{}, 0
		}
		if out, current = (selection{target: target{svc: named.svc}}), true; len(tables.sets) > 0 {
			out, current = ix.selectByRules(tables, r, name, tag, named, specificity)
		}
	}
	if tagged && out.svc != nil {
		if cmp.Or(out.tag, tag) != tag || tag == "" || out.svc.deleted || out.svc.chooser.Choose(tag, 0) < 0 {
			return selection{}
		}
		out.tag = tag
	}
	return out
}

// selectByRules applies tables to a request whose host name has a claim, which may be zero. current is false if the
// rules have changed meanwhile. They are matched without the lock, because regular expressions can be slow.
func (ix *routeIndex) selectByRules(
	tables *ruleTables, r *http.Request, name, tag string, named claim, specificity int,
) (out selection, current bool) {
	request, listener := ruleRequest(r, name)
	request.MinSpecificity = specificity
	if d := tables.byListener[listener].Decide(&request, rand.Uint32()); d.Reason != rules.ReasonNoRule {
		ix.mu.RLock()
		out, current = ix.selectBackend(ix.hostsFor(r), new(d)), ix.rules == tables
		ix.mu.RUnlock()
	} else {
		out.svc, current = named.svc, true
	}
	var guard *rules.Guard
	if out.svc != nil && listener != rules.Internal {
		if guard = tables.guards[out.svc.name]; guard != nil {
			out.vouched = guard.Vouched
		}
	}
	protections, ok := guard.Protections(request, tag, out.decision, out.decision == nil && named.kind < declaredName)
	if ok && out.decision != nil {
		out.mirrors = ix.selectMirrors(tables, r, request, out.decision, protections)
	}
	return tables.protect(out, protections, ok), current
}

// protect adds the result of [rules.Guard.Protections] to s.
func (t *ruleTables) protect(s selection, protections rules.Protections, ok bool) selection {
	if !ok {
		return selection{decision: &rules.Decision{Status: http.StatusBadRequest, Reason: rules.ReasonAmbiguous}}
	}
	for _, p := range protections {
		s.protections = append(s.protections, applied{t.protections.of[p.Protection], p.Only})
	}
	return s
}

// selectBackend finds the service that a rule has chosen. One that the listener does not serve counts as missing,
// because it may have become private since the rule was accepted.
func (ix *routeIndex) selectBackend(hosts *hostIndex, d *rules.Decision) selection {
	out := selection{decision: d}
	if b := d.Backend; b != nil {
		if s := ix.services[b.Service]; s != nil && !s.deleted && s.visibility <= hosts.limit && b.Port == "" {
			out.target = target{s, b.Tag}
		} else {
			d.Backend, d.Status, d.Reason = nil, http.StatusInternalServerError, rules.ReasonNoBackend
		}
	}
	return out
}

// ruleRequest describes r for the rules, and returns the kind of listener that received it.
func ruleRequest(r *http.Request, host string) (rules.Request, rules.Listener) {
	out, l := rules.NewRequest(r, host), listenerOf(r)
	if l.trusted.ContainsPeer(r.RemoteAddr) && r.Header.Get("X-Forwarded-Proto") == "https" {
		out.Scheme = "https"
	}
	if l.kind == InternalListener {
		return out, rules.Internal
	}
	return out, rules.Listener(out.Scheme)
}

// respondByRule answers a request for which the rules have chosen no service.
func (x *exchange) respondByRule() {
	d := x.decision
	if d.Location == "" {
		x.fail(d.Status, d.Reason, d.Explain())
		return
	}
	h := x.finalHeader()
	h["Location"], h["X-Request-Id"] = []string{d.Location}, x.info.id
	x.editResponse(h)
	x.result.status = d.Status
	x.w.WriteHeader(d.Status)
}

// ApplyRules applies a service's routing rules to a caller's request. If they choose no back end, it responds
// and returns nil.
func ApplyRules(w http.ResponseWriter, r *http.Request, t *rules.Table) *rules.Decision {
	request := rules.NewRequest(r, normalizeHostname(r.Host))
	d := t.Decide(&request, rand.Uint32())
	if d.Backend != nil {
		return &d
	}
	if d.EditResponse(w.Header()); d.Location == "" {
		WriteError(w, r, d.Status, d.Reason, d.Explain())
	} else {
		w.Header().Set("Location", d.Location)
		w.WriteHeader(d.Status)
	}
	return nil
}

var noRule rules.Rule

// rule returns the request's rule, or one without settings.
func (x *exchange) rule() *rules.Rule {
	if x.decision == nil || x.decision.Entry == nil {
		return &noRule
	}
	return x.decision.Rule
}

func (x *exchange) editResponse(h http.Header) {
	if x.authCookies != nil {
		h["Set-Cookie"] = slices.Concat(h["Set-Cookie"], x.authCookies)
	}
	if x.decision != nil {
		x.decision.EditResponse(h)
	}
}

// firstByteTimeout limits the wait for a response, and each pause in it. A rule's timeouts replace it.
func (x *exchange) firstByteTimeout() time.Duration {
	switch r := x.rule(); {
	case r.Timeout > 0:
		return r.Timeout
	case r.Timeout == rules.NoTimeout, r.AttemptTimeout == rules.NoTimeout:
		return noTimeout
	case r.AttemptTimeout > 0:
		return x.svc.firstByteTimeout() + r.AttemptTimeout*time.Duration(x.maxRetries()+1)
	}
	return x.svc.firstByteTimeout()
}

// maxRetries limits the further attempts after those that may have been processed.
func (x *exchange) maxRetries() int {
	if x.purpose == forMirror {
		return 0
	}
	if r := x.rule().Retry; r != nil {
		return r.Attempts
	}
	return retrypolicy.Attempts - 1
}

var errAttemptTimeout = errors.New("the attempt timed out")

// retriesStatus reports whether the rule asks to discard a response and try again, and prepares for that.
func (a *attempt) retriesStatus(status int) bool {
	x, r := a.exchange, a.exchange.rule().Retry
	if r == nil || !slices.Contains(r.Codes, status) || x.failures.delivered >= r.Attempts ||
		x.interim.hasForwarded() || time.Until(x.deadline) <= r.Backoff || !a.takeRetry() || !x.body.rewind() {
		return false
	}
	x.failures.delivered++
	if a.backend != nil {
		x.failures.queues = append(x.failures.queues, a.backend.queue)
		a.recordResponse(&result{status: status})
	}
	return true
}

var errRetryStatus = errors.New("the response is discarded, and the request sent again")

// backOff waits before a retry, if the rule asks for that. A canceled request fails in its next attempt.
func (x *exchange) backOff() {
	if r := x.rule().Retry; r != nil && r.Backoff > 0 && x.failures.delivered > 0 {
		retry.Sleep(x.ctx, r.Backoff)
	}
}
