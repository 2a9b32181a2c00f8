package scenario

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"time"
)

// span is a period, measured from the start of the run.
type span struct{ from, to time.Duration }

// forever is the end of a span that has not ended. A margin can be added to it.
const forever = time.Duration(math.MaxInt64 / 2)

func (s span) overlaps(o span) bool { return s.from <= o.to && o.from <= s.to }

func (s span) plus(d time.Duration) span { return span{s.from, s.to + d} }

func instant(t time.Duration) span { return span{t, t} }

// behavior is what a release does; see the program in app.
type behavior string

const (
	good             behavior = "good"
	slow             behavior = "slow"            // good, but slow to start
	addingEndpoint   behavior = "adding-endpoint" // good, with a new and slower endpoint that clients call at once
	crashing         behavior = "crashing"
	crashingLater    behavior = "crashing-later" // it becomes ready first
	erroring         behavior = "erroring"
	migrating        behavior = "migrating"         // good, with a release command
	migrationFailing behavior = "migration-failing" // its release command fails
)

// release is a version of a service's program. A repeated deploy can give it several revisions.
type release struct {
	number   int
	behavior behavior
	features int // the number of endpoints that releases have added
}

func (r release) bad() bool {
	return r.behavior == crashing || r.behavior == crashingLater || r.behavior == erroring || r.behavior == migrationFailing
}

func (r release) String() string { return fmt.Sprintf("release %d (%s)", r.number, r.behavior) }

// process is an instance, pod or task, as the process itself reported it.
type process struct {
	id                 string // in its responses
	service            string
	release            release
	revision, instance string // as Fairlead names them; empty for a pod
	host, zone         string // a pod has no host
	task               string // RUN/INDEX
	running, listening span   // listening starts at forever until it does
	terminated         bool   // it received SIGTERM
	evicted            bool   // Kubernetes deleted its pod, without asking the runtime
	finished           bool   // a task did its work
}

func (p *process) String() string {
	if p.host == "" {
		return fmt.Sprintf("pod %s of %s in zone %s", p.id, p.service, p.zone)
	}
	return fmt.Sprintf("process %s of %s on %s, %s", p.id, p.revision, p.host, p.release)
}

// response is the result of a request, after any retries by its client.
type response struct {
	span
	// called is the service that the client asked for. It differs from service if a rule chose its partner.
	service, called string
	path            string
	safe            bool // it is a GET
	// routed is set if rules apply to the request, and anonymous if it lacks the credentials that adminPath needs.
	routed, anonymous bool
	version           int  // of the routes, as the process saw it
	canSleep          bool // its service may scale to zero
	inSession         bool
	previous          *process // the one that answered the session's previous request

	client  *client
	feature int      // the endpoint; 0 is the one that every release has
	by      *process // nil if no process answered
	failure string   // empty for a success
	starved bool     // it took about its whole timeout, for half of which the tester was waiting for a CPU
	excuse  string   // the reason why it was allowed to fail, once it has been judged
}

// metBadRelease reports whether the client got the answer of a release that fails every request.
func (r response) metBadRelease() bool { return r.by != nil && r.by.release.behavior == erroring }

func (r response) timedOut() bool { return strings.Contains(strings.ToLower(r.failure), "deadline") }

func (r response) String() string {
	text := fmt.Sprintf("at %s, after %s, %s got ", clock(r.from), (r.to - r.from).Round(time.Millisecond), r.client.name)
	if r.failure == "" {
		text += "a response"
	}
	if text += r.failure; r.by != nil {
		text += " from " + r.by.String()
	}
	if r.version > 0 || r.path == reportPath || r.path == adminPath {
		text += fmt.Sprintf(", for %s with routes %d", r.path, r.version)
	}
	return text
}

func clock(t time.Duration) string { return fmt.Sprintf("%.1fs", t.Seconds()) }

// effect is a consequence of an operation or fault that changes what clients may expect.
type effect string

const (
	// down: a role answers no requests. The subject is its name.
	down effect = "down"
	// stale: changes do not pass through a role, or through the subject "control" or "source".
	stale effect = "stale"
	// sick: the processes that the subject names fail requests. It is a process, host or service.
	sick effect = "sick"
	// failingRoute: a process fails the requests for reportPath.
	failingRoute effect = "failing-route"
	// backoff: TCP connections to a host may wait for a retransmission, although its partition has ended.
	backoff effect = "backoff"
	// absent: the user has removed or stopped the service.
	absent effect = "absent"
	// impaired: new instances may be unable to start or to pass their checks. The subject is a
	// service, or "region".
	impaired effect = "impaired"
	// withdrawn: the user has taken a process or zone out of rotation.
	withdrawn effect = "withdrawn"
	// heldBack: the shift-back to a zone is paused, perhaps before the zone admits any traffic.
	heldBack effect = "held back"
	// alerting: the service had an alert.
	alerting effect = "alerting"
)

const (
	control   = "control"
	source    = "source"
	nodeProxy = "node-proxy"
	machine   = "machine" // it is down while it is too busy to run the tester
)

type condition struct {
	span
	effect  effect
	subject string
}

// history is what has happened in a run.
type history struct {
	processes  []*process
	conditions []*condition
	routings   []*routing
	responses  []response // those that have not been judged, by the time at which they ended
}

// about returns the processes and conditions that can bear on a service's requests since a time, including
// those of its partner.
func (h *history) about(service string, since time.Duration) *history {
	const longestEffect = 5 * time.Minute
	recent := span{since - longestEffect, forever}
	return &history{
		processes: union(h.processesOf(service, recent), h.processesOf(partnerOf(service), recent)),
		routings:  slices.DeleteFunc(slices.Clone(h.routings), func(x *routing) bool { return !x.overlaps(recent) }),
		conditions: slices.DeleteFunc(slices.Clone(h.conditions), func(c *condition) bool {
			return !c.overlaps(recent) || c.subject != service && c.subject != partnerOf(service) && kindOf(c.subject)&anyService != 0
		}),
	}
}

// spans returns the periods in which an effect applied to any of the subjects.
func (h *history) spans(e effect, subjects ...string) (spans []span) {
	for _, c := range h.conditions {
		if c.effect == e && slices.Contains(subjects, c.subject) {
			spans = append(spans, c.span)
		}
	}
	return spans
}

// during reports whether an effect applied to any of the subjects during s, or less than margin before.
func (h *history) during(s span, margin time.Duration, e effect, subjects ...string) bool {
	return slices.ContainsFunc(h.conditions, func(c *condition) bool {
		return c.effect == e && c.plus(margin).overlaps(s) && slices.Contains(subjects, c.subject)
	})
}

// processesOf returns the service's processes that ran during s.
func (h *history) processesOf(service string, s span) (found []*process) {
	for _, p := range h.processes {
		if p.service == service && p.running.overlaps(s) {
			found = append(found, p)
		}
	}
	return found
}

// reportDelay is how much later than its clients the tester may learn that a process has stopped.
const reportDelay = 2 * time.Second

// harm returns the periods in which a process failed requests for a reason that is not Fairlead's.
func (h *history) harm(p *process) (spans []span) {
	for _, s := range h.spans(sick, p.id, p.host, p.service) {
		if s.overlaps(p.listening) {
			spans = append(spans, span{max(s.from, p.listening.from), min(s.to, p.listening.to)})
		}
	}
	if p.release.behavior == crashingLater && !p.terminated && p.listening.to < forever {
		spans = append(spans, span{p.listening.to - reportDelay, p.listening.to})
	}
	return spans
}
