package controller

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/internal/model/slo"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
)

// Callers is the port to who picks instances by views.
type Callers interface {
	// Follows says that the published view of a service is by the routes of a
	// commit, or of a later one; or why it is not yet.
	Follows(service string, commit uint64) (why string, follows bool)
	// Withdraw says that instances leave by plan: views are to name them no more.
	Withdraw(service string, instances []string)
	// MayPick are the callers who may still pick one of the instances by the views
	// that they hold.
	MayPick(service string, instances []string) routing.Pickers
	// Changed is closed when a view may follow its routes that did not before.
	Changed() <-chan struct{}
}

// nobodyCalls is the port where nobody picks by views.
type nobodyCalls struct{}

func (nobodyCalls) Follows(string, uint64) (string, bool) { return "", true }

func (nobodyCalls) Withdraw(string, []string) {}

func (nobodyCalls) MayPick(string, []string) routing.Pickers { return routing.Pickers{} }

func (nobodyCalls) Changed() <-chan struct{} { return nil }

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
func (j *job) stopWithdrawn(ctx context.Context, r *saga.Run, rev service.Revision, reason string) (service.Revision, error) {
	world := j.world()
	var all []workload.Instance
	for _, s := range rev.Leaving {
		all = append(all, slices.DeleteFunc(slices.Clone(rev.Processes(s.ID, world)), func(i workload.Instance) bool { return i.Host != s.Host })...)
	}
	if err := j.leaveCallers(ctx, r, all, reason); err != nil {
		return rev, err
	}
	return j.stopLeaving(ctx, rev, reason)
}

// leaveCallers has instances that are to stop leave the views, and waits until no
// caller may pick one of them any more, for as long as callers have for that: one
// that never acknowledges must not hold a stop for ever.
func (j *job) leaveCallers(ctx context.Context, r *saga.Run, all []workload.Instance, reason string) error {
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
	defer j.stops.end(j.service, ids[0])
	allowed := routing.MaxExtension - j.extended
	if j.snapshot().Routes.Value.Held() {
		allowed = 0 // gateways are queueing requests, so waiting would prolong an outage
	}
	var extendedAt time.Time // when this stop began to use the extension
	defer func() {
		if !extendedAt.IsZero() {
			j.extended = min(j.extended+time.Since(extendedAt), routing.MaxExtension)
		}
	}()
	deadline := time.Now().Add(withdrawWait)
	var next time.Time // look: much else wakes this wait
	err := j.await(ctx, r, withdrawWait+allowed, func() (bool, time.Duration, error) {
		if left := time.Until(next); left > 0 {
			return false, left, nil
		}
		j.c.cfg.Callers.Withdraw(j.service, ids) // again, as a plane that has not begun does not hear it
		stop.For = j.c.cfg.Callers.MayPick(j.service, ids)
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
		j.stops.set(j.service, stop)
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
	j.c.log.Warn("instances are stopped though not every caller has acknowledged that they leave", "service", j.service, "instances", len(ids), "behind", stop.For.Text())
	return nil
}
