package placement

import (
	"fmt"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/list"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// A running saga has the service's worker, and applies operations to slots itself. Otherwise the worker applies whichever the
// planner finds due. This file says what the autoscaler does beside it, and what a scale saga waits for.

// Describe says why a slot is due for op.
func (op SlotOp) Describe(s service.Slot) string {
	switch op {
	case OpStart:
		return fmt.Sprintf("%s is assigned to host %s but is not running there", s.ID, s.Host)
	case OpEndRestart:
		return "the restart of " + s.ID + " was interrupted"
	case OpWithdraw:
		return "the instances that replace " + s.ID + " are ready"
	default:
		return s.ID + " is no longer needed"
	}
}

// AutoscalerOps returns the operations that are due for r, and that the autoscaler applies. It stops the slots that
// it has removed, and stands in for the service's worker while a deploy or a traffic change occupies that.
func AutoscalerOps(s service.Scaling, r service.Revision, cluster func() *service.ClusterState) (ops []SlotOp) {
	standsIn := s.Operations().RolloutRunning()
	if !standsIn && len(r.Leaving) == 0 || !s.AutoscalerPlaces(r) {
		return nil
	}
	cs := cluster()
	if s.AutoscalingSuspended(cs) {
		return nil
	}
	if standsIn && Place(r, UpkeepGoal(s, r, cs), cs).Changed() {
		ops = append(ops, OpPlace)
	}
	mayStop := !s.Operations().InstancesInUseBySaga()
	for _, rule := range []struct {
		op      SlotOp
		allowed bool
	}{
		{OpStart, standsIn && !cs.RecentlyScaled(r.Name)},
		{OpWithdraw, standsIn && mayStop},
		{OpStop, mayStop},
	} {
		if rule.allowed && len(Due(r.In(cs), rule.op)) > 0 {
			ops = append(ops, rule.op)
		}
	}
	return ops
}

// SlotsToAwait returns the slots of r that must be ready before a scale saga finishes. It omits those on hosts that only
// gateways reach. It also omits failing slots that nothing depends on, because they may never recover.
func SlotsToAwait(s service.Scaling, r service.Revision, cs *service.ClusterState) []service.Slot {
	running := r.In(cs)
	failed := func(slot service.Slot) bool { return slotFailed(running, slot) }
	outgoing := r.SlotsAwaitingReplacement()
	draining := slices.ContainsFunc(outgoing, func(old service.Slot) bool { return cs.DrainReason(old.Host) != "" })
	if s.CurrentRollout().Surrenders(r.Name) && !draining {
		return nil
	}
	if !s.Catalog.Value.Serves(r.Name) && !running.HasLiveInstance() && slices.ContainsFunc(r.Slots, failed) {
		return nil // a dead revision without a share must not hold up the others
	}
	skip := SlotsOnDrainingHosts(r, cs)
	if r.Template.KubernetesRuntime() == "" { // a runtime pauses the saga instead
		skip = append(skip, r.SlotsOnPartitionedHosts(cs)...)
	}
	if !r.Exclusive() && !shrinks(r) {
		earlier := r.Slots[:min(len(r.Slots), s.Catalog.Value.Instances)] // added slots come last
		skip = append(skip, list.Filter(earlier, func(slot service.Slot) bool {
			if !failed(slot) {
				return false
			}
			_, awaited := predecessor(r, slot)
			return !awaited
		})...)
	}
	return service.SlotsExcept(r.Slots, skip)
}

// shrinks reports whether a slot is outgoing without a replacement, so that the others must do its work.
func shrinks(r service.Revision) bool {
	return len(r.ReplacedSlots()) < len(r.SlotsAwaitingReplacement())
}
