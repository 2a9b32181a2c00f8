package controller

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/internal/model/slo"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
	"github.com/fairlead-platform/fairlead/internal/platform/leader"
)

// stopper stops instances once gateways and clients no longer route to them.
type stopper struct {
	op      *operation
	lead    *leader.Term
	mirror  *mirror
	stops   *stops
	hosts   Hosts
	callers Callers
	metrics *metrics

	extended time.Duration // how much of routing.MaxExtension the operation has used
}

const (
	// withdrawWait is how long a stop waits at most: the view without what is to
	// stop may be published late, and callers have their time from then on, which
	// [Callers] knows.
	withdrawWait = slo.Longest + routing.Grace
	withdrawLook = 50 * time.Millisecond
	manyCallers  = 2000 // of whom all are looked at each time
)

// stopWithdrawn is stopLeaving once callers pick none of what is to stop, or have
// had their time. A nil run is not interrupted meanwhile.
func (st *stopper) stopWithdrawn(ctx context.Context, r *saga.Run, rev service.Revision, reason string) (service.Revision, error) {
	world := st.op.world()
	var all []workload.Instance
	for _, s := range rev.Leaving {
		all = append(all, slices.DeleteFunc(slices.Clone(rev.Processes(s.ID, world)), func(i workload.Instance) bool { return i.Host != s.Host })...)
	}
	if err := st.leaveCallers(ctx, r, all, reason); err != nil {
		return rev, err
	}
	return st.stopLeaving(ctx, rev, reason)
}

// leaveCallers has instances that are to stop leave the views, and waits until no
// caller may pick one of them any more, for as long as callers have for that: one
// that never acknowledges must not hold a stop for ever.
func (st *stopper) leaveCallers(ctx context.Context, r *saga.Run, all []workload.Instance, reason string) error {
	var ids []string
	for _, i := range all {
		if i.State != workload.InstanceExited {
			ids = append(ids, i.ID)
		}
	}
	if len(ids) == 0 {
		return nil
	}
	stop := service.StopWait{Instances: ids, Reason: reason, Until: time.Now().Add(withdrawWait)}
	defer st.stops.end(st.op.service, ids[0])
	allowed := routing.MaxExtension - st.extended
	if st.op.snapshot().Routes.Value.Held() {
		allowed = 0 // gateways are queueing requests, so waiting would prolong an outage
	}
	var extendedAt time.Time // when this stop began to use the extension
	defer func() {
		if !extendedAt.IsZero() {
			st.extended = min(st.extended+time.Since(extendedAt), routing.MaxExtension)
		}
	}()
	deadline := time.Now().Add(withdrawWait)
	var next time.Time // look: much else wakes this wait
	err := st.op.await(ctx, r, withdrawWait+allowed, func() (bool, time.Duration, error) {
		if left := time.Until(next); left > 0 {
			return false, left, nil
		}
		st.callers.Withdraw(st.op.service, ids) // again, as a plane that has not begun does not hear it
		stop.For = st.callers.MayPick(st.op.service, ids)
		if stop.For.Nobody() {
			return true, 0, nil
		}
		if stop.For.Extended && extendedAt.IsZero() {
			extendedAt = time.Now()
			deadline = extendedAt.Add(allowed)
		}
		if !time.Now().Before(deadline) {
			return false, 0, errDeadline
		}
		if stop.For.Why == "" && stop.For.For > 0 {
			stop.Until = time.Now().Add(min(stop.For.For, routing.Grace+allowed))
		}
		if stop.For.Extended && stop.Until.After(deadline) {
			stop.Until = deadline
		}
		st.stops.set(st.op.service, stop)
		look := withdrawLook
		if stop.For.Among > manyCallers {
			look *= 5
		}
		next = time.Now().Add(look)
		return false, look, nil
	})
	if !errors.Is(err, errDeadline) {
		return err
	}
	st.op.log.Warn("instances are stopped though not every caller has acknowledged that they leave", "service", st.op.service, "instances", len(ids), "behind", stop.For.Text())
	return nil
}

// stopLeaving tells the hosts of the revision's leaving slots to stop them, and
// returns the revision without those that are stopped for sure. A host that
// cannot be reached keeps its slots in Leaving, for a later pass; it is an
// error only where it was heard just now. Nobody waits for one that was retired:
// should it return, what it runs is found to be nobody's.
func (st *stopper) stopLeaving(ctx context.Context, rev service.Revision, reason string) (service.Revision, error) {
	ctx, cancel := context.WithTimeout(ctx, commandWait)
	defer cancel()
	world := st.op.world()
	var mu sync.Mutex
	var stopped []string
	err := each(rev.Leaving, func(s service.Slot) error {
		connected := world.Hosts[s.Host].Connected
		if !connected && !world.IsRetired(s.Host) {
			return nil
		}
		if connected {
			err := st.hosts.Stop(ctx, st.lead.Epoch(), s.Host, service.Stop{
				Slot: s.ID, Minted: rev.Minted, Drain: rev.Template.DrainTime(), Reason: reason,
				KeepLogs: st.op.snapshot().RolloutIncomplete(rev),
			})
			if err != nil {
				return fmt.Errorf("host %s did not take the stop of slot %s: %w", s.Host, s.ID, err)
			}
		}
		mu.Lock()
		defer mu.Unlock()
		stopped = append(stopped, s.ID)
		return nil
	})
	for _, id := range stopped {
		rev = rev.Forget(id)
	}
	return rev, err
}

// stopUnrouted stops every slot of a revision that neither the catalog refers
// to nor any gateway may route to, once callers pick none of them. It is no
// error that it may not.
func (st *stopper) stopUnrouted(ctx context.Context, r *saga.Run, name, reason string) error {
	s := st.op.snapshot()
	rev := s.Revision(name)
	if !rev.Exists() || s.Catalog.Value.Referenced(name) || len(rev.Value.Slots)+len(rev.Value.Leaving) == 0 {
		return nil
	}
	if err := st.op.awaitReports(ctx, nil, rev.Value.Slots); err != nil {
		return err
	}
	if why, reached := s.MayRoute(st.op.world()).Revision(name); reached {
		st.op.log.Info("a revision is kept running", "revision", name, "why", why)
		return nil
	}
	rev.Value = rev.Value.Shrink(0)
	bound := []any{putRevision(rev), checkDoc(service.KindCatalog, st.op.service, s.Catalog), checkDoc(service.KindRoutes, st.op.service, s.Routes)}
	if _, err := st.op.apply(ctx, bound...); err != nil {
		return err
	}
	left, err := st.stopWithdrawn(ctx, r, st.op.snapshot().Revision(name).Value, reason)
	rev = st.op.snapshot().Revision(name)
	if len(left.Leaving) != len(rev.Value.Leaving) {
		rev.Value = left
		if _, recorded := st.op.apply(ctx, putRevision(rev)); recorded != nil {
			return errors.Join(err, recorded)
		}
	}
	return err
}

// stopForGood waits until no gateway may route to the revision, then stops it.
func (st *stopper) stopForGood(ctx context.Context, r *saga.Run, name, reason string) error {
	why := ""
	err := st.op.await(ctx, r, publishWait, func() (bool, time.Duration, error) {
		var reached bool
		why, reached = st.op.snapshot().MayRoute(st.op.world()).Revision(name)
		return !reached, settleEvery, nil
	})
	if errors.Is(err, errDeadline) {
		return fmt.Errorf("%s is not stopped: %s", name, why)
	}
	if err != nil {
		return err
	}
	known := st.op.snapshot().Revision(name).Value
	if err := st.op.awaitReports(ctx, r, slices.Concat(known.Slots, known.Leaving)); err != nil {
		return err
	}
	s := st.op.snapshot()
	rev := s.Revision(name)
	if len(rev.Value.Slots) > 0 {
		rev.Value = rev.Value.Shrink(0)
		if _, err := st.op.apply(ctx, putRevision(rev), checkDoc(service.KindRoutes, st.op.service, s.Routes)); err != nil {
			return err
		}
	}
	rev = st.op.snapshot().Revision(name)
	left, err := st.stopWithdrawn(ctx, r, rev.Value, reason)
	if err != nil {
		return err
	}
	rev.Value = left
	if r != nil && r.Record.Kind == service.WorkDelete { // a handover needs the stop confirmed
		rev.Value = st.withoutGone(left)
	}
	if _, err := st.op.apply(ctx, putRevision(rev)); err != nil {
		return err
	}
	if len(rev.Value.Leaving) > 0 {
		return stopUnconfirmed(rev.Value.Leaving[0].Host, rev.Value.Leaving[0].ID)
	}
	return nil
}

// withoutGone forgets slots on hosts whose own lease has ended: when such a
// host returns, what it still runs is found to be nobody's, and stopped.
func (st *stopper) withoutGone(rev service.Revision) service.Revision {
	hosts := st.op.world().Hosts
	rev.Leaving = slices.DeleteFunc(slices.Clone(rev.Leaving), func(s service.Slot) bool {
		h, known := hosts[s.Host]
		if !known {
			return time.Since(st.op.cluster.began) >= hostGone
		}
		return !h.Connected && h.Silent >= hostGone
	})
	return rev
}

// endStrays tells hosts to end processes that no record asks for, once callers
// pick none of them.
func (st *stopper) endStrays(ctx context.Context) error {
	strays := st.op.snapshot().Strays(st.op.world())
	if err := st.leaveCallers(ctx, nil, strays, "nobody asked for it"); err != nil {
		return err
	}
	err := each(strays, func(i workload.Instance) error {
		return st.hosts.Stop(ctx, st.lead.Epoch(), i.Host, service.Stop{Slot: i.Slot, Minted: i.Minted, Reason: "nobody asked for it"})
	})
	if err != nil {
		return fmt.Errorf("cannot stop what nobody asked for: %w", err)
	}
	st.metrics.repairs.WithLabelValues("strays").Add(float64(len(strays)))
	return nil
}

// others are the revisions beside the named one that may run.
func (st *stopper) others(name string) []string {
	s := st.op.snapshot()
	var out []string
	for _, r := range s.Revisions {
		if r.Value.Name != name && len(r.Value.Slots)+len(r.Value.Leaving) > 0 {
			out = append(out, r.Value.Name)
		}
	}
	for _, p := range s.Beside(name, st.op.world()) {
		if !slices.Contains(out, p.Of) {
			out = append(out, p.Of)
		}
	}
	return out
}

// stoppable refuses to hold requests for the end of what cannot be told to end.
func (st *stopper) stoppable(name string) error {
	w := st.op.world()
	var slots []service.Slot
	for _, rev := range st.op.snapshot().Revisions {
		slots = append(slots, rev.Value.Leaving...)
		if rev.Value.Name != name {
			slots = append(slots, rev.Value.Slots...)
		}
	}
	for _, p := range st.op.snapshot().Beside(name, w) {
		slots = append(slots, service.Slot{ID: p.Slot, Host: p.Host})
	}
	for _, s := range slots {
		if gateway := w.CutOff(s.Host); gateway != "" {
			return fmt.Errorf("the exclusive handover does not begin while host %s is not heard and polls gateway %s: it runs slot %s", s.Host, gateway, s.ID)
		}
		if !w.Hosts[s.Host].Heard() && !w.IsRetired(s.Host) {
			return stopUnconfirmed(s.Host, s.ID)
		}
	}
	return nil
}

// awaitAllReports gives every host time to report its processes to a new leader. After a restore
// the store does not show where the service runs, so a missing report is a failure.
func (st *stopper) awaitAllReports(ctx context.Context, r *saga.Run) error {
	var hosts []service.Slot
	for _, name := range st.mirror.hostNames() {
		if !st.mirror.retired(name) {
			hosts = append(hosts, service.Slot{Host: name})
		}
	}
	if err := st.op.awaitReports(ctx, r, hosts); err != nil || !st.op.snapshot().Routes.Value.Withheld {
		return err
	}
	if missing := st.op.cluster.unreportedHosts(st.op.world()); len(missing) > 0 {
		return failure(service.FailureHostUnreachable, "%s", unreportedText(missing[0]))
	}
	return nil
}

// stopPredecessors stops the service's leaving slots and waits until no process runs outside
// rev's slots. Every assignment of an exclusive service passes through it, so an operation cannot
// overlap processes even when it follows one that was interrupted.
func (st *stopper) stopPredecessors(ctx context.Context, r *saga.Run, rev service.Revision) error {
	if err := st.awaitAllReports(ctx, r); err != nil {
		return err
	}
	for _, old := range st.op.snapshot().Revisions {
		if len(old.Value.Leaving) == 0 {
			continue
		}
		var err error
		if old.Value, err = st.stopWithdrawn(ctx, r, old.Value, "replaced"); err != nil {
			return err
		}
		if left := old.Value.Leaving; len(left) > 0 {
			return stopUnconfirmed(left[0].Host, left[0].ID)
		}
		if _, err := st.op.apply(ctx, essential{}, putRevision(old)); err != nil {
			return err
		}
	}
	return st.awaitExit(ctx, r, rev)
}

// awaitExit waits for rev's predecessors to exit, and stops those that belong to no slot.
func (st *stopper) awaitExit(ctx context.Context, r *saga.Run, rev service.Revision) error {
	limit := st.stopWithin("")
	var left []workload.Instance
	var lastStop time.Time
	err := st.op.await(ctx, r, limit, func() (bool, time.Duration, error) {
		w := st.op.world()
		if left = rev.Predecessors(w); len(left) == 0 {
			return true, 0, nil
		}
		for _, p := range left {
			if w.Gone[p.Host] {
				return false, 0, stopUnconfirmed(p.Host, p.Slot)
			}
		}
		if time.Since(lastStop) < reportWait {
			return false, 0, nil
		}
		lastStop = time.Now()
		return false, 0, st.endStrays(ctx)
	})
	if errors.Is(err, errDeadline) {
		return fmt.Errorf("slot %s on host %s has not stopped within %s", left[0].Slot, left[0].Host, limit)
	}
	return err
}

// stopWithin is how long what runs beside the named revision is given to end.
// What no slot asks for counts as nobody's only after a while.
func (st *stopper) stopWithin(name string) time.Duration {
	limit := commandWait
	for _, other := range st.others(name) {
		if rev := st.op.snapshot().Revision(other); rev.Exists() {
			limit = max(limit, rev.Value.Template.DrainTime()+commandWait)
		}
	}
	return limit + service.StrayAfter
}

// stopOthers stops what runs beside the named revision, once no gateway may
// route there, and waits for the end of its processes.
func (st *stopper) stopOthers(ctx context.Context, r *saga.Run, name string) error {
	for _, other := range st.others(name) {
		if !st.op.snapshot().Revision(other).Exists() {
			continue
		}
		if err := st.stopForGood(ctx, r, other, "it gives way to "+name); err != nil {
			return err
		}
	}
	return st.stopPredecessors(ctx, r, st.op.snapshot().Revision(name).Value)
}

func stopUnconfirmed(host, slot string) error {
	return failure(service.FailureHostUnreachable,
		"host %s is unreachable and may still run slot %s; if it is shut down permanently, "+
			"run `fairlead hosts retire %[1]s`", host, slot)
}
