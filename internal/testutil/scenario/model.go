package scenario

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	conditions "github.com/fairlead-platform/fairlead/internal/schema/condition"
)

// intent is what the user may expect of a service once it has settled. Where a command's result depends
// on timing, it lists each possible result.
type intent struct {
	// want lists the releases of which one must get all traffic. With split, each must get half.
	want  []release
	split bool
	// fallbacks lists the last verified release, and the good ones that were deployed since.
	fallbacks []release
	// goodReleases lists all that were deployed. A rollback may choose any of them.
	goodReleases []release
	// counts lists the possible numbers of instances.
	counts []int
	// earlierCounts lists the counts to which an abort or rollback may return.
	earlierCounts []int
	// pinned is set if a deploy may get no traffic.
	pinned bool
	// approval is set while the newest release may wait to be promoted.
	approval bool
	// mayPause is set while any release may. An earlier one keeps waiting if its successors never start.
	mayPause bool
	// restarted is the time before which no serving process may have started.
	restarted time.Duration
}

// autoscaled stands for any number of instances.
const autoscaled = -1

// allow adds to the possible results.
func (in *intent) allow(releases ...release) {
	in.want, in.split = union(in.want, releases), false
}

func union[T comparable](a, b []T) []T {
	return slices.Concat(a, slices.DeleteFunc(slices.Clone(b), func(x T) bool { return slices.Contains(a, x) }))
}

// service is the model of a service, and its last known status.
type service struct {
	name string
	intent
	releases    int
	features    int
	verified    []*process    // one process of each revision that a round ended with
	lastCommand time.Duration // when the last operation ended
	mustSleep   bool
	idle        bool          // clients send no requests
	quietUntil  time.Duration // nor do they before this time
	canSleep    bool
	onHosts     bool // where a movable service is deployed next
	pods        []*pod
	podCount    int
	moves       int                   // between versions of the pods; it is the number of their release
	status      *pb.GetStatusResponse // nil if the last call failed
}

// requestTimeout is long only where a gateway is expected to hold requests.
func (s *service) requestTimeout() time.Duration {
	if s.canSleep || kindOf(s.name) == exclusive {
		return 50 * time.Second
	}
	return 8 * time.Second
}

// newestFeature returns the newest endpoint that clients know of.
func (s *service) newestFeature() (n int) {
	for _, r := range s.want {
		n = max(n, r.features)
	}
	return n
}

func (s *service) rolloutIs(phases ...string) bool {
	return slices.Contains(phases, s.status.GetRollout().GetPhase())
}

// observe keeps a service's status current, and records its alerts.
func (w *world) observe(s *service) {
	var alert *condition
	for last := ""; ; w.sleep(time.Second) {
		var resp *pb.GetStatusResponse
		var alerts *pb.ListAlertsResponse
		var err error
		w.unlocked(func() {
			ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
			defer cancel()
			if kindOf(s.name) != pods {
				resp, err = w.api.GetStatus(ctx, &pb.GetStatusRequest{Service: s.name})
			} else if alerts, err = w.alertAPI.ListAlerts(ctx, &pb.ListAlertsRequest{Service: s.name}); err == nil {
				resp = &pb.GetStatusResponse{}
				for _, a := range alerts.GetAlerts() {
					resp.Alerts = append(resp.Alerts, &pb.Condition{Reason: a.GetReason(), Details: a.GetDetails(), Since: a.GetSince(), Message: a.GetMessage()})
				}
			}
		})
		if s.status = nil; err != nil {
			continue
		}
		s.status = resp
		if slices.ContainsFunc(s.status.GetAlerts(), func(a *pb.Condition) bool { return !slices.Contains(backgroundAlerts, a.GetReason()) }) {
			if alert == nil || alert.to < w.now()-3*time.Second {
				alert = &condition{instant(w.now()), alerting, s.name}
				w.conditions = append(w.conditions, alert)
			}
			alert.to = w.now() + time.Second
		}
		for _, a := range s.status.GetAlerts() {
			zone, now := strings.TrimPrefix(a.GetDetails()["target"], "zone "), instant(w.now())
			if a.GetReason() == "ShiftBackPaused" && !w.during(now, time.Second, heldBack, zone) {
				w.conditions = append(w.conditions, &condition{now, heldBack, zone})
			}
		}
		if text := describe(s.status); text != last {
			last = text
			w.logf("  status of %s: %s", s.name, text)
		}
		// A canary needs requests to finish, and a service does not sleep during one.
		if s.mustSleep && len(w.running(s.name)) == 0 {
			s.mustSleep = false
		}
		s.idle = s.mustSleep && !s.rolloutIs("Progressing", "Confirming")
	}
}

func describe(status *pb.GetStatusResponse) (text string) {
	if d, r := status.GetDeployment(), status.GetRollout(); d != nil {
		text = fmt.Sprintf("generation %d of %d, %s %s %s %s, rollout %s %s,", status.GetObservedGeneration(), status.GetGeneration(),
			d.GetKind(), d.GetRevision(), d.GetState(), d.GetReasonCode(), r.GetPhase(), r.GetReasonCode())
	}
	for _, t := range status.GetTraffic() {
		text += fmt.Sprintf(" %s=%d", t.GetRevision(), t.GetPercent())
	}
	var reasons []string
	for _, a := range status.GetAlerts() {
		reasons = append(reasons, a.GetReason())
	}
	return fmt.Sprint(text, " alerts ", reasons)
}

// backgroundAlerts may outlast their cause by minutes, and so do not count as the report of an outage.
var backgroundAlerts = []string{"ReleaseRolledBack", "SlowPropagation", "SourceProblem", "OrphanedRun", "JobLost"}

// isInherited reports whether an alert began under an earlier leader, and the present one may still be keeping it.
func (w *world) isInherited(a *pb.Condition) bool {
	c, declared := conditions.Lookup(alert.Reason(a.GetReason()))
	if !declared || a.GetSince() == nil {
		return false
	}
	return slices.ContainsFunc([]string{"control-1", "control-2"}, func(replica string) bool {
		elected := w.roles[replica].LeadingSince()
		return a.GetSince().AsTime().Before(elected) && time.Since(elected) < c.DetectionTime()
	})
}

// sampleTime is the period whose responses show a service's current state.
const sampleTime = 4 * time.Second

// inspection compares one service's current state with the user's intent.
type inspection struct {
	world   *world
	service *service
}

// sample returns the responses to a service that ended in the last sampleTime.
func (in inspection) sample() (sample []response) {
	w, s := in.world, in.service
	for _, r := range slices.Backward(w.responses) {
		if r.to < w.now()-sampleTime {
			break
		}
		if r.service == s.name {
			sample = append(sample, r)
		}
	}
	return sample
}

// unsettled returns the first way in which a service differs from the user's intent, or nil.
func (in inspection) unsettled() *Violation {
	for _, check := range []func() (Rule, string){in.checkRelease, in.checkProgress, in.checkTraffic, in.checkRouting, in.checkProcesses, in.checkStatus} {
		if rule, problem := check(); problem != "" {
			return &Violation{rule, in.service.name, problem}
		}
	}
	return nil
}

func (in inspection) checkRelease() (Rule, string) {
	for _, r := range in.sample() {
		if r.by != nil && r.by.release.bad() {
			return RuleBad, r.String() + "; " + describe(in.service.status)
		}
	}
	return "", ""
}

func (in inspection) checkProgress() (Rule, string) {
	s := in.service
	switch d := s.status.GetDeployment(); {
	case s.status == nil:
		return RuleProgress, "its status cannot be read"
	case s.mustSleep:
		return RuleCommands, "it is idle, but does not sleep"
	case d.GetState() == "running", d.GetState() == "waiting", d.GetRetryAt() != nil, s.status.GetDeleting(),
		s.rolloutIs("Progressing", "Watching", "Confirming", "RollingBack") && s.status.GetRollout().GetReasonCode() != "NoTraffic", s.status.GetWarm() != "":
		return RuleProgress, "a change does not finish: " + describe(s.status)
	}
	return "", ""
}

// checkTraffic checks that every client succeeds, and is served by the intended releases.
func (in inspection) checkTraffic() (Rule, string) {
	w, s := in.world, in.service
	sample := in.sample()
	shares := map[release]float64{}
	for _, r := range sample {
		switch {
		case r.by != nil && r.feature > r.by.release.features:
		case r.failure != "":
			return RuleRequests, r.String()
		}
		shares[r.by.release] += 1 / float64(len(sample))
	}
	for _, c := range w.clients {
		if c.calls(s.name) && !slices.ContainsFunc(sample, func(r response) bool { return r.client == c }) {
			return RuleRequests, c.name + " gets no responses"
		}
	}
	served := slices.Collect(maps.Keys(shares))
	if s.split && len(served) == 2 && min(shares[s.want[0]], shares[s.want[1]]) > 0.3 ||
		!s.split && len(served) == 1 && slices.Contains(in.possibleReleases(), served[0]) {
		return "", ""
	}
	problem := fmt.Sprintf("clients are served by %v, but want %v", served, s.want)
	if s.status.GetFailedRelease() != nil {
		return RuleGood, problem + ": " + s.status.GetFailedRelease().GetError()
	}
	return RuleCommands, problem
}

// possibleReleases returns the releases that may serve. A good release may fail if a fault made it look bad.
func (in inspection) possibleReleases() []release {
	w, s := in.world, in.service
	for _, p := range w.processesOf(s.name, span{w.roundStart, forever}) {
		if slices.Contains(s.want, p.release) && (w.during(p.running, 0, impaired, s.name) ||
			w.during(span{w.roundStart, forever}, 0, failingRoute, p.id) ||
			slices.ContainsFunc(w.harm(p), span{w.roundStart, forever}.overlaps)) {
			return union(s.want, s.fallbacks)
		}
	}
	for _, p := range w.processesOf(releaseCommandOf(s.name), span{w.roundStart, forever}) {
		if slices.Contains(s.want, p.release) && (!p.finished || w.during(p.running.plus(recoveryTime), 0, down, p.host)) { // a fault ended it, or lost its result
			return union(s.want, s.fallbacks)
		}
	}
	return s.want
}

// staged reports whether the user has deployed a revision without traffic, which keeps running.
func (s *service) staged(revision string) bool {
	return s.pinned && slices.ContainsFunc(s.status.GetTraffic(), func(t *pb.TrafficShare) bool {
		return t.GetRevision() == revision && t.GetPercent() == 0
	})
}

// serving returns the running processes, except those of a staged revision.
func (in inspection) serving() []*process {
	w, s := in.world, in.service
	return slices.DeleteFunc(w.running(s.name), func(p *process) bool { return s.staged(p.revision) })
}

// checkProcesses checks that the serving releases have the intended processes, and that no others run.
func (in inspection) checkProcesses() (Rule, string) {
	s := in.service
	running, sample := in.serving(), in.sample()
	for _, p := range running {
		switch {
		case !slices.ContainsFunc(sample, func(r response) bool { return r.by.revision == p.revision }):
			return RuleProgress, p.String() + " still runs"
		case p.running.from < s.restarted:
			return RuleCommands, p.String() + " was not restarted"
		}
	}
	if !s.split && !slices.Contains(s.counts, autoscaled) && !slices.Contains(s.counts, len(running)) {
		return RuleCommands, fmt.Sprintf("%d processes run, but want %v", len(running), s.counts)
	}
	return "", ""
}

// checkStatus compares the status with the processes and the responses.
func (in inspection) checkStatus() (Rule, string) {
	w, s := in.world, in.service
	// A rollback skips a release that never got requests, so clients may call an endpoint that is gone.
	lacksEndpoint := slices.ContainsFunc(in.sample(), func(r response) bool { return r.by != nil && r.feature > r.by.release.features })
	for _, a := range s.status.GetAlerts() {
		if w.isInherited(a) {
			continue
		}
		if !slices.Contains(backgroundAlerts, a.GetReason()) && !(lacksEndpoint && a.GetReason() == "RegressionSuspected") {
			return RuleStatus, fmt.Sprintf("the alert %s does not clear: %s", a.GetReason(), a.GetMessage())
		}
	}
	if kindOf(s.name) == pods {
		return "", ""
	}
	var reported, actual []string
	for _, i := range s.status.GetInstances() {
		verdict := i.GetEligibility()
		if verdict == "degraded" && slices.ContainsFunc(w.running(s.name), func(p *process) bool {
			return p.instance == i.GetId() && slices.ContainsFunc(w.harm(p), span{w.now() - hangTimeout, w.now()}.overlaps)
		}) {
			verdict = "eligible" // it is on its way back
		}
		if i.GetState() != "exited" && !s.staged(i.GetRevision()) {
			reported = append(reported, fmt.Sprint(i.GetId(), " ", i.GetRevision(), " ", i.GetHost(), " ", i.GetState(), " ", verdict))
		}
	}
	for _, p := range in.serving() {
		actual = append(actual, fmt.Sprint(p.instance, " ", p.revision, " ", p.host, " live eligible"))
	}
	slices.Sort(reported)
	if slices.Sort(actual); !slices.Equal(reported, actual) {
		return RuleStatus, fmt.Sprintf("status lists %q, but the processes are %q", reported, actual)
	}
	for _, t := range s.status.GetTraffic() {
		if served := slices.ContainsFunc(in.sample(), func(r response) bool { return r.by.revision == t.GetRevision() }); served != (t.GetPercent() > 0) {
			return RuleStatus, fmt.Sprintf("status gives %s %d%% of the traffic, which clients do not confirm", t.GetRevision(), t.GetPercent())
		}
	}
	return "", ""
}

// checkNoReturn reports traffic that returned to an older release after the intended one had all of it.
func (in inspection) checkNoReturn() {
	w, s := in.world, in.service
	const established = 150 // consecutive responses, which no step of a rollout makes likely
	possible, streak := in.possibleReleases(), 0
	for _, r := range w.responses {
		switch {
		case len(possible) != 1 || r.service != s.name || r.by == nil || r.by.service != s.name || r.from < s.lastCommand || r.inSession:
		case w.during(r.span, recoveryTime, stale, append([]string{control}, r.client.informedBy...)...):
			streak = 0
		case r.by.release == possible[0]:
			streak++
		case streak < established || r.by.release.number > possible[0].number:
			streak = 0
		default:
			w.violate(RuleGood, s.name, "%s had all traffic, but %s", possible[0], r)
			return
		}
	}
}

// commit makes a settled service's state the only possible one.
func (in inspection) commit() {
	s := in.service
	running := in.serving()
	s.want, s.approval, s.mayPause, s.restarted = nil, false, false, 0
	for _, p := range running {
		s.want = union(s.want, []release{p.release})
		if !slices.ContainsFunc(s.verified, func(q *process) bool { return q.revision == p.revision }) {
			s.verified = append(s.verified, p)
		}
	}
	if s.fallbacks = union(s.fallbacks, s.want); !s.pinned {
		s.fallbacks = s.want
	}
	if !s.split && !slices.Contains(s.counts, autoscaled) {
		s.counts = []int{len(running)}
	}
}
