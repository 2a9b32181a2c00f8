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
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
)

// readiness decides whether instances are ready for traffic.
type readiness struct {
	op       *operation
	verdicts Verdicts
	minReady time.Duration
}

// readyTracker tracks which of a revision's slots (instance placements) are ready. A slot is ready
// once its process has been live for minReady without interruption.
type readyTracker struct {
	minReady          time.Duration
	rev               service.Revision
	restartGeneration int32
	since             map[string]liveInstance // by slot
	// lines holds each slot's last reported output. It is retained because a crash-looping process is
	// usually observed between exits, with no output.
	lines map[string][]string
	// eligible, if set, reports whether the instance also passes its health checks.
	eligible func(instance string) (ok bool, reason string)
	// verdictTimeout limits the wait for eligible after minReady has passed. The instance then counts
	// as ready anyway. Zero means no limit.
	verdictTimeout time.Duration
	reasons        map[string]string // why each slot's instance is ineligible
	// unevaluated reports whether the instance's health is still unknown. It is set if eligible is.
	unevaluated func(instance string) bool
	// unreachable holds the hosts that were unreachable at any time during the wait.
	unreachable map[string]bool
	// firstRestarts holds each slot's restart count when first seen.
	firstRestarts map[string]int
	// exitedAt holds when each instance was first seen to have exited.
	exitedAt map[string]time.Time
}

type liveInstance struct {
	id    string
	since time.Time // when the instance became live
}

// newReadyTracker returns a tracker for rev. It ignores processes whose restart generation is below
// restartGen, because a requested restart is replacing them.
func newReadyTracker(minReady time.Duration, rev service.Revision, restartGen int32) *readyTracker {
	return &readyTracker{
		minReady: minReady, rev: rev, restartGeneration: restartGen,
		since: map[string]liveInstance{}, lines: map[string][]string{}, unreachable: map[string]bool{},
		firstRestarts: map[string]int{}, exitedAt: map[string]time.Time{},
	}
}

// tracker is like newReadyTracker, but instances must also pass their health checks. If
// acceptWasReady is true, it is enough that an instance passed them at some earlier time.
func (rd *readiness) tracker(rev service.Revision, restartGen int32, acceptWasReady bool) *readyTracker {
	w := newReadyTracker(rd.minReady, rev, restartGen)
	w.reasons = map[string]string{}
	w.unevaluated = func(instance string) bool {
		v := rd.verdicts.Lookup(rev.Service, instance)
		return !v.Ready && v.NoEvidence
	}
	w.eligible = func(instance string) (bool, string) {
		v := rd.verdicts.Lookup(rev.Service, instance)
		return v.Ready || acceptWasReady && v.WasReady, v.Reason
	}
	return w
}

// revertVerdictTimeout limits the wait for health checks when the old revision is restarted after a
// failed deploy, because gateways queue requests meanwhile.
const revertVerdictTimeout = 15 * time.Second

// revertTracker tracks the readiness of an old revision that is restarted after a failed deploy. It
// stops waiting for health checks after revertVerdictTimeout.
func (rd *readiness) revertTracker(rev service.Revision) *readyTracker {
	w := rd.tracker(rev, 0, false)
	w.verdictTimeout = revertVerdictTimeout
	return w
}

// countReady returns the number of ready slots and the time until another may become ready.
func (w *readyTracker) countReady(slots []service.Slot, world *service.World) (n int, recheck time.Duration) {
	for _, s := range slots {
		if i, ok := newest(w.rev.Processes(s.ID, world)); ok && len(i.LastLines) > 0 {
			w.lines[s.ID] = i.LastLines
		}
		if !world.Hosts[s.Host].Reachable() {
			w.unreachable[s.Host] = true
		}
		live, ok := findLive(w.rev.Processes(s.ID, world), s.Host, w.restartGeneration)
		if h := world.Hosts[s.Host]; !ok || !h.Reachable() {
			delete(w.since, s.ID)
			continue
		}
		seen, known := w.since[s.ID]
		if !known || seen.id != live.ID {
			seen = liveInstance{id: live.ID, since: time.Now().Add(-live.LiveFor)}
			w.since[s.ID] = seen
		}
		left := w.minReady - max(time.Since(seen.since), live.LiveFor)
		if left <= 0 {
			if left += w.verdictTimeout; w.checkEligible(s, live) || w.verdictTimeout > 0 && left <= 0 {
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

// checkEligible reports whether the instance may receive traffic, and records the reason if not.
func (w *readyTracker) checkEligible(s service.Slot, i fleet.Instance) bool {
	if w.eligible == nil {
		return true
	}
	ok, reason := w.eligible(i.ID)
	w.reasons[s.ID] = reason
	if ok {
		delete(w.reasons, s.ID)
	}
	return ok
}

// findLive returns a live instance on host, skipping any that predate restart request restartGen.
func findLive(list []fleet.Instance, host string, restartGen int32) (fleet.Instance, bool) {
	for _, i := range list {
		if i.State == fleet.InstanceLive && i.Host == host && i.RestartGeneration >= restartGen {
			return i, true
		}
	}
	return fleet.Instance{}, false
}

// awaitReady waits until every slot is ready, or returns an error that explains why one is not.
func (rd *readiness) awaitReady(ctx context.Context, r *saga.Run, slots []service.Slot, w *readyTracker, timeout time.Duration) error {
	var world *service.World
	err := rd.op.await(ctx, r, timeout, func() (bool, time.Duration, error) {
		world = rd.op.world()
		n, recheck := w.countReady(slots, world)
		if n == len(slots) {
			return true, 0, nil
		}
		return false, recheck, w.fatal(slots, world)
	})
	if !errors.Is(err, errDeadline) {
		return err
	}
	n, _ := w.countReady(slots, world)
	rule := fmt.Sprintf("each must stay live for %s", w.minReady)
	if timeout < w.minReady {
		rule += ", so raise --ready-timeout"
	}
	return w.notReady(slots, world, fmt.Sprintf("%d of %d instances became ready within %s (%s)",
		n, len(slots), timeout.Round(time.Second), rule))
}

func failure(code saga.Code, format string, args ...any) *saga.Failure {
	return &saga.Failure{Code: code, Reason: fmt.Sprintf(format, args...)}
}

// maxRestarts is how often an instance may be restarted during a rollout. One more exit fails it.
const maxRestarts = 3

// crashLoopDelay is the restart delay that shows that an instance is already in a crash loop. Hosts
// delay a restart this long only after more than maxRestarts consecutive exits.
const crashLoopDelay = 3 * time.Second

// fatal returns a failure if waiting longer is pointless: a host is lost or an instance keeps exiting.
func (w *readyTracker) fatal(slots []service.Slot, world *service.World) error {
	for _, s := range slots {
		var f *saga.Failure
		if world.Lost(s.Host) {
			f = failure(service.FailureHostUnreachable, "lost contact with host %s, which runs instance %s", s.Host, s.ID)
		} else {
			f = w.crashLoop(s, world)
		}
		if f != nil {
			f.LastLines = w.lines[s.ID]
			return f
		}
	}
	return nil
}

// crashLoop returns a failure if the slot's process exited over maxRestarts times, or nil.
func (w *readyTracker) crashLoop(s service.Slot, world *service.World) *saga.Failure {
	replaced := func(i fleet.Instance) bool { return i.RestartGeneration < w.restartGeneration }
	i, ok := newest(slices.DeleteFunc(slices.Clone(w.rev.Processes(s.ID, world)), replaced))
	if !ok {
		return nil
	}
	if i.HostError { // failed launches do not count against the release
		w.firstRestarts[s.ID] = i.Restarts + 1
	} else if _, seen := w.firstRestarts[s.ID]; !seen {
		w.firstRestarts[s.ID] = i.Restarts
	}
	exits, last := i.Restarts-w.firstRestarts[s.ID], i.PreviousExit
	if i.State == fleet.InstanceExited {
		exits, last = exits+1, i.Detail
		if at, seen := w.exitedAt[i.ID]; !seen {
			w.exitedAt[i.ID] = time.Now()
		} else if time.Since(at) >= crashLoopDelay && !i.HostError && !w.unreachable[s.Host] {
			exits = i.Restarts + 1
		}
	}
	if exits <= maxRestarts {
		return nil
	}
	return failure(service.FailureCrashLoop, "instance %s on host %s exited %d times: %s",
		s.ID, s.Host, exits, last)
}

// notReady returns the error for instances that were not ready in time, prefixed with reason. If
// several failed, it prefers a failure caused by the deployed program to one caused by Fairlead.
func (w *readyTracker) notReady(slots []service.Slot, world *service.World, reason string) error {
	var first *saga.Failure
	for _, s := range slots {
		f := w.slotNotReady(s, world, reason)
		if f == nil {
			continue
		}
		f.LastLines = w.lines[s.ID]
		if w.unreachable[s.Host] {
			f.Code = service.FailureHostUnreachable
		}
		if service.IsReleaseFailure(f.Code) {
			return f
		}
		first = cmp.Or(first, f)
	}
	return cmp.Or(first, failure(service.FailureNotReady, "%s", reason))
}

// slotNotReady returns why the slot is not ready, or nil if it is.
func (w *readyTracker) slotNotReady(s service.Slot, world *service.World, reason string) *saga.Failure {
	code := service.FailureNotReady
	if seen, ok := w.since[s.ID]; ok && time.Since(seen.since) >= w.minReady {
		if w.reasons[s.ID] == "" {
			return nil
		}
		if w.unevaluated(seen.id) {
			code = saga.CodePlatformError
		}
		return failure(code, "%s: instance %s (%s) on host %s is live but not eligible for traffic: %s",
			reason, seen.id, s.ID, s.Host, w.reasons[s.ID])
	}
	i, ok := newest(w.rev.Processes(s.ID, world))
	if !ok {
		return failure(service.FailureHostError, "%s: host %s does not report instance %s", reason, s.Host, s.ID)
	}
	if i.HostError {
		code = service.FailureHostError
	}
	text := describeInstance(s, i)
	if seen, ok := w.since[s.ID]; ok && seen.id == i.ID {
		text += ", but has not been up long enough"
	}
	return failure(code, "%s: %s", reason, text)
}

// newest returns the most-restarted, and so latest, process in list, or false if list is empty.
func newest(list []fleet.Instance) (fleet.Instance, bool) {
	if len(list) == 0 {
		return fleet.Instance{}, false
	}
	return slices.MaxFunc(list, func(a, b fleet.Instance) int { return a.Restarts - b.Restarts }), true
}

func describeInstance(s service.Slot, i fleet.Instance) string {
	state := "is " + string(i.State)
	if hasExited(i) {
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

// hasCapacity reports whether p's revision can take its traffic share. For a revision that already
// serves, one live instance suffices, because scaling and repair handle the rest.
func (rd *readiness) hasCapacity(p service.TrafficShare) bool {
	s, w := rd.op.snapshot(), rd.op.world()
	n := s.EffectiveDesired().Instances
	if n == 0 || p.Percent == 0 && p.Tag == "" {
		return true
	}
	rev := s.Revision(p.Revision).Value
	if s.Catalog.Value.Serves(p.Revision) {
		n = 1
		if len(rev.SlotsOnPartitionedHosts(w)) > 0 {
			return true
		}
	}
	live, _ := newReadyTracker(0, rev, 0).countReady(rev.Slots, w)
	return live >= n
}
