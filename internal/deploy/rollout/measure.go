package rollout

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// A revision is in a crash loop if it has had minCrashes exits, and a third of its instances have had two. The loop
// has ended once they have all been live for stableAfter.
const minCrashes, stableAfter = 3, 20 * time.Second

// exitsOnOneHost is how often an instance may exit while only its host is suspected. It is normally moved sooner.
const exitsOnOneHost = 7

// A revision is never verified if a quarter of its requests, and at least minFailingRequests, have failed.
const minFailingRequests = 5

func failsOften(s canary.Summary) bool {
	return s.Errors >= minFailingRequests && 4*s.Errors >= s.Requests
}

// replacementPeriod is how long a silent host's replaced instances are assumed to still cause failures.
const replacementPeriod = 2 * time.Minute

// gatewayNoticeTime is how long a gateway may still be taken to reach a host that has failed.
const gatewayNoticeTime = 30 * time.Second

// hostHeartbeat is how long a working host may be silent.
const hostHeartbeat = time.Second

// compare updates Analysis with the comparison that round identifies. While a tenth of the revision's
// instances are on hosts that nobody can reach, its failures are not its own: the result is undecided,
// and the comparison starts again afterwards. Requests fail before a host counts as unreachable, so a
// regression also waits until the hosts have been heard from.
func (j *judge) compare(round any) {
	rev := j.revision(j.Revision)
	// Instances on a lost host stay in rotation until their replacements are ready, and in Leaving for good.
	replacing := j.s.Operations().HasOpenSaga(service.WorkScale)
	replaced := slices.DeleteFunc(slices.Clone(rev.Leaving), func(s service.Slot) bool {
		h, seen := j.cs.Hosts[s.Host]
		return !replacing && (!seen || h.SinceLastSeen >= replacementPeriod)
	})
	tenthOn := func(match func(host string) bool) bool {
		n := len(slices.DeleteFunc(slices.Concat(rev.Slots, replaced), func(s service.Slot) bool { return !match(s.Host) }))
		return n > 0 && 10*n >= len(rev.Slots)
	}
	disconnected := tenthOn(func(host string) bool { return !j.cs.Hosts[host].Reachable() })
	disconnectedFor, _ := j.observer.Progress(j.s.Service, j.Revision+" contact", fmt.Sprint(rev.UID, disconnected), 0)
	outage := disconnected && disconnectedFor < gatewayNoticeTime ||
		tenthOn(func(host string) bool { return !j.cs.Hosts[host].Reachable() && j.cs.ReachableOnlyVia(host) == "" })
	disrupted := len(slices.DeleteFunc(slices.Clone(rev.Slots), func(s service.Slot) bool { return !rev.In(j.cs).Disrupted(s) }))
	outage = outage || disrupted > 0 && 10*disrupted >= len(rev.Slots) // a lost node is like a lost host
	key := canary.Key{Service: j.s.Service, Revision: j.Revision, Baseline: j.Baseline, Round: fmt.Sprint(rev.UID, " ", round, " ", outage)}
	j.Analysis = j.observer.Compare(key, j.options())
	regressedFor, _ := j.observer.Progress(j.s.Service, j.Revision+" regression", key.Round+string(j.Analysis.Regression), 0)
	silent := func(host string) bool {
		h := j.cs.Hosts[host]
		return h.Reachable() && h.SinceLastSeen > regressedFor+hostHeartbeat
	}
	if outage || j.Analysis.Regression != "" && tenthOn(silent) {
		a := j.Analysis
		// The missing hosts do not explain why the instances on the others have failed too.
		bypassed := a.Bypassed && slices.ContainsFunc(rev.Slots, func(s service.Slot) bool { return j.cs.Hosts[s.Host].Reachable() && !silent(s.Host) })
		j.Analysis = canary.Result{Revision: a.Revision, Baseline: a.Baseline, Undecided: true, Bypassed: bypassed}
	}
}

// options returns how to judge the revision's latency now. It is warming up after it gets traffic, after each
// step, and while a tenth of its instances are new.
func (j *judge) options() canary.Options {
	rev, share := j.revision(j.Revision), j.Serving(j.Revision)
	if j.Phase != service.PhaseProgressing && share > 0 {
		share = 100 // a check does not make it cold
	}
	elapsed, _ := j.observer.Progress(j.s.Service, j.Revision+" warm-up", fmt.Sprint(rev.UID, share), 0)
	return canary.Options{
		WarmingUp:   elapsed < j.Strategy.WarmUp || j.crashes.young > 0 && 10*j.crashes.young >= j.crashes.slots,
		AllowSlower: !j.inCanary() && !j.Strategy.RollsBackOnLatency(),
		Round:       j.outage.round(),
	}
}

// stageProgress returns the time and the growth of requests since the phase, step, baseline or share last
// changed, or a failure of both revisions began or ended.
func (j *judge) stageProgress(requests uint64) (time.Duration, uint64) {
	progressing := j.Phase == service.PhaseProgressing
	stage := fmt.Sprintln(j.revision(j.Revision).UID, j.Phase, j.Serving(j.Revision))
	if progressing {
		stage += fmt.Sprint(j.Step, j.Baseline, j.Analysis.BothFailing)
	} else if j.Phase == service.PhaseConfirming {
		stage += j.Baseline
	} else if j.Phase == service.PhaseWatching {
		stage += j.outage.round()
	}
	return j.observer.Progress(j.s.Service, j.Revision, stage, requests)
}

// failure returns why the revision is worse than the baseline, or an empty reason.
func (j *judge) failure() (reason alert.Reason, cause string) {
	a := j.Analysis
	switch {
	case j.crashes.looping() && !j.bothCrash():
		cause = fmt.Sprintf("%d of its %d instances keep exiting (%d exits against %d on %s)",
			j.crashes.repeated, j.crashes.slots, j.crashes.exits, j.baselineCrashes.exits, j.Baseline)
		if j.crashes.last != "" {
			cause += ". Last exit: " + j.crashes.last
		}
		return alert.Reason(service.FailureCrashLoop), cause
	case j.overdue && !j.baselineCrashes.down && !j.bothCrash() && (j.crashes.hostError == "" || j.baselineCrashes.healthy > 0):
		// If a host is at fault, only a baseline that is already running can help.
		cause = fmt.Sprintf("none of its instances became ready again within %s", j.revision(j.Revision).Template.EffectiveReadyTimeout())
		if j.crashes.hostError != "" {
			cause += ". " + j.crashes.hostError
		}
		return alert.Reason(service.FailureNotReady), cause
	case a.Bypassed && a.Regression == "": // without requests, the comparison would never end
		return alert.Reason(service.FailureNotReady), "all of its instances became unhealthy while the store was unavailable"
	case a.Regression == canary.ErrorRate:
		cause = fmt.Sprintf("error rate %s against %s on %s (%d requests)",
			errorRateText(a.Revision), errorRateText(a.Baseline), j.Baseline, a.Revision.Requests)
	case a.Regression == canary.Unresponsive:
		cause = fmt.Sprintf("it answered none of its last %d requests, while %s responded", a.Revision.Requests, j.Baseline)
	case a.Regression == canary.Latency:
		cause = fmt.Sprintf("latency %s against %s on %s (%d requests)",
			latencyText(a.Revision), latencyText(a.Baseline), j.Baseline, a.Revision.Requests)
	}
	return alert.Reason(a.Regression), onRoute(a.Revision.Route, cause)
}

// onRoute returns a finding with the route to which it applies, if any.
func onRoute(route, finding string) string {
	if route == "" {
		return finding
	}
	return "on route " + route + ", " + finding
}

func errorRate(s canary.Summary) float64 { return float64(s.Errors) / float64(max(s.Requests, 1)) }

func errorRateText(s canary.Summary) string {
	percent := 100 * errorRate(s)
	if percent > 0 && percent < 0.1 {
		return fmt.Sprintf("%.2f%%", percent)
	}
	return fmt.Sprintf("%.1f%%", percent)
}

func latencyText(s canary.Summary) string {
	return fmt.Sprintf("p50 %s, p95 %s", s.P50.Round(time.Millisecond), s.P95.Round(time.Millisecond))
}

// bothCrash reports whether the revision is in a crash loop, and the baseline is dead, was just moved or stopped in one, or
// its instances exit at least half as often. Those exits no longer count once the revision is dead, and has outlasted them.
func (j *judge) bothCrash() bool {
	r, b := j.crashes, j.baselineCrashes
	recovered := j.outlasts(r, b) && r.dead
	return r.looping() && (b.dead || b.incomplete || b.exits > 0 && 2*b.exits*r.slots >= r.exits*b.slots && !recovered)
}

// outlasts reports whether one revision's failure has continued after another has become stable, if that had exits.
// Their hosts restart them at different times, so the other may merely be the first to recover from a shared outage.
func (j *judge) outlasts(failing, other crashCount) bool {
	stage := fmt.Sprint(other.stable(), failing.unreported) // a host's first report has old exits
	stableFor, exits := j.observer.Progress(j.s.Service, failing.revision+" after "+other.revision, stage, uint64(failing.exits))
	return other.stable() && (other.exits == 0 && !other.looped || exits > 0 || stableFor >= j.recoveryTime(failing.revision))
}

// recoveryTime returns how long a revision may take to become stable once the cause of its crashes has passed.
func (j *judge) recoveryTime(revision string) time.Duration {
	return restartTime + j.revision(revision).Template.EffectiveReadyTimeout()
}

// crashCount summarizes the state of a revision's instances, and their unexpected exits during a rollout.
type crashCount struct {
	revision           string
	slots, exits       int
	repeated           int           // slots with at least two exits
	unreported         int           // slots on hosts that a new leader has yet to hear from
	young              int           // slots whose process is within the warm-up
	shortestLife       time.Duration // of the current processes in slots that had an exit
	last               string        // describes one of the exits
	hostError          string        // describes a launch that failed because of a host
	healthy            int           // slots whose process is live and healthy
	dead               bool          // see [isDead]
	down               bool          // see [isDown]
	hostSuspect        bool          // see [judge.suspectsHost]
	looped, incomplete bool          // see [judge.crashHistory]
}

func (c crashCount) looping() bool {
	return c.exits >= minCrashes && 3*c.repeated >= c.slots && c.recovering(stableAfter) && !c.hostSuspect
}

func (c crashCount) allHealthy() bool { return c.slots > 0 && c.healthy == c.slots }

// stable reports whether no instance has exited recently, even in a former slot.
func (c crashCount) stable() bool {
	return !c.recovering(stableAfter) && !c.incomplete && c.unreported == 0
}

// recovering reports whether an instance has exited within about the given period.
func (c crashCount) recovering(period time.Duration) bool {
	return c.exits > 0 && c.shortestLife < period
}

func (j *judge) countCrashes(revision string) crashCount {
	r := j.revision(revision)
	c := crashCount{revision: revision, slots: len(r.Slots), dead: isDead(r, j.cs), down: isDown(j.s, r, j.cs)}
	for _, slot := range r.Slots {
		if slotHealth(r, slot, j.cs) == service.InstanceHealthy {
			c.healthy++
		}
		if j.cs.AwaitsHost(slot.Host) {
			c.unreported++
		}
		exits, liveFor, last := r.In(j.cs).SlotExits(slot)
		if slices.ContainsFunc(r.Processes(slot, j.cs), func(i fleet.Instance) bool { return i.HostError || i.FailedLaunches > 0 }) {
			c.hostError = fmt.Sprintf("Host %s could not launch %s: %s", slot.Host, slot.ID, last)
		}
		if liveFor < j.Strategy.WarmUp {
			c.young++
		}
		if exits -= j.ExitsBefore[slot.ID]; exits <= 0 {
			continue
		}
		if c.exits == 0 || liveFor < c.shortestLife {
			c.shortestLife = liveFor
		}
		c.exits, c.last = c.exits+exits, cmp.Or(c.last, last)
		if exits >= 2 {
			c.repeated++
		}
	}
	c.hostSuspect = c.exits > 0 && j.suspectsHost(r)
	c = j.excuseExits(revision, c)
	if j.observer != nil {
		c.looped, c.incomplete = j.crashHistory(r, c.looping() || c.dead)
	}
	return c
}

// crashHistory reports whether this leader has seen r in a crash loop. Exits are counted by slot, so r's count is incomplete
// if it was recently moved or stopped during one, and is not stable yet. Call it regularly.
func (j *judge) crashHistory(r service.Revision, looping bool) (looped, incomplete bool) {
	loopedAgo, looped := j.observer.Since(j.s.Service, r.Name+" crash loop", looping)
	changedAgo, _ := j.observer.Progress(j.s.Service, r.Name+" slots", fmt.Sprint(r.UID, r.NextIndex, len(r.Slots)), 0)
	young := func(s service.Slot) bool {
		_, liveFor, _ := r.In(j.cs).SlotExits(s)
		return liveFor < stableAfter
	}
	return looped, looped && max(loopedAgo, changedAgo) < restartTime && (len(r.Slots) == 0 || slices.ContainsFunc(r.Slots, young))
}

// suspectsHost reports whether r's instances exit only on one host, soon after they start, while they run
// on another. Moving them shows whether the host or the revision is at fault. If they cannot move, the suspicion
// ends, unless they are only replacements for instances that still work.
func (j *judge) suspectsHost(r service.Revision) bool {
	failing, working := map[string]bool{}, map[string]bool{}
	stuck, stable := false, 0
	for host := range r.FailedHosts {
		failing[host] = true
	}
	for _, slot := range r.Slots {
		exits, liveFor, _ := r.In(j.cs).SlotExits(slot)
		early := slices.ContainsFunc(r.Processes(slot, j.cs), func(i fleet.Instance) bool { return i.EarlyExits > 0 })
		switch exits -= j.ExitsBefore[slot.ID]; {
		case exits > 0 && !early:
			return false
		case exits > 0:
			failing[slot.Host], stuck = true, stuck || exits >= exitsOnOneHost
		case liveFor > 0:
			working[slot.Host], stable = true, stable+1
		}
	}
	maps.DeleteFunc(working, func(host string, _ bool) bool { return failing[host] })
	return len(failing) == 1 && len(working) > 0 && (!stuck || stable >= j.s.Scaling().InstanceCount(r))
}

// slotHealth is like [service.RunningRevision.SlotHealth], with the verdicts that cs has.
func slotHealth(r service.Revision, slot service.Slot, cs *service.ClusterState) service.InstanceHealth {
	var verdicts map[string]service.InstanceHealth
	for _, i := range r.Processes(slot, cs) {
		if cs.Ejected(r.Service, i.ID) && !cs.Overridden(r.Service, i.ID) {
			verdicts = map[string]service.InstanceHealth{i.ID: service.InstanceUnhealthy}
		}
	}
	return r.In(cs).SlotHealth(slot, verdicts)
}

// isDead reports whether r has instances, and each is in a crash loop or fails its health checks. One that is
// asleep, starting or out of contact is not known to be broken.
func isDead(r service.Revision, cs *service.ClusterState) bool {
	return len(r.Slots) > 0 && !slices.ContainsFunc(r.Slots, func(s service.Slot) bool {
		h := slotHealth(r, s, cs)
		return h != service.InstanceCrashing && h != service.InstanceUnhealthy
	})
}

// isDown reports whether r should be running, but its hosts report that no instance has started up. Its requests
// then wait in gateways, and reach no instance whose outcomes would show the failure.
func isDown(s *service.Snapshot, r service.Revision, cs *service.ClusterState) bool {
	started := func(i fleet.Instance) bool {
		return i.State == fleet.InstanceLive || i.State == fleet.InstanceUnhealthy
	}
	return len(r.Slots) > 0 && !s.Catalog.Value.Sleep.Asleep() && !slices.ContainsFunc(r.Slots, func(slot service.Slot) bool {
		return !cs.Hosts[slot.Host].Reachable() || slices.ContainsFunc(r.Processes(slot, cs), started)
	})
}

// Overdue reports whether a revision with traffic has been down for longer than its instances may take to start.
// Call it regularly: the time counts from the first call that finds the revision down, or from when a host of
// the revision last connected, because it may have rebooted.
func Overdue(s *service.Snapshot, revision string, cs *service.ClusterState, o Observer) bool {
	r := s.Revision(revision).Value
	down := s.Catalog.Value.Serves(revision) && !s.Routes.Value.Queueing() && isDown(s, r, cs) &&
		cs.PauseReason(r.Template.KubernetesRuntime()) == "" && !r.In(cs).PodWait(r.Slots, 0).Expected
	elapsed, _ := o.Progress(s.Service, revision+" down", fmt.Sprint(r.UID, down), 0)
	timeout := r.Template.EffectiveReadyTimeout()
	return down && elapsed > timeout && !slices.ContainsFunc(r.Slots, func(slot service.Slot) bool {
		return cs.Now.Sub(cs.Hosts[slot.Host].ConnectedAt) <= timeout
	})
}

// exitsBySlot returns the unexpected exits so far of the slots of the revision and its fallbacks, omitting zeros.
func (j *judge) exitsBySlot() map[string]int {
	out := map[string]int{}
	for _, name := range append([]string{j.Revision, j.Baseline}, j.working...) {
		r := j.revision(name)
		for _, slot := range r.Slots {
			if exits, _, _ := r.In(j.cs).SlotExits(slot); exits > 0 {
				out[slot.ID] = exits
			}
		}
	}
	return out
}
