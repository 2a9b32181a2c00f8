package scenario

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
)

// This file has the operations, the fault and the promises that concern routing rules and session affinity.

const (
	// sharedHost leads to every service, each under the path /SERVICE.
	sharedHost = "shop.example.test"
	// reportPath has a named rule. Only clients that apply the rules request it, and only if there are any.
	reportPath = "/app/report"
	// adminPath is protected while a service has routes.
	adminPath = "/app/admin"
	// credentials is "admin:scenario-password".
	credentials = "Basic YWRtaW46c2NlbmFyaW8tcGFzc3dvcmQ="
)

// partnerOf returns the service to which a route can move reportPath.
func partnerOf(service string) string {
	if speaksGRPC(service) {
		return "rpc-0"
	}
	return "web-0"
}

// routing is what the user has asked for a service. Its span lasts from the start of that command to the end of
// the next.
type routing struct {
	span
	service string
	version int  // of the routes, which put it in each request; 0 if there are none
	moved   bool // reportPath leads to the partner
	sticky  bool
}

// routingOf returns the latest routing of a service.
func (h *history) routingOf(service string) *routing {
	for _, x := range slices.Backward(h.routings) {
		if x.service == service {
			return x
		}
	}
	return nil
}

// beginRouting records that clients may follow next from now on. They must, some time after end is called.
func (w *world) beginRouting(next routing) (end func()) {
	previous := w.routingOf(next.service)
	next.span = span{w.now(), forever}
	w.routings = append(w.routings, &next)
	return func() { previous.to = w.now() }
}

// changeRouting calls change, which edits a service's routing and runs the commands for that.
func (c call) changeRouting(change func(*routing)) {
	lock := "routing of " + c.name // a fault can apply routes too
	c.await(forever, func() bool { return !c.busy[lock] })
	defer c.claim(lock)()
	defer c.beginRouting(*c.routingOf(c.name))()
	change(c.routingOf(c.name))
}

// routesFormat has one route for a service's callers, and one for gateways. Its arguments are the service, the back
// end of reportPath, the version and the public host name.
const routesFormat = `apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: %[1]s-internal}
spec:
  parentRefs: [{kind: Service, name: %[1]s}]
  rules:
  - {name: report, matches: [{path: {value: /app/report}}], backendRefs: [{name: %[2]s}], filters: %[3]s}
  - {backendRefs: [{name: %[1]s}], filters: %[3]s}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: %[1]s-public}
spec:
  parentRefs: [{name: fairlead}]
  hostnames: [%[4]s]
  rules:
  - {name: report, matches: [{path: {value: /%[1]s/app/report}}], backendRefs: [{name: %[2]s}], filters: %[3]s}
  - {matches: [{path: {value: /%[1]s/app}}], backendRefs: [{name: %[1]s}], filters: %[3]s}
  - matches: [{path: {value: /%[1]s/app/admin}}]
    backendRefs: [{name: %[1]s}]
    filters: %[3]s
    protection: {basicAuth: [{user: admin, password: scenario-password}]}
`

// applyRoutes creates or changes a service's routes.
func (c call) applyRoutes() {
	c.changeRouting(func(next *routing) {
		next.version, next.moved = len(c.routings), c.Variant == "moved"
		filters := fmt.Sprintf(`[{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: Routes, value: "%d"}]}}]`, next.version)
		file := c.path(fmt.Sprint("routes-", next.version, ".yaml"))
		c.check(os.WriteFile(file, fmt.Appendf(nil, routesFormat, c.name, next.backend(reportPath), filters, sharedHost), 0o600))
		c.must("apply", "-f", file)
	})
}

// deleteRoutes deletes a service's routes. If it has none, it first applies some.
func (c call) deleteRoutes() {
	if c.routingOf(c.name).version == 0 {
		c.applyRoutes()
		c.sleep(5 * time.Second)
	}
	c.changeRouting(c.removeRoutes)
}

func (c call) removeRoutes(next *routing) {
	if next.version > 0 {
		next.version, next.moved = 0, false
		c.must("delete", "httproute/"+c.name+"-internal")
		c.must("delete", "httproute/"+c.name+"-public")
	}
}

func (c call) setAffinity() {
	c.changeRouting(func(next *routing) {
		next.sticky = c.Variant == "on"
		c.must("set", c.name, "policy.sessionAffinity="+strconv.FormatBool(next.sticky))
	})
}

// failRoute makes one instance fail the requests for reportPath, and no others.
func (c call) failRoute() {
	if x := c.routingOf(c.name); x.version == 0 || x.moved {
		c.applyRoutes()
	}
	if p := c.victim(); p != nil {
		defer c.begin(failingRoute, p.id)()
		c.setMode("failing-route", p)
		c.hold()
		c.setMode("healthy", p)
	}
}

// backend returns the service that must answer the requests for a path.
func (x *routing) backend(path string) string {
	if x.moved && path == reportPath {
		return partnerOf(x.service)
	}
	return x.service
}

// session is a series of requests by one client that keeps cookies.
type session struct {
	cookies map[string]string // NAME=VALUE, by name
	last    *process
}

// chooseRoute varies a request for the home page or a feature. It returns what to send, and records that in r.
func (w *world) chooseRoute(r *response) request {
	c, x := r.client, w.routingOf(r.service)
	out := request{service: r.service, header: http.Header{}, safe: r.safe}
	// A service's built-in name at a gateway has no rules.
	r.routed = c.appliesRules && (!c.queues || rand.IntN(4) > 0)
	switch n := rand.IntN(12); {
	case n < 4 && x.version > 0 && r.routed:
		r.path, r.feature = reportPath, 0
	case n < 7 && x.sticky && c.keepsSessions(r.service):
		r.inSession, r.previous = true, c.sessions[r.service].last
		if cookies := c.sessions[r.service].cookies; len(cookies) > 0 {
			out.header.Set("Cookie", strings.Join(slices.Sorted(maps.Values(cookies)), "; "))
		}
	case n > 9 && x.version > 0 && c.queues:
		if r.path, r.feature, r.anonymous = adminPath, 0, n == 10; !r.anonymous {
			out.header.Set("Authorization", credentials)
		}
	}
	if out.path = r.path; r.anonymous { // the program cleans paths, as many servers do
		out.path = []string{adminPath, adminPath + "/", "/app//admin", "/app/home/../admin", "/app/%61dmin"}[rand.IntN(5)]
	}
	if c.queues && (r.routed || r.path == adminPath) {
		out.path = "/" + r.service + out.path
	}
	if c.queues && r.routed {
		out.host = sharedHost
	}
	return out
}

// recordRoute completes r, and reports whether it is to be judged. A response from a partner counts as the partner's.
func (w *world) recordRoute(r *response, got reply) bool {
	if r.version = got.version; r.by == nil {
		return !r.anonymous
	}
	if r.inSession {
		s := session{map[string]string{}, r.by}
		maps.Copy(s.cookies, r.client.sessions[r.service].cookies)
		for _, c := range got.cookies {
			s.cookies[c.Name] = (&http.Cookie{Name: c.Name, Value: c.Value, Quoted: c.Quoted}).String()
		}
		r.client.sessions[r.service] = s
	}
	if r.path == reportPath && r.by.service == partnerOf(r.service) {
		r.service = r.by.service
	}
	return true
}

// routingsFor returns the routings that the client of r may have followed between since and the end of r.
func (h *history) routingsFor(r response, since time.Duration) (possible []*routing) {
	for _, x := range h.routings {
		if x.service == r.called && x.from <= r.to && since <= h.informed(r, x.to, propagationTime) {
			possible = append(possible, x)
		}
	}
	return possible
}

// always reports whether f holds for all routings that the client of r may have followed since a time.
func (h *history) always(r response, since time.Duration, f func(*routing) bool) bool {
	possible := h.routingsFor(r, since)
	return len(possible) > 0 && !slices.ContainsFunc(possible, func(x *routing) bool { return !f(x) })
}

// follows reports whether the process that answered r, and the version that it saw, agree with x.
func (r response) follows(x *routing) bool {
	if !r.routed {
		return r.version == 0
	}
	return r.service == x.backend(r.path) && (r.version == x.version || !r.client.editsHeaders())
}

// brokenRoutingRule returns the rule about routes that a response breaks by itself, or "".
func (h *history) brokenRoutingRule(r response) Rule {
	switch {
	case r.by == nil || r.by.service != r.service:
	case r.anonymous && h.always(r, r.from, func(x *routing) bool { return x.version > 0 }):
		return RuleProtection
	case h.always(r, r.from, func(x *routing) bool { return !r.follows(x) }):
		return RuleRules
	}
	return ""
}

// blamePartner returns a request that no process answered as one to the partner, if it may have been routed there,
// and only the partner can explain its failure.
func (h *history) blamePartner(r response) response {
	if r.by != nil || r.path != reportPath || h.always(r, r.from, func(x *routing) bool { return !x.moved }) {
		return r
	}
	moved := r
	if moved.service = partnerOf(r.called); h.excuse(r) == "" && (h.excuse(moved) != "" || h.hasSickProcess(moved)) {
		return moved
	}
	return r
}

// cannotWake reports whether r found its service asleep behind a protected rule. Without an internal listener, only
// clients with a certificate can wake it; see docs/reference/autoscaling.md.
func (h *history) cannotWake(r response) bool {
	return r.canSleep && r.client.dials && r.by == nil && !h.always(r, r.from, func(x *routing) bool { return x.version == 0 }) &&
		!slices.ContainsFunc(h.processesOf(r.service, r.span), func(p *process) bool {
			return p.listening.to > r.to && h.informed(r, p.listening.from, propagationTime) < r.from
		})
}

// undisturbed reports whether the same healthy processes of one release, at least n, served r's service for
// some time before r, and for a moment afterwards.
func (h *history) undisturbed(r response, before time.Duration, n int) bool {
	s := span{r.from - before, r.to + reportDelay}
	running := h.processesOf(r.service, s)
	return len(running) >= n && !h.during(s, recoveryTime, impaired, r.service, region) &&
		!slices.ContainsFunc(running, func(p *process) bool {
			return p.release != running[0].release || p.listening.from > s.from || p.listening.to < s.to ||
				h.during(s, readmissionTime, sick, p.id, p.host, p.service) || h.during(s, recoveryTime, withdrawn, p.id, p.zone)
		})
}

// judgeFailingRoutes checks that clients send a route's requests away from the one instance that fails them, and
// keep sending it the others. Some requests may test whether it has recovered.
func (h *history) judgeFailingRoutes(service string, responses []response) (found []Violation) {
	for _, p := range h.processesOf(service, span{0, forever}) {
		for _, s := range h.spans(failingRoute, p.id) {
			var failed []response
			var reports, others, othersServed int
			for _, r := range responses {
				since := r.from - detectionTime
				if !r.routed || r.inSession || since < s.from || r.to > s.to || !h.undisturbed(r, detectionTime, 3) ||
					h.during(span{since, r.to}, recoveryTime, stale, path(r)...) ||
					!h.always(r, since, func(x *routing) bool { return x.version > 0 && !x.moved }) {
					continue
				}
				if r.path != reportPath {
					if others++; r.by == p {
						othersServed++
					}
				} else if reports++; r.by == p {
					failed = append(failed, r)
				}
			}
			if len(failed) > 3+int(residualShare*float64(reports)) {
				found = append(found, Violation{RuleRouteHealth, service, fmt.Sprintf("of %d, %s", reports, summarize(failed))})
			} else if othersServed < others/50-1 {
				found = append(found, Violation{RuleRouteHealth, service, fmt.Sprintf("%s got %d of %d requests for other routes", p, othersServed, others)})
			}
		}
	}
	return found
}

// judgeSessions checks that a session leaves its instance only if that is sick or out of rotation, which the
// client's other requests show. A few may move, because a client also avoids an instance that seems slow.
func (h *history) judgeSessions(service string, responses []response) []Violation {
	var moved []response
	stayed := 0
	for i, r := range responses {
		// The previous response must have set a cookie, which a client that has just learned of affinity has not.
		if r.previous == nil || r.by == nil || !h.always(r, r.from-propagationTime, func(x *routing) bool { return x.sticky }) {
			continue
		}
		if r.by == r.previous {
			stayed++
		} else if !h.during(r.span, readmissionTime, sick, r.previous.id, r.previous.host, service) &&
			slices.ContainsFunc(responses[i:min(i+100, len(responses))], func(later response) bool {
				return later.client == r.client && later.by == r.previous && later.from > r.to
			}) {
			moved = append(moved, r)
		}
	}
	if len(moved) > 3+stayed/20 {
		return []Violation{{RuleAffinity, service, fmt.Sprintf("%d requests stayed, but not %s", stayed, summarize(moved))}}
	}
	return nil
}

// checkRouting checks that every client has received the latest routes.
func (in inspection) checkRouting() (Rule, string) {
	for _, r := range in.sample() {
		if r.by != nil && !r.follows(in.world.routingOf(r.called)) {
			return RuleRules, r.String()
		}
	}
	return "", ""
}
