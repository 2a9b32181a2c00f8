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
	"github.com/fairlead-platform/fairlead/internal/model/workload"
)

// readiness decides whether instances are ready for traffic.
type readiness struct {
	op       *operation
	verdicts Verdicts
	dwell    time.Duration
}

// watch follows whether slots are ready: live for the dwell without a break and
// without a restart. Nothing is latched: what was ready and is not live any
// more begins anew.
type watch struct {
	dwell time.Duration
	rev   service.Revision // whose processes count
	round int32
	since map[string]livesSince // :: slot → since when its instance has been live
	// lines :: slot → the last output that was told of a process in it: one that
	// fails again and again is mostly seen between two of its ends, with none.
	lines map[string][]string
	// believed is what an instance waits for besides; nil is nothing.
	believed func(instance string) (ok bool, why string)
	// patience is after how long beyond the dwell an instance is ready whatever is
	// believed of it; zero waits for ever.
	patience time.Duration
	why      map[string]string // :: slot → why its instance is not believed
	// unevaluated reports whether discovery has no verdict for the instance. It is set with believed.
	unevaluated func(instance string) bool
	// unreachable holds the hosts that were unreachable at any time during the wait.
	unreachable map[string]bool
	// firstRestarts holds each slot's restart count when first seen.
	firstRestarts map[string]int
	// exitedAt holds when each instance was first seen to have exited.
	exitedAt map[string]time.Time
}

type livesSince struct {
	id    string
	since time.Time
}

func newWatch(dwell time.Duration, rev service.Revision, round int32) *watch {
	return &watch{
		dwell: dwell, rev: rev, round: round,
		since: map[string]livesSince{}, lines: map[string][]string{}, unreachable: map[string]bool{},
		firstRestarts: map[string]int{}, exitedAt: map[string]time.Time{},
	}
}

// judged is a watch that waits for each instance's verdict too: to be ready,
// or, once, to have been. What moves traffic to who is there waits for none: it
// takes the best that there is.
func (rd *readiness) judged(rev service.Revision, round int32, once bool) *watch {
	w := newWatch(rd.dwell, rev, round)
	w.why = map[string]string{}
	w.unevaluated = func(instance string) bool {
		v := rd.verdicts.Of(rev.Service, instance)
		return !v.Ready && v.Unseen
	}
	w.believed = func(instance string) (bool, string) {
		v := rd.verdicts.Of(rev.Service, instance)
		return v.Ready || once && v.Before, v.Why
	}
	return w
}

// putBackPatience is how long what is started again after a failure waits for its
// verdict: requests are held meanwhile.
const putBackPatience = 15 * time.Second

// putting back waits for verdicts as a deploy does, but not for long: then the
// best that there is answers.
func (rd *readiness) puttingBack(rev service.Revision) *watch {
	w := rd.judged(rev, 0, false)
	w.patience = putBackPatience
	return w
}

// ready says how many of the slots are, and when the next may be.
func (w *watch) ready(slots []service.Slot, world *service.World) (n int, again time.Duration) {
	for _, s := range slots {
		if i, ok := newest(w.rev.Processes(s.ID, world)); ok && len(i.LastLines) > 0 {
			w.lines[s.ID] = i.LastLines
		}
		if !world.Hosts[s.Host].Heard() {
			w.unreachable[s.Host] = true
		}
		live, ok := liveIn(w.rev.Processes(s.ID, world), s.Host, w.round)
		if h := world.Hosts[s.Host]; !ok || !h.Heard() {
			delete(w.since, s.ID)
			continue
		}
		seen, known := w.since[s.ID]
		if !known || seen.id != live.ID {
			seen = livesSince{id: live.ID, since: time.Now().Add(-live.LiveFor)}
			w.since[s.ID] = seen
		}
		left := w.dwell - max(time.Since(seen.since), live.LiveFor)
		if left <= 0 {
			if left += w.patience; w.believes(s, live) || w.patience > 0 && left <= 0 {
				n++
				continue
			}
		}
		if left > 0 && (again == 0 || left < again) {
			again = left
		}
	}
	return n, again
}

func (w *watch) believes(s service.Slot, i workload.Instance) bool {
	if w.believed == nil {
		return true
	}
	ok, why := w.believed(i.ID)
	w.why[s.ID] = why
	if ok {
		delete(w.why, s.ID)
	}
	return ok
}

// liveIn is the slot's live instance of the round or a later one.
func liveIn(list []workload.Instance, host string, round int32) (workload.Instance, bool) {
	for _, i := range list {
		if i.State == workload.InstanceLive && i.Host == host && i.Round >= round {
			return i, true
		}
	}
	return workload.Instance{}, false
}

// awaitReady waits until every slot is ready, or says why one is not.
func (rd *readiness) awaitReady(ctx context.Context, r *saga.Run, slots []service.Slot, w *watch, limit time.Duration) error {
	var world *service.World
	err := rd.op.await(ctx, r, limit, func() (bool, time.Duration, error) {
		world = rd.op.world()
		n, again := w.ready(slots, world)
		if n == len(slots) {
			return true, 0, nil
		}
		return false, again, w.fatal(slots, world)
	})
	if !errors.Is(err, errDeadline) {
		return err
	}
	n, _ := w.ready(slots, world)
	return w.notReady(slots, world, fmt.Sprintf("%d of %d instances stayed live for %s within %s", n, len(slots), w.dwell, limit.Round(time.Second)))
}

func failure(code saga.Code, format string, args ...any) *saga.Failure {
	return &saga.Failure{Code: code, Reason: fmt.Sprintf(format, args...)}
}

// maxRestarts is how often an instance may be restarted during a rollout. One more exit fails it.
const maxRestarts = 3

// crashLoopDelay detects a crash loop that began before the wait. Hosts delay a restart this long
// only after more than maxRestarts consecutive exits.
const crashLoopDelay = 3 * time.Second

// fatal returns a failure if waiting longer is pointless: a host is lost or an instance keeps exiting.
func (w *watch) fatal(slots []service.Slot, world *service.World) error {
	for _, s := range slots {
		var f *saga.Failure
		if world.Lost(s.Host) {
			f = failure(service.FailureHostUnreachable, "host %s of slot %s is lost", s.Host, s.ID)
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

func (w *watch) crashLoop(s service.Slot, world *service.World) *saga.Failure {
	replaced := func(i workload.Instance) bool { return i.Round < w.round }
	i, ok := newest(slices.DeleteFunc(slices.Clone(w.rev.Processes(s.ID, world)), replaced))
	if !ok {
		return nil
	}
	if i.HostError { // failed launches do not count against the release
		w.firstRestarts[s.ID] = i.Restarts + 1
	} else if _, seen := w.firstRestarts[s.ID]; !seen {
		w.firstRestarts[s.ID] = i.Restarts
	}
	exits, last := i.Restarts-w.firstRestarts[s.ID], i.Before
	if i.State == workload.InstanceExited {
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

// notReady classifies a missed ready timeout. A release failure in any slot takes precedence over
// platform failures in others.
func (w *watch) notReady(slots []service.Slot, world *service.World, reason string) error {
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
func (w *watch) slotNotReady(s service.Slot, world *service.World, reason string) *saga.Failure {
	code := service.FailureNotReady
	if seen, ok := w.since[s.ID]; ok && time.Since(seen.since) >= w.dwell {
		if w.why[s.ID] == "" {
			return nil
		}
		if w.unevaluated(seen.id) {
			code = saga.CodePlatformError
		}
		return failure(code, "%s and became eligible: instance %s in slot %s on host %s is live, and %s",
			reason, seen.id, s.ID, s.Host, w.why[s.ID])
	}
	i, ok := newest(w.rev.Processes(s.ID, world))
	if !ok {
		return failure(service.FailureHostError, "%s: host %s reports no instance in slot %s", reason, s.Host, s.ID)
	}
	if i.HostError {
		code = service.FailureHostError
	}
	return failure(code, "%s: %s", reason, describe(s, i))
}

// newest is the instance that says most: the last process of the slot.
func newest(list []workload.Instance) (workload.Instance, bool) {
	if len(list) == 0 {
		return workload.Instance{}, false
	}
	return slices.MaxFunc(list, func(a, b workload.Instance) int { return a.Restarts - b.Restarts }), true
}

func describe(s service.Slot, i workload.Instance) string {
	text := fmt.Sprintf("instance %s in slot %s on host %s is %s", i.ID, s.ID, s.Host, i.State)
	if i.Restarts > 0 {
		text += fmt.Sprintf(" after %d restarts", i.Restarts)
	}
	if !strings.Contains(i.Detail, i.ExitStatus) {
		text += ", " + i.ExitStatus
	}
	if i.Detail != "" {
		text += ": " + i.Detail
	}
	return text
}

// bears says that the part's revision can take its share. One that serves by
// the catalog is scaled and repaired on its own account: a live instance will do.
func (rd *readiness) bears(p service.CatalogPart) bool {
	s, w := rd.op.snapshot(), rd.op.world()
	n := s.Stands().Instances
	if n == 0 || p.Percent == 0 && p.Tag == "" {
		return true
	}
	rev := s.Revision(p.Revision).Value
	if s.Catalog.Value.Serves(p.Revision) {
		n = 1
		if len(rev.OnCutOff(w)) > 0 {
			return true
		}
	}
	live, _ := newWatch(0, rev, 0).ready(rev.Slots, w)
	return live >= n
}
