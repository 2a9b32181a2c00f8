package controller

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// readiness decides whether instances are ready for traffic.
type readiness struct {
	op      *operation
	starter *starter
}

// readyTracker tracks which of a revision's slots are ready. A slot is ready once its process has
// been live for minReady without interruption, or is a standby beside a primary.
type readyTracker struct {
	verdicts          Verdicts
	minReady          time.Duration
	rev               service.Revision
	restartGeneration int32
	liveInstances     map[string]liveInstance // by slot
	// lastOutput holds each slot's last reported log lines. They are kept because the latest report of
	// a crash-looping process usually has none.
	lastOutput map[string][]string
	// checksHealth is set if an instance must also pass its health checks. With acceptWasReady, having passed
	// them earlier is enough.
	checksHealth, acceptWasReady bool
	// needless, if set, ends a wait early by returning true.
	needless func() bool
	// healthTimeout limits the wait for health checks after minReady has passed. The instance then
	// counts as ready anyway. Zero means no limit.
	healthTimeout    time.Duration
	unhealthyReasons map[string]string // by slot
	// unreachableHosts holds the hosts that were unreachable at any time during the wait.
	unreachableHosts map[string]bool
	// silent is set while one of them still is, and returnedAt is when that last ended.
	silent     bool
	returnedAt time.Time
	// firstProcess holds the ID of the first instance that was seen in each slot.
	firstProcess map[string]string
	// initialRestarts holds each slot's restart count when first seen.
	initialRestarts map[string]int
	// exitedAt holds when each instance was first seen to have exited.
	exitedAt map[string]time.Time
}

type liveInstance struct {
	id    string
	since time.Time // when the instance became live
	// unwatched is true if the instance had already been live for minReady when the tracker first saw it. That
	// happens after a change of leader or a loss of contact with its host, during which it may have served.
	unwatched bool
}

// newReadyTracker returns a tracker for rev's instances. It ignores processes that predate restart
// request number minRestartGen, because they are being replaced.
func (rd *readiness) newReadyTracker(minReady time.Duration, rev service.Revision, minRestartGen int32) *readyTracker {
	return &readyTracker{
		verdicts: rd.op.verdicts, minReady: minReady, rev: rev, restartGeneration: minRestartGen,
		liveInstances: map[string]liveInstance{}, lastOutput: map[string][]string{}, unreachableHosts: map[string]bool{},
		initialRestarts: map[string]int{}, exitedAt: map[string]time.Time{}, firstProcess: map[string]string{},
	}
}

// newHealthTracker returns a tracker that counts an instance as ready once it has stayed up and
// passes its health checks. With acceptWasReady, having passed them earlier is enough. Processes that
// predate restart request number minRestartGen are ignored.
func (rd *readiness) newHealthTracker(rev service.Revision, minRestartGen int32, acceptWasReady bool) *readyTracker {
	w := rd.newReadyTracker(rd.op.minReady, rev, minRestartGen)
	// Discovery does not track an instance without a port, so its host's checks decide.
	w.checksHealth, w.acceptWasReady, w.unhealthyReasons = rev.Template.HasPort(), acceptWasReady, map[string]string{}
	return w
}

// revertHealthTimeout limits the wait for health checks when the old revision is restarted after a
// failed deploy, because gateways queue requests meanwhile.
const revertHealthTimeout = 15 * time.Second

// countReady returns the number of ready slots and the time until another may become ready.
func (t *readyTracker) countReady(slots []service.Slot, cs *service.ClusterState) (n int, recheck time.Duration) {
	silent := slices.ContainsFunc(slots, func(s service.Slot) bool { return !cs.Hosts[s.Host].Reachable() })
	if t.silent && !silent {
		t.returnedAt = time.Now()
	}
	t.silent = silent
	for _, s := range slots {
		processes, reachable := t.rev.Processes(s, cs), cs.Hosts[s.Host].Reachable()
		if i, ok := newestInstance(processes); ok {
			if t.firstProcess[s.ID] = cmp.Or(t.firstProcess[s.ID], i.ID); len(i.LastLines) > 0 {
				t.lastOutput[s.ID] = i.LastLines
			}
		}
		if !reachable && !cs.Hosts[s.Host].Kubernetes { // a runtime's pods get their time again
			t.unreachableHosts[s.Host] = true
		}
		live, ok := findLive(processes, t.restartGeneration)
		if ok {
			live.LiveFor = cs.LiveFor(live)
		} else if i, found := t.findStandby(s, cs); found && t.hasPrimary(cs) {
			live, ok = i, true
			live.LiveFor = t.minReady // hosts do not report for how long it has stood by
		}
		if !ok || !reachable {
			delete(t.liveInstances, s.ID)
			continue
		}
		seen, known := t.liveInstances[s.ID]
		if !known || seen.id != live.ID {
			seen = liveInstance{id: live.ID, since: time.Now().Add(-live.LiveFor), unwatched: live.LiveFor > t.minReady}
			t.liveInstances[s.ID] = seen
		}
		left := t.minReady - max(time.Since(seen.since), live.LiveFor)
		if h := cs.Hosts[s.Host]; h.Silent() { // count only the time that the host has vouched for
			left = t.minReady - max(time.Since(seen.since)-h.SinceLastSeen, live.LiveFor)
		}
		if left <= 0 {
			if left += t.healthTimeout; t.checkHealth(s, live, cs) || t.healthTimeout > 0 && left <= 0 {
				n++
				continue
			}
		}
		if left > 0 && (recheck == 0 || left < recheck) {
			recheck = left
		}
	}
	return n, recheck
}

// reportDelay is how long a returning host may take to deliver its current state, after its earlier reports.
const reportDelay = 5 * time.Second

// awaitsReports reports whether a host is unreachable, or has returned too recently for its instances to be judged.
func (t *readyTracker) awaitsReports() bool {
	grace := reportDelay
	if len(t.liveInstances) > 0 { // discovery has yet to check them
		grace += t.minReady + revertHealthTimeout
	}
	return t.silent || time.Since(t.returnedAt) < grace
}

// checkHealth reports whether the instance may receive traffic, and records the reason if not.
func (t *readyTracker) checkHealth(s service.Slot, i fleet.Instance, cs *service.ClusterState) bool {
	if !t.checksHealth {
		return true
	}
	v := t.verdicts.Lookup(t.rev.Service, i.ID)
	ok := v.Ready || v.Overridden || t.acceptWasReady && v.WasReady
	if !ok && isStandby(i, t.verdicts) {
		ok = t.hasPrimary(cs)
	}
	if !ok && t.rev.Exclusive() && t.liveInstances[s.ID].unwatched {
		// It may have been serving, and the outage may be what failed its probes. All requests wait for it.
		ok = v.WasReady
	}
	t.unhealthyReasons[s.ID] = v.Reason
	if ok {
		delete(t.unhealthyReasons, s.ID)
	}
	return ok
}

// isStandby reports whether i has started, and is not ready in a service that follows readiness.
func isStandby(i fleet.Instance, verdicts Verdicts) bool {
	return (i.AwaitsReadiness || i.State == fleet.InstanceLive) && verdicts.Lookup(i.Service, i.ID).Standby
}

// findStandby returns the slot's current process, if that is a standby.
func (t *readyTracker) findStandby(s service.Slot, cs *service.ClusterState) (fleet.Instance, bool) {
	for _, i := range t.rev.Processes(s, cs) {
		if i.Host == s.Host && i.RestartGeneration >= t.restartGeneration && isStandby(i, t.verdicts) {
			return i, true
		}
	}
	return fleet.Instance{}, false
}

// hasPrimary reports whether an instance of the revision can serve, so that its standbys need not.
func (t *readyTracker) hasPrimary(cs *service.ClusterState) bool {
	return slices.ContainsFunc(cs.InstancesOf(t.rev.Service), func(i fleet.Instance) bool {
		return t.rev.Owns(i) && i.State == fleet.InstanceLive && t.verdicts.Lookup(i.Service, i.ID).Ready
	})
}

// findLive returns a live instance whose RestartGeneration is at least minRestartGen.
func findLive(list []fleet.Instance, minRestartGen int32) (fleet.Instance, bool) {
	for _, i := range list {
		if i.State == fleet.InstanceLive && i.RestartGeneration >= minRestartGen {
			return i, true
		}
	}
	return fleet.Instance{}, false
}

// awaitReady waits until every slot is ready, or returns an error that explains why one is not.
func (rd *readiness) awaitReady(ctx context.Context, r *saga.Run, slots []service.Slot, tracker *readyTracker, timeout time.Duration) error {
	var cs *service.ClusterState
	renewedFor, runtime, assigned := map[string]string{}, tracker.rev.Template.KubernetesRuntime(), time.Now()
	ready := func() (bool, time.Duration, error) {
		cs = rd.op.clusterState()
		n, recheck := tracker.countReady(slots, cs)
		if n == len(slots) || tracker.needless != nil && tracker.needless() {
			return true, 0, nil
		}
		stale := staleAssignments(tracker.rev, slots, cs, renewedFor)
		if runtime != "" && cs.PauseReason(runtime) == "" && time.Since(assigned) >= reportTimeout {
			// A runtime that has lost its directory knows only of the slots that had a pod.
			stale, assigned = append(stale, slices.DeleteFunc(slices.Clone(slots), func(s service.Slot) bool {
				return len(tracker.rev.Processes(s, cs)) > 0
			})...), time.Now()
		}
		if len(stale) > 0 {
			return false, recheck, rd.starter.sendAssignments(ctx, r, tracker.rev, stale, nil)
		}
		return false, recheck, tracker.checkFatal(slots, cs)
	}
	err := rd.op.awaitPods(ctx, r, tracker.rev.Name, timeout, ready, func() (string, service.PodWait) {
		wait := tracker.rev.In(cs).PodWait(slots, tracker.restartGeneration)
		if text, failed := rd.starter.pullFailures.Load(tracker.rev.Name); failed {
			wait.Text = text.(string)
		}
		return cs.PauseReason(runtime), wait
	})
	if errors.Is(err, errWaitTimeout) && tracker.rev.Exclusive() {
		// Nothing can be undone without the hosts, and each retry is an outage, so wait for their reports.
		// The release may have been serving meanwhile. A host that is lost ends the wait.
		err = rd.op.await(ctx, r, forever, func() (bool, time.Duration, error) {
			done, _, err := ready()
			if !done && err == nil && !tracker.awaitsReports() {
				err = errWaitTimeout
			}
			return done, time.Second, err
		})
	}
	if !errors.Is(err, errWaitTimeout) {
		return rd.blameSlots(err, slots, tracker, cs)
	}
	cs = rd.op.clusterState() // on a busy leader, the last check may have taken long
	n, _ := tracker.countReady(slots, cs)
	if n == len(slots) {
		return nil
	}
	if w := tracker.rev.In(cs).PodWait(slots, tracker.restartGeneration); w.Blocked() {
		return newFailure(saga.Code(w.Reason), "%d of %d instances became ready: %s", n, len(slots), w.Text)
	}
	rule := fmt.Sprintf("each must stay live for %s", tracker.minReady)
	if timeout < tracker.minReady {
		rule += ", so raise --ready-timeout"
	}
	err = tracker.notReadyError(slots, cs, fmt.Sprintf("%d of %d instances became ready within %s (%s)",
		n, len(slots), timeout.Round(time.Second), rule))
	return rd.blameSlots(err, slots, tracker, cs)
}

// staleAssignments returns the slots whose instances are ignored, as they are once their host has another address than
// their assignment names. It returns each once per address, which it notes in renewedFor by slot ID.
func staleAssignments(rev service.Revision, slots []service.Slot, cs *service.ClusterState, renewedFor map[string]string) (stale []service.Slot) {
	for _, s := range slots {
		h := cs.Hosts[s.Host]
		rejected := slices.ContainsFunc(h.Rejected, func(i fleet.Instance) bool { return i.Slot == s.ID && i.RevisionUID == rev.UID })
		if ip, renewed := renewedFor[s.ID]; rejected && h.Connected && (!renewed || ip != h.IP) {
			stale, renewedFor[s.ID] = append(stale, s), h.IP
		}
	}
	return stale
}

func newFailure(code saga.Code, format string, args ...any) *saga.Failure {
	return &saga.Failure{Code: code, Reason: fmt.Sprintf(format, args...)}
}

// crashLoopDelay is how long an instance must stay exited to count as crash-looping. Hosts delay a
// restart this long only after more than [workload.MaxRestartsInRollout] consecutive exits.
const crashLoopDelay = 3 * time.Second

// checkFatal returns an error if waiting longer is pointless, because a host is lost or an instance
// keeps exiting.
func (t *readyTracker) checkFatal(slots []service.Slot, cs *service.ClusterState) error {
	for _, s := range slots {
		var f *saga.Failure
		if cs.Lost(s.Host) {
			f = newFailure(service.FailureHostUnreachable, "lost contact with host %s, which runs instance %s", s.Host, s.ID)
		} else {
			f = t.checkCrashLoop(s, cs)
		}
		if f != nil {
			f.LastLines = t.lastOutput[s.ID]
			return f
		}
	}
	return nil
}

// checkCrashLoop returns a failure if the slot's process has been restarted too often.
func (t *readyTracker) checkCrashLoop(s service.Slot, cs *service.ClusterState) *saga.Failure {
	replaced := func(i fleet.Instance) bool { return i.RestartGeneration < t.restartGeneration || i.Displaced() }
	i, ok := newestInstance(slices.DeleteFunc(slices.Clone(t.rev.Processes(s, cs)), replaced))
	if !ok {
		return nil
	}
	if i.HostError { // failed launches do not count against the release
		t.initialRestarts[s.ID] = i.Restarts + 1
	} else if _, seen := t.initialRestarts[s.ID]; !seen {
		t.initialRestarts[s.ID] = i.Restarts
	}
	exits, last := i.Restarts-t.initialRestarts[s.ID], i.PreviousExit
	if i.State == fleet.InstanceExited {
		exits, last = exits+1, i.Detail
		if at, seen := t.exitedAt[i.ID]; !seen {
			t.exitedAt[i.ID] = time.Now()
		} else if time.Since(at) >= crashLoopDelay && !i.HostError && !t.unreachableHosts[s.Host] {
			exits = i.Restarts + 1
		}
	}
	if exits <= workload.MaxRestartsInRollout {
		return nil
	}
	code := service.FailureCrashLoop
	if i.Pod != "" && i.ExitReason == fleet.ExitOOMKilled {
		code = service.FailureOOMKilled
	}
	return newFailure(code, "instance %s on host %s exited %d times: %s", s.ID, s.Host, exits, last)
}

// notReadyError explains why the slots were not ready in time. If several failed, it prefers a
// failure caused by the deployed program to one caused by Fairlead.
func (t *readyTracker) notReadyError(slots []service.Slot, cs *service.ClusterState, messagePrefix string) error {
	var first *saga.Failure
	for _, s := range slots {
		f := t.diagnoseSlot(s, cs, messagePrefix)
		if f == nil {
			continue
		}
		f.LastLines = t.lastOutput[s.ID]
		i, _ := newestInstance(t.rev.Processes(s, cs))
		hadItsTime := t.rev.Exclusive() && cs.Hosts[s.Host].Reachable() && i.ID == t.firstProcess[s.ID] && i.State != fleet.InstanceLive
		if t.unreachableHosts[s.Host] && !hadItsTime {
			f.Code = service.FailureHostUnreachable
		}
		if service.IsReleaseFailure(f.Code) {
			return f
		}
		first = cmp.Or(first, f)
	}
	return cmp.Or(first, newFailure(service.FailureNotReady, "%s", messagePrefix))
}

// diagnoseSlot explains why the slot's instance is not ready, or returns nil if it is ready.
func (t *readyTracker) diagnoseSlot(s service.Slot, cs *service.ClusterState, messagePrefix string) *saga.Failure {
	code := service.FailureNotReady
	if i, ok := t.findStandby(s, cs); ok && !t.hasPrimary(cs) {
		return newFailure(code, "%s: no instance became the primary (%s); if the old revision must stop first, "+
			"deploy with --handover exclusive", messagePrefix, describeInstance(s, i))
	}
	if seen, ok := t.liveInstances[s.ID]; ok && time.Since(seen.since) >= t.minReady {
		if t.unhealthyReasons[s.ID] == "" {
			return nil
		}
		if v := t.verdicts.Lookup(t.rev.Service, seen.id); v.Ready || v.NoEvidence { // discovery was late, or has not checked it
			code = saga.CodePlatformError
		}
		return newFailure(code, "%s: instance %s (%s) on host %s is live but not eligible for traffic: %s",
			messagePrefix, seen.id, s.ID, s.Host, t.unhealthyReasons[s.ID])
	}
	i, ok := newestInstance(t.rev.Processes(s, cs))
	if !ok {
		return newFailure(service.FailureHostError, "%s: host %s does not report instance %s", messagePrefix, s.Host, s.ID)
	}
	if i.HostError || i.Displaced() {
		code = service.FailureHostError
	} else if i.Pod != "" && i.ExitReason == fleet.ExitOOMKilled {
		code = service.FailureOOMKilled
	}
	text := describeInstance(s, i)
	if seen, ok := t.liveInstances[s.ID]; ok && seen.id == i.ID {
		text += ", but has not been up long enough"
	}
	return newFailure(code, "%s: %s", messagePrefix, text)
}

// newestInstance returns the instance with the highest restart count, or false if there is none.
func newestInstance(list []fleet.Instance) (fleet.Instance, bool) {
	if len(list) == 0 {
		return fleet.Instance{}, false
	}
	return slices.MaxFunc(list, func(a, b fleet.Instance) int {
		if a.Restarts == b.Restarts && b.Displaced() { // its successor counts no restart
			return 1
		}
		return a.Restarts - b.Restarts
	}), true
}

func describeInstance(s service.Slot, i fleet.Instance) string {
	state := "is " + string(i.State)
	if hasExited(&i) {
		state = "exited"
	}
	text := fmt.Sprintf("instance %s (%s) on host %s %s", i.ID, s.ID, s.Host, state)
	if i.Restarts > 0 {
		text += " after " + plural(i.Restarts, "restart")
	}
	if !strings.Contains(i.Detail, i.ExitStatus) {
		text += ", " + i.ExitStatus
	}
	if i.Detail != "" {
		text += ": " + i.Detail
	}
	return text
}
