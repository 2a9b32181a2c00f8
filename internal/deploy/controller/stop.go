package controller

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/planner"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// stopper stops instances once gateways and clients no longer route to them.
type stopper struct {
	op *operation

	extensionUsed time.Duration // extra wait for clients so far; at most routing.MaxGraceExtension
}

const (
	// withdrawTimeout limits how long a stop waits for clients to stop using an instance. It is the
	// longest delay in publishing a view, plus the time that clients get to apply it.
	withdrawTimeout      = slo.MaxBatchWindow + routing.AckGracePeriod
	withdrawPollInterval = 50 * time.Millisecond
	manyCallers          = 2000 // above this, poll less often, because each poll scans all callers
)

// withdrawAndStop takes the instances marked for removal (rev.Leaving) out of discovery, stops them,
// and returns rev without the stopped ones. Those of an exclusive service must also have exited. It returns early
// if the calling saga, r, is aborted or superseded. r may be nil.
func (st *stopper) withdrawAndStop(ctx context.Context, r *saga.Run, rev service.Revision, reason string) (service.Revision, error) {
	if err := st.withdraw(ctx, r, leavingProcesses(rev, st.op.clusterState()), reason); err != nil {
		return rev, err
	}
	left, err := st.stopLeaving(ctx, rev, reason)
	if !st.op.isExclusive(rev.Name) && !st.op.snapshot().Desired.Value.Template.Exclusive() {
		return left, err
	}
	// A slot is all that tells a new leader of a process on a silent host, so it stays until that has exited.
	var exited []service.Slot
	stopped := service.SlotsExcept(rev.Leaving, left.Leaving)
	waitErr := st.op.awaitAtMost(ctx, r, st.stopTimeout(""), func() (bool, time.Duration, error) {
		cs := st.op.clusterState()
		running := rev.In(cs).MayStillRun(stopped)
		exited = service.SlotsExcept(stopped, running)
		return !slices.ContainsFunc(running, func(s service.Slot) bool { return cs.Hosts[s.Host].Reachable() }), 0, nil
	})
	return rev.RemoveLeaving(exited), errors.Join(err, waitErr)
}

func leavingProcesses(rev service.Revision, cs *service.ClusterState) (all []fleet.Instance) {
	for _, s := range rev.Leaving {
		all = append(all, rev.Processes(s, cs)...)
	}
	return all
}

// withdraw removes instances from the service's view and waits until no client may still pick them. A
// timeout is only logged, so that an unresponsive client cannot block a stop forever.
func (st *stopper) withdraw(ctx context.Context, r *saga.Run, instances []fleet.Instance, reason string) error {
	ids := processIDs(instances)
	if len(ids) == 0 || st.op.snapshot().IsPool() { // a pool has no view
		return nil
	}
	stop := service.PendingStop{Instances: ids, Reason: reason, Until: time.Now().Add(withdrawTimeout)}
	key := stopKey{st.op.service, ids[0]}
	defer st.op.stops.Delete(key)
	allowed := routing.MaxGraceExtension - st.extensionUsed
	if st.op.snapshot().Routes.Value.Queueing() {
		allowed = 0 // gateways are queueing requests, so waiting would prolong an outage
	}
	var extendedAt time.Time // when this stop began to use the extension
	defer func() {
		if !extendedAt.IsZero() {
			st.extensionUsed = min(st.extensionUsed+time.Since(extendedAt), routing.MaxGraceExtension)
		}
	}()
	deadline := time.Now().Add(withdrawTimeout)
	var next time.Time // rate-limits polling, since many other changes wake this wait
	err := st.op.await(ctx, r, withdrawTimeout+allowed, func() (bool, time.Duration, error) {
		if left := time.Until(next); left > 0 {
			return false, left, nil
		}
		st.op.callers.Withdraw(st.op.service, ids) // repeated in case discovery had not started yet
		stop.Callers = st.op.callers.StaleCallers(st.op.service, ids)
		if stop.Callers.Empty() {
			return true, 0, nil
		}
		if stop.Callers.GraceExtended && extendedAt.IsZero() {
			extendedAt = time.Now()
			deadline = extendedAt.Add(allowed)
		}
		if !time.Now().Before(deadline) {
			return false, 0, errWaitTimeout
		}
		if stop.Callers.Reason == "" && stop.Callers.RemainingWait > 0 {
			stop.Until = time.Now().Add(min(stop.Callers.RemainingWait, routing.AckGracePeriod+allowed))
		}
		if stop.Callers.GraceExtended && stop.Until.After(deadline) {
			stop.Until = deadline
		}
		st.op.stops.Store(key, stop)
		interval := withdrawPollInterval
		if stop.Callers.Scanned > manyCallers {
			interval *= 5
		}
		next = time.Now().Add(interval)
		return false, interval, nil
	})
	if !errors.Is(err, errWaitTimeout) {
		return err
	}
	st.op.log.Warn("stopping instances although some callers have not acknowledged their removal",
		"service", st.op.service, "instances", len(ids), "waiting_for", stop.Callers.Text())
	return nil
}

// stopLeaving stops the instances marked for removal (rev.Leaving), and returns rev without them.
// Instances on disconnected hosts stay in rev for a later attempt, unless the host is retired.
func (st *stopper) stopLeaving(ctx context.Context, rev service.Revision, reason string) (service.Revision, error) {
	cs := st.op.clusterState()
	var mu sync.Mutex
	var stopped []service.Slot
	err := forEachParallel(st.op.cluster.commands, rev.Leaving, func(s service.Slot) error {
		connected := cs.Hosts[s.Host].Connected
		if !connected && !cs.IsRetired(s.Host) {
			return nil
		}
		if connected {
			ctx, cancel := context.WithTimeout(ctx, commandTimeout)
			defer cancel()
			if err := st.op.hosts.Stop(ctx, st.op.leadership.Epoch(), s.Host, st.stopCommand(rev, s.ID, reason)); err != nil {
				return fmt.Errorf("cannot stop instance %[2]s on host %[1]s: %[3]w", s.Host, s.ID, err)
			}
		}
		mu.Lock()
		defer mu.Unlock()
		stopped = append(stopped, s)
		return nil
	})
	return rev.RemoveLeaving(stopped), err
}

func (st *stopper) stopCommand(rev service.Revision, slot, reason string) workload.Stop {
	drain := rev.Template.DrainTime()
	if reason == workload.StopScaledDown {
		drain = rev.Template.ScaleDownDrainTime()
	}
	return workload.Stop{Slot: slot, RevisionUID: rev.UID, Drain: drain, Reason: reason}
}

// stopIfUnused removes a revision's instances from discovery and stops them. It does nothing if the
// service still uses the revision or a gateway may route to it.
func (st *stopper) stopIfUnused(ctx context.Context, r *saga.Run, revision, reason string) error {
	s := st.op.snapshot()
	rev := s.Revision(revision)
	if !rev.Exists() || s.Catalog.Value.Referenced(revision) || len(rev.Value.Slots)+len(rev.Value.Leaving) == 0 {
		return nil
	}
	if err := st.op.awaitReportsAfterElection(ctx, nil, rev.Value.Slots); err != nil {
		return err
	}
	if blocker, reached := s.Routing().Reachability(st.op.clusterState()).MayRouteToRevision(revision); reached {
		st.op.log.Info("not stopping a revision that may still receive requests", "revision", revision, "reason", blocker)
		return nil
	}
	err := st.op.commit(ctx, putSlots(rev, placement.Shrink(rev.Value, 0)),
		requireUnchanged(service.KindCatalog, st.op.service, s.Catalog), requireUnchanged(service.KindRoutes, st.op.service, s.Routes))
	if err != nil {
		return err
	}
	return st.stopAndRemoveLeaving(ctx, r, st.op.snapshot().Revision(revision).Value, reason)
}

// stopAndRemoveLeaving stops rev's leaving slots, and removes the stopped ones from its current record. That may have
// changed during the stop, for example by the result of a release command.
func (st *stopper) stopAndRemoveLeaving(ctx context.Context, r *saga.Run, rev service.Revision, reason string) error {
	left, err := st.withdrawAndStop(ctx, r, rev, reason)
	doc := st.op.snapshot().Revision(rev.Name)
	if doc.Value.UID != rev.UID || len(left.Leaving) == len(rev.Leaving) {
		return err
	}
	stopped := service.SlotsExcept(rev.Leaving, left.Leaving)
	return errors.Join(err, st.op.commit(ctx, putSlots(doc, doc.Value.RemoveLeaving(stopped))))
}

// evictWhenUnrouted waits until no gateway may route to the revision, then marks its slots to stop.
func (st *stopper) evictWhenUnrouted(ctx context.Context, r *saga.Run, revision string) error {
	blocker := ""
	err := st.op.await(ctx, r, publishTimeout, func() (bool, time.Duration, error) {
		s := st.op.snapshot()
		cs := s.Revision(revision).Value.IgnoreUnsavedRoutesIfDead(st.op.clusterState())
		if err := s.Routing().CheckRoutesSaved(revision, cs); err != nil && s.Routes.Value.Queueing() {
			return false, 0, fmt.Errorf("cannot stop %s: %w", revision, err) // waiting would prolong an outage
		}
		var reached bool
		blocker, reached = s.Routing().Reachability(cs).MayRouteToRevision(revision)
		return !reached, pollInterval, nil
	})
	if errors.Is(err, errWaitTimeout) {
		return fmt.Errorf("cannot stop %s: %s", revision, blocker)
	}
	if err != nil {
		return err
	}
	known := st.op.snapshot().Revision(revision).Value
	if err := st.op.awaitReportsAfterElection(ctx, r, slices.Concat(known.Slots, known.Leaving)); err != nil {
		return err
	}
	s := st.op.snapshot()
	rev := s.Revision(revision)
	if len(rev.Value.Slots) == 0 {
		return nil
	}
	evicted := placement.Shrink(rev.Value, 0).ServeUntilStopped(rev.Value.Slots)
	return st.op.commit(ctx, putSlots(rev, evicted), requireUnchanged(service.KindRoutes, st.op.service, s.Routes))
}

// stopWhenUnrouted waits until no gateway may route to a deleted service's revision, then stops it.
func (st *stopper) stopWhenUnrouted(ctx context.Context, r *saga.Run, revision, reason string) error {
	if err := st.evictWhenUnrouted(ctx, r, revision); err != nil {
		return err
	}
	rev := st.op.snapshot().Revision(revision)
	left, err := st.withdrawAndStop(ctx, r, rev.Value, reason)
	if err != nil {
		return err
	}
	if !rev.Value.Template.WritesNetworkVolume() { // the volume's next writer needs the stop confirmed
		left = st.forgetStopsOnLostHosts(left)
	}
	if err := st.op.commit(ctx, putSlots(rev, left)); err != nil {
		return err
	}
	if len(left.Leaving) > 0 {
		return unconfirmedStopError(left.Leaving[0].Host, left.Leaving[0].ID)
	}
	return nil
}

// forgetStopsOnLostHosts gives up on stopping instances whose hosts have been gone for hostLeaseTTL,
// and returns rev without them. If such a host returns, its processes are stopped as unassigned. They need
// no grace period, since they are known to be unwanted.
func (st *stopper) forgetStopsOnLostHosts(rev service.Revision) service.Revision {
	hosts := st.op.clusterState().Hosts
	rev.Leaving = slices.DeleteFunc(slices.Clone(rev.Leaving), func(s service.Slot) bool {
		h, known := hosts[s.Host]
		lost := !h.Connected && h.SinceLastSeen >= hostLeaseTTL || !known && time.Since(st.op.cluster.termStart) >= hostLeaseTTL
		if lost = lost && !h.Kubernetes; lost { // nothing else would delete its pods
			st.op.timers.endStrayGrace(s.ID, rev.UID)
		}
		return lost
	})
	return rev
}

// stopStrays stops processes that are not assigned to any slot, after removing them from the view.
func (st *stopper) stopStrays(ctx context.Context) error {
	strays := planner.StraysToStop(st.op.snapshot(), st.op.clusterState())
	if err := st.reserveRevisionNames(ctx); err != nil {
		return err
	}
	if err := st.withdraw(ctx, nil, strays, "no assignment"); err != nil {
		return err
	}
	err := forEachParallel(st.op.cluster.commands, strays, func(i fleet.Instance) error {
		stop := workload.Stop{Slot: i.Slot, RevisionUID: i.RevisionUID, Reason: "no assignment"}
		if err := st.op.hosts.Stop(ctx, st.op.leadership.Epoch(), i.Host, stop); err != nil {
			return fmt.Errorf("host %s: %w", i.Host, err)
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("cannot stop unassigned instances: %w", err)
	}
	st.op.metrics.repairs.WithLabelValues("strays").Add(float64(len(strays)))
	return nil
}

// reserveRevisionNames records the highest revision number that a running instance has. After a restore, those instances
// are the only trace of it, and a new revision with their name would share their logs.
func (st *stopper) reserveRevisionNames(ctx context.Context) error {
	s := st.op.snapshot()
	catalog, highest := s.Catalog, s.HighestRevisionNumber(st.op.clusterState())
	if !catalog.Exists() || highest <= catalog.Value.LastRevision {
		return nil
	}
	catalog.Value.LastRevision = highest
	return st.op.commit(ctx, putCatalog(catalog))
}

// otherRevisions returns the revisions that may be running, except keepRevision.
func (st *stopper) otherRevisions(keepRevision string) []string {
	s := st.op.snapshot()
	var out []string
	for _, r := range s.Revisions {
		if r.Value.Name != keepRevision && len(r.Value.Slots)+len(r.Value.Leaving) > 0 {
			out = append(out, r.Value.Name)
		}
	}
	for _, p := range s.OtherProcesses(keepRevision, st.op.clusterState()) {
		if !slices.Contains(out, p.RevisionLabel) {
			out = append(out, p.RevisionLabel)
		}
	}
	return out
}

// checkStoppable returns an error if an instance that must stop is on an unreachable host. All of the
// service's instances must stop, except the current ones of keepRevision.
func (st *stopper) checkStoppable(keepRevision string) error {
	w := st.op.clusterState()
	var slots []service.Slot
	for _, rev := range st.op.snapshot().Revisions {
		slots = append(slots, rev.Value.Leaving...)
		if rev.Value.Name != keepRevision {
			slots = append(slots, rev.Value.Slots...)
		}
	}
	for _, p := range st.op.snapshot().OtherProcesses(keepRevision, w) {
		slots = append(slots, service.Slot{ID: p.Slot, Host: p.Host})
	}
	for _, s := range slots {
		if gateway := w.ReachableOnlyVia(s.Host); gateway != "" {
			return fmt.Errorf("cannot start the exclusive handover: host %s is unreachable from the control plane but still connected to gateway %s, "+
				"so instance %s cannot be stopped", s.Host, gateway, s.ID)
		}
		if !w.Hosts[s.Host].Reachable() && !w.IsRetired(s.Host) {
			return unconfirmedStopError(s.Host, s.ID)
		}
	}
	return nil
}

// awaitAllReports gives every host time to report its processes to a new leader. A missing report is
// an error only after a restore from backup, when the store may not list every instance.
func (st *stopper) awaitAllReports(ctx context.Context, r *saga.Run) error {
	var hosts []service.Slot
	for name, h := range st.op.cache.hostRecords() {
		if !h.Value.Retired {
			hosts = append(hosts, service.Slot{Host: name})
		}
	}
	if err := st.op.awaitReportsAfterElection(ctx, r, hosts); err != nil {
		return err
	}
	if err := st.awaitLostHandover(ctx, r); err != nil {
		return err
	}
	s, host := st.op.snapshot(), ""
	if s.Routes.Value.Withheld {
		if missing := st.op.cluster.unreportedHosts(st.op.clusterState()); len(missing) > 0 {
			host = missing[0]
		}
	} else if slices.ContainsFunc(s.Revisions, func(r service.Doc[service.Revision]) bool { return r.Value.Exclusive() }) {
		host = st.op.cluster.hostWithLostRevision(s.Service)
	}
	if host != "" {
		return newFailure(service.FailureHostUnreachable, "%s", unreportedHostAdvice(host))
	}
	return nil
}

// successorReportDelay is the time that a host gets to launch and report the successor of a process that has exited.
const successorReportDelay = 2 * time.Second

// awaitLostHandover waits while a process drains although its slot is not marked to stop. A restore may have lost
// the handover that stops it. Its host then starts a successor, which it does not report until then.
func (st *stopper) awaitLostHandover(ctx context.Context, r *saga.Run) error {
	if !st.op.cluster.wasRestored(st.op.clusterState()) {
		return nil
	}
	draining := false
	var until time.Time
	return st.op.awaitAtMost(ctx, r, st.stopTimeout(""), func() (bool, time.Duration, error) {
		w, slots, wasDraining := st.op.clusterState(), st.op.snapshot().SlotFinder(), draining
		draining = slices.ContainsFunc(w.InstancesOf(st.op.service), func(i fleet.Instance) bool {
			return i.State == fleet.InstanceDraining && slots.IsCurrent(i) && w.Hosts[i.Host].Reachable()
		})
		if draining || wasDraining {
			until = time.Now().Add(successorReportDelay)
		}
		return !time.Now().Before(until), time.Until(until), nil
	})
}

// stopPredecessors stops the instances that rev replaces and waits for them to exit. It leaves out the
// leaving and draining slots on lastHost, which may be "", and returns the commands that stop those.
func (st *stopper) stopPredecessors(ctx context.Context, r *saga.Run, rev service.Revision, lastHost string) (last []workload.Stop, err error) {
	reason := "replaced by " + rev.Name
	spared := service.SlotSet{}
	for _, i := range rev.In(st.op.clusterState()).Outgoing() {
		old := st.op.snapshot().Revision(i.Revision).Value
		isLeaving := slices.ContainsFunc(old.Leaving, func(s service.Slot) bool { return s.ID == i.Slot && s.Host == i.Host })
		if i.Host == lastHost && old.Owns(i) && (isLeaving || i.State == fleet.InstanceDraining) && !spared.Has(i.Slot, i.Host) {
			spared[i.Slot], last = i.Host, append(last, st.stopCommand(old, i.Slot, reason))
		}
	}
	var leaving []fleet.Instance
	for _, old := range st.op.snapshot().Revisions {
		leaving = append(leaving, leavingProcesses(old.Value, st.op.clusterState())...)
	}
	if st.op.snapshot().Routes.Value.Queueing() { // clients keep the address that the successor takes over
		leaving = slices.DeleteFunc(leaving, func(i fleet.Instance) bool { return spared.Has(i.Slot, i.Host) })
	}
	if err := st.withdraw(ctx, r, leaving, reason); err != nil {
		return nil, err
	}
	for _, old := range st.op.snapshot().Revisions {
		others := old.Value
		others.Leaving = slices.DeleteFunc(slices.Clone(others.Leaving), func(s service.Slot) bool { return spared.Has(s.ID, s.Host) })
		if len(others.Leaving) == 0 {
			continue
		}
		left, err := st.stopLeaving(ctx, others, reason)
		if err != nil {
			return nil, err
		}
		if len(left.Leaving) > 0 {
			return nil, unconfirmedStopError(left.Leaving[0].Host, left.Leaving[0].ID)
		}
	}
	return last, st.confirmExits(ctx, r, rev, spared)
}

func slotsOn(host string, slots []service.Slot) []service.Slot {
	return slices.DeleteFunc(slices.Clone(slots), func(s service.Slot) bool { return s.Host != host })
}

// confirmExits waits for the processes that rev replaces to exit, and only then removes their slots, which are all
// that tells a new leader of a process on a silent host. It leaves out the spared slots. All others must have been stopped.
func (st *stopper) confirmExits(ctx context.Context, r *saga.Run, rev service.Revision, spared service.SlotSet) error {
	if err := st.awaitPredecessorExit(ctx, r, rev, spared); err != nil {
		return err
	}
	var writes []any
	for _, old := range st.op.snapshot().Revisions {
		stopped := slices.DeleteFunc(slices.Clone(old.Value.Leaving), func(s service.Slot) bool { return spared.Has(s.ID, s.Host) })
		if running := old.Value.In(st.op.clusterState()).MayStillRun(stopped); len(running) > 0 {
			return unconfirmedStopError(running[0].Host, running[0].ID)
		}
		if len(stopped) > 0 {
			writes = append(writes, putSlots(old, old.Value.RemoveLeaving(stopped)))
		}
	}
	return st.op.commit(ctx, writes...)
}

// awaitPredecessorExit waits for the processes that rev replaces to exit, except those in the spared slots.
// It stops any of them that are not assigned to a slot.
func (st *stopper) awaitPredecessorExit(ctx context.Context, r *saga.Run, rev service.Revision, spared service.SlotSet) error {
	isSpared := func(i fleet.Instance) bool { return spared.Has(i.Slot, i.Host) }
	limit := st.stopTimeout("")
	var left []fleet.Instance
	var lastStop time.Time
	err := st.op.awaitPods(ctx, r, rev.Name, limit, func() (bool, time.Duration, error) {
		w := st.op.clusterState()
		if left = slices.DeleteFunc(rev.In(w).Predecessors(), isSpared); len(left) == 0 {
			return true, 0, nil
		}
		for _, p := range left {
			if w.Expired[p.Host] {
				return false, 0, unconfirmedStopError(p.Host, p.Slot)
			}
		}
		if time.Since(lastStop) < reportTimeout {
			return false, 0, nil
		}
		lastStop = time.Now()
		return false, 0, st.stopStrays(ctx)
	}, func() (string, service.PodWait) {
		return st.op.clusterState().PauseReason(left[0].Host), service.PodWait{}
	})
	if errors.Is(err, errWaitTimeout) {
		return fmt.Errorf("instance %s on host %s did not stop within %s", left[0].Slot, left[0].Host, limit)
	}
	return err
}

// stopTimeout returns how long to wait for all revisions except keepRevision to exit. It includes the
// grace period before unassigned processes are stopped.
func (st *stopper) stopTimeout(keepRevision string) time.Duration {
	limit := commandTimeout
	for _, other := range st.otherRevisions(keepRevision) {
		if rev := st.op.snapshot().Revision(other); rev.Exists() {
			limit = max(limit, rev.Value.Template.StopTime()+commandTimeout)
		}
	}
	return limit + service.StrayGracePeriod
}

// evictOtherRevisions marks all revisions except keepRevision to stop, once no gateway may route to them.
func (st *stopper) evictOtherRevisions(ctx context.Context, r *saga.Run, keepRevision string) error {
	for _, other := range st.otherRevisions(keepRevision) {
		if !st.op.snapshot().Revision(other).Exists() {
			continue
		}
		if err := st.evictWhenUnrouted(ctx, r, other); err != nil {
			return err
		}
	}
	return nil
}

// unconfirmedStopError returns the error for an instance that may still run on an unreachable host.
func unconfirmedStopError(host, slot string) error {
	return newFailure(service.FailureHostUnreachable,
		"host %s is unreachable and may still run instance %s; if it is shut down permanently, "+
			"run `fairlead cluster hosts retire %[1]s`", host, slot)
}

// stopKey identifies a [service.PendingStop] by its first instance.
type stopKey struct{ service, instance string }

// processIDs returns the IDs of the instances that have a process.
func processIDs(instances []fleet.Instance) (ids []string) {
	for _, i := range instances {
		if i.State.HasProcess() {
			ids = append(ids, i.ID)
		}
	}
	return ids
}
