package health

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// recoveringAfter is how long a process must be live after a crash loop before its service no longer counts as down.
const recoveringAfter = 5 * time.Second

// OfDeployed computes the health of the revisions that have traffic. verdicts is keyed by instance ID, and a live instance
// without one counts as healthy. revoked is true if the service's identity is revoked.
func OfDeployed(
	c service.Catalog, revisions []service.Revision, cs *service.ClusterState, verdicts map[string]service.InstanceHealth, revoked bool,
) Summary {
	n := census{catalog: &c, cluster: cs, verdicts: verdicts, revoked: revoked}
	n.Summary = Summary{Observed: true, NoRevision: true, NoneEligible: noneEligible(verdicts)}
	for _, r := range revisions {
		if !c.Serves(r.Name) {
			continue
		}
		empty := len(r.Slots) == 0
		n.NoRevision = false
		n.Stopped = empty && c.Instances == 0 && !slices.ContainsFunc(revisions, isStarting)
		n.Idle = empty && r.Template.Kind == workload.PoolWorkload && c.Autoscaling.ScalesToZero()
		n.addRevision(r.In(cs))
	}
	switch {
	case n.Stopped:
		n.addUnfinishedStops(revisions)
	case n.NoRevision, n.Idle:
	case n.Desired()+n.Dormant+n.Standby == 0:
		n.addUnattendedHandover(revisions)
	}
	slices.Sort(n.UnreachableHosts)
	n.UnreachableHosts = slices.Compact(n.UnreachableHosts)
	return n.Summary
}

func noneEligible(verdicts map[string]service.InstanceHealth) bool {
	for _, v := range verdicts {
		if v >= service.InstanceUnknown {
			return false
		}
	}
	return len(verdicts) > 0
}

func isStarting(r service.Revision) bool {
	return r.State == service.RevisionPending && len(r.Slots) > 0
}

// census is a summary in the making.
type census struct {
	Summary
	catalog  *service.Catalog
	cluster  *service.ClusterState
	verdicts map[string]service.InstanceHealth
	revoked  bool
}

func (n *census) addRevision(r service.RunningRevision) {
	slots := r.Slots
	if len(placement.SlotsIn(r, placement.SlotOutgoing)) > 0 {
		slots = r.ActiveSlots()
	}
	for _, slot := range slots {
		n.addSlot(&r, slot)
	}
}

// addSlot counts a slot by the state of its host or, if that is in contact, by its processes.
func (n *census) addSlot(r *service.RunningRevision, slot service.Slot) {
	switch cs := n.cluster; {
	case n.revoked && r.Template.MTLS:
		n.Unhealthy++
		n.IdentityRevoked = true
	case cs.Revoked[slot.Host] && !cs.IsRetired(slot.Host):
		n.Pending++
		n.HostRevoked = true
	case cs.AwaitsHost(slot.Host):
		n.Unknown++
	case cs.HostUnreachable(slot.Host):
		n.Unreachable++
		n.UnreachableHosts = append(n.UnreachableHosts, slot.Host)
	default:
		n.addReported(r, slot)
	}
}

// addReported counts a slot by its host's last report. That is outdated if only a gateway reaches the host. Nor does the
// gateway prove for long that the host is up, because it keeps the connection of a vanished host until that times out.
func (n *census) addReported(r *service.RunningRevision, slot service.Slot) {
	cs := n.cluster
	health, processes := r.SlotHealth(slot, n.verdicts), r.Processes(slot, cs)
	notUp := health <= service.InstanceStarting
	outdated := cs.ReachableOnlyVia(slot.Host) != ""
	mayHaveVanished := outdated && cs.Hosts[slot.Host].SinceLastSeen >= fleet.UnreachableAfter

	switch {
	case mayHaveVanished && (notUp || health == service.InstanceHealthy):
		n.addUnreported(slot)
	case notUp && n.catalog.Sleep.Asleep() && len(processes) > 0:
		n.Dormant++
	case notUp && outdated:
		n.addUnreported(slot)
	case health == service.InstanceStarting && n.wakes(processes, r.Template.EffectiveReadyTimeout()):
		n.Add(health)
		n.Waking++
	case health == service.InstanceCrashing && slices.ContainsFunc(processes, n.recovers):
		n.Add(health)
		n.Recovering++
	default:
		n.Add(health)
	}
}

// wakes reports whether one of the processes is starting after a sleep, and has neither failed nor become overdue.
func (n *census) wakes(processes []fleet.Instance, timeout time.Duration) bool {
	return n.catalog.Autoscaling.ScalesToZero() && slices.ContainsFunc(processes, func(i fleet.Instance) bool {
		woken := i.Sleep > 0 && i.State.HasProcess()
		return woken && i.EarlyExits == 0 && n.cluster.Now.Sub(service.TimeOfULID(i.ID)) < timeout
	})
}

// recovers reports whether a process has stayed live and in rotation since a crash loop.
func (n *census) recovers(i fleet.Instance) bool {
	verdict, evaluated := n.verdicts[i.ID]
	inRotation := !evaluated || verdict >= service.InstanceUnknown
	return inRotation && i.State == fleet.InstanceLive && n.cluster.LiveFor(i) >= recoveringAfter
}

// addUnattendedHandover counts the new instances of an exclusive handover whose hosts are out of contact. Such a
// host completes or undoes the handover by itself, so one of the revisions may be serving.
func (n *census) addUnattendedHandover(revisions []service.Revision) {
	for _, r := range revisions {
		for _, slot := range r.Slots {
			if n.cluster.HostUnreachable(slot.Host) || n.cluster.ReachableOnlyVia(slot.Host) != "" {
				n.addUnreported(slot)
			}
		}
	}
}

// addUnreported counts an instance that its host may have started since its last report.
func (n *census) addUnreported(slot service.Slot) {
	n.Unreachable++
	n.UnreachableHosts = append(n.UnreachableHosts, slot.Host)
	n.NoneEligible = false
}

// addUnfinishedStops notes where a stopped workload still runs, or may.
func (n *census) addUnfinishedStops(revisions []service.Revision) {
	for _, r := range revisions {
		n.UnreachableHosts = append(n.UnreachableHosts, r.HostsWithUnconfirmedStops(n.cluster)...)
		n.Exiting = n.Exiting || hasProcess(r, n.cluster)
	}
}

// hasProcess reports whether a reachable host has one of r's processes, or has just returned and may have one.
func hasProcess(r service.Revision, cs *service.ClusterState) bool {
	runs := func(i fleet.Instance) bool { return r.Owns(i) && i.State.HasProcess() && cs.Hosts[i.Host].Reachable() }
	unreported := func(s service.Slot) bool { return cs.Hosts[s.Host].Reachable() && !cs.Hosts[s.Host].Reported }
	return slices.ContainsFunc(cs.InstancesOf(r.Service), runs) || slices.ContainsFunc(r.Leaving, unreported)
}
