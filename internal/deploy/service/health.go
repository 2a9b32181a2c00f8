package service

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// InstanceHealth classifies one desired instance. Higher values are better.
type InstanceHealth int

const (
	InstancePending    InstanceHealth = iota // not running
	InstanceStarting                         // running, but not ready yet
	InstanceCrashing                         // in a crash loop
	InstanceUnhealthy                        // failing its health checks
	InstanceOverridden                       // taken out of rotation by an operator
	InstanceStandby                          // not ready, in a service that follows readiness
	InstanceUnknown                          // in rotation, without recent evidence that it can serve
	InstanceDoubted                          // in rotation, although requests fail, because nothing else confirms that
	InstanceOnTrial                          // ejected for its requests, and being tested with a few
	InstanceHealthy
)

// Health summarizes a service's instances for status output. Each desired instance is in exactly one
// of the six counts.
type Health struct {
	Healthy, Unhealthy, Overridden, Unreachable, Pending, Unknown int
	// Starting counts the pending instances that are running.
	Starting int
	// Waking counts the starting instances of a service that has slept, until they fail or are overdue.
	Waking int
	// Recovering counts the unhealthy instances that receive requests: they are on trial, or have stayed live since a crash loop.
	Recovering int
	// Standby counts the instances that wait to become ready, as the policy allows. They are not desired
	// instances.
	Standby int
	// Dormant counts the slots that wait for a request. They are not desired instances.
	Dormant int
	// UnreachableHosts are the hosts of the unreachable instances or, if it is stopped, of those that may still run. They are sorted.
	UnreachableHosts []string
	// HostRevoked is true if a desired instance is on a revoked host. It counts as pending.
	HostRevoked bool
	// IdentityRevoked is true if clients refuse a desired instance, because it serves mutual TLS with a
	// revoked identity. It counts as unhealthy.
	IdentityRevoked bool
	// CrashLoop is true if a desired instance is in a crash loop. It counts as unhealthy.
	CrashLoop bool
	// FailuresUnconfirmed is true if an instance counts as unknown because some of its requests fail.
	FailuresUnconfirmed bool
	// ServesDespiteProbes is true if an instance that only probes call unhealthy serves requests. ProbersCutOff is
	// true if one has probers that reach none of their targets.
	ServesDespiteProbes, ProbersCutOff bool
	// Observed is false if this control plane has no current information about the instances.
	Observed bool
	// Restoring is true after a restore from backup, until the restored routes are published. Clients
	// may then be using instances other than the counted ones.
	Restoring bool
	// SourceUnreadable is true if some of the counts are those that a source last reported.
	SourceUnreadable bool
	// NoRevision is true if no revision has traffic yet.
	NoRevision bool
	// Stopped is true if the workload has no instances because its count is zero. Idle is true for an autoscaled
	// pool that has none for lack of tasks.
	Stopped, Idle bool
	// Exiting is true if the workload is stopped, but a reachable host still has a process of it.
	Exiting bool
	// NoneEligible is true if health results exist, and none of them shows a healthy instance.
	NoneEligible bool
}

// Add counts one desired instance.
func (h *Health) Add(i InstanceHealth) {
	switch i {
	case InstanceHealthy:
		h.Healthy++
	case InstanceUnhealthy, InstanceCrashing:
		h.Unhealthy++
		h.CrashLoop = h.CrashLoop || i == InstanceCrashing
	case InstanceOverridden:
		h.Overridden++
	case InstanceUnknown:
		h.Unknown++
	case InstanceDoubted:
		h.Unknown++
		h.FailuresUnconfirmed = true
	case InstanceOnTrial:
		h.Unhealthy++
		h.Recovering++
	case InstanceStandby:
		h.Standby++
	case InstanceStarting:
		h.Pending++
		h.Starting++
	default:
		h.Pending++
	}
}

// Desired returns the number of instances that should be serving.
func (h *Health) Desired() int {
	return h.Healthy + h.Unhealthy + h.Overridden + h.Unreachable + h.Pending + h.Unknown
}

// recoveringAfter is how long a process must be live after a crash loop before its service no longer counts as down.
const recoveringAfter = 5 * time.Second

// DeployedHealth computes the health of the revisions that have traffic. Instances on hosts that may still
// be looking for a new leader count as unknown. verdicts is keyed by instance ID. A live instance without a
// verdict counts as healthy. revoked is true if the service's identity is revoked.
func DeployedHealth(c Catalog, revisions []Revision, cs *ClusterState, verdicts map[string]InstanceHealth, revoked bool) Health {
	h := Health{Observed: true, NoRevision: true, NoneEligible: len(verdicts) > 0}
	for _, v := range verdicts {
		h.NoneEligible = h.NoneEligible && v < InstanceUnknown
	}
	recovering := func(i fleet.Instance) bool {
		verdict, evaluated := verdicts[i.ID]
		return i.State == fleet.InstanceLive && cs.LiveFor(i) >= recoveringAfter && (!evaluated || verdict >= InstanceUnknown)
	}
	for _, r := range revisions {
		if !c.Serves(r.Name) {
			continue
		}
		waking := func(i fleet.Instance) bool {
			return c.Autoscaling.ScalesToZero() && i.Sleep > 0 && i.State.HasProcess() && i.EarlyExits == 0 &&
				cs.Now.Sub(timeOfULID(i.ID)) < r.Template.EffectiveReadyTimeout()
		}
		h.NoRevision = false
		h.Stopped = len(r.Slots) == 0 && c.Instances == 0 &&
			!slices.ContainsFunc(revisions, func(r Revision) bool { return r.State == RevisionPending && len(r.Slots) > 0 })
		h.Idle = len(r.Slots) == 0 && r.Template.Kind == workload.PoolWorkload && c.Autoscaling.ScalesToZero()
		slots := r.Slots
		if len(r.In(cs).SlotsIn(SlotOutgoing)) > 0 {
			slots = r.ActiveSlots()
		}
		for _, slot := range slots {
			if revoked && r.Template.MTLS {
				h.Unhealthy++
				h.IdentityRevoked = true
				continue
			}
			if cs.Revoked[slot.Host] && !cs.IsRetired(slot.Host) {
				h.Pending++
				h.HostRevoked = true
				continue
			}
			if cs.AwaitsHost(slot.Host) {
				h.Unknown++
				continue
			}
			if cs.HostUnreachable(slot.Host) {
				h.Unreachable++
				h.UnreachableHosts = append(h.UnreachableHosts, slot.Host)
				continue
			}
			// The leader has no reports from a host that only a gateway reaches. Nor does the gateway prove for long that the
			// host is up, because it keeps the connection of a vanished host until that times out.
			health, viaGateway := r.In(cs).SlotHealth(slot, verdicts), cs.ReachableOnlyVia(slot.Host) != ""
			silent := viaGateway && cs.Hosts[slot.Host].SinceLastSeen >= fleet.UnreachableAfter
			if silent && (health <= InstanceStarting || health == InstanceHealthy) {
				h.addUnreported(slot)
			} else if health <= InstanceStarting && c.Sleep.Asleep() && len(r.Processes(slot, cs)) > 0 {
				h.Dormant++
			} else if health <= InstanceStarting && viaGateway {
				h.addUnreported(slot)
			} else {
				h.Add(health)
				if health == InstanceStarting && slices.ContainsFunc(r.Processes(slot, cs), waking) {
					h.Waking++
				}
				if health == InstanceCrashing && slices.ContainsFunc(r.Processes(slot, cs), recovering) {
					h.Recovering++
				}
			}
		}
	}
	if h.Desired()+h.Dormant+h.Standby == 0 && !h.NoRevision && !h.Stopped && !h.Idle {
		h.addUnattendedHandover(revisions, cs)
	}
	for i := 0; h.Stopped && i < len(revisions); i++ {
		h.UnreachableHosts = append(h.UnreachableHosts, revisions[i].hostsWithUnconfirmedStops(cs)...)
		h.Exiting = h.Exiting || revisions[i].hasProcess(cs)
	}
	slices.Sort(h.UnreachableHosts)
	h.UnreachableHosts = slices.Compact(h.UnreachableHosts)
	return h
}

// addUnattendedHandover counts the new instances of an exclusive handover whose hosts are out of contact. Such a
// host completes or undoes the handover by itself, so one of the revisions may be serving.
func (h *Health) addUnattendedHandover(revisions []Revision, cs *ClusterState) {
	for _, r := range revisions {
		for _, slot := range r.Slots {
			if cs.HostUnreachable(slot.Host) || cs.ReachableOnlyVia(slot.Host) != "" {
				h.addUnreported(slot)
			}
		}
	}
}

// addUnreported counts an instance that its host may have started since its last report.
func (h *Health) addUnreported(slot Slot) {
	h.Unreachable, h.UnreachableHosts, h.NoneEligible = h.Unreachable+1, append(h.UnreachableHosts, slot.Host), false
}

// SlotHealth returns the health of one instance, given health check results by instance ID. During a
// restart the slot has two processes, and the healthier one counts.
func (r RunningRevision) SlotHealth(slot Slot, verdicts map[string]InstanceHealth) InstanceHealth {
	best := InstancePending
	for _, i := range r.Processes(slot, r.cluster) {
		verdict, evaluated := verdicts[i.ID]
		if !evaluated {
			verdict = InstanceHealthy
		}
		switch r.cluster.ProcessState(i, verdict) {
		case fleet.InstanceLive:
			best = max(best, verdict, InstanceStarting)
		case fleet.InstanceStarting:
			best = max(best, InstanceStarting)
		case fleet.InstanceUnhealthy:
			best = max(best, InstanceUnhealthy)
		case InstanceOnStandby:
			best = max(best, InstanceStandby)
		case InstanceCrashLoop:
			best = max(best, InstanceCrashing)
		}
	}
	return best
}

// HostUnreachable reports whether a host that should be running is in contact with neither the
// control plane nor a gateway.
func (cs *ClusterState) HostUnreachable(host string) bool {
	h := cs.Hosts[host]
	return !h.Reachable() && !h.Left && !cs.IsRetired(host) && !cs.Revoked[host] && cs.ReachableOnlyVia(host) == ""
}

// AwaitsHost reports whether a new leader has not heard from a host, and it is too early to call that a fault.
func (cs *ClusterState) AwaitsHost(host string) bool {
	h := cs.Hosts[host]
	return cs.HostsArriving && cs.HostUnreachable(host) || h.Reachable() && !h.Reported
}

// States that ProcessState returns in addition to those that hosts report.
const (
	InstanceCrashLoop       fleet.InstanceState = "crash-loop"
	InstanceOnStandby       fleet.InstanceState = "standby"
	InstanceHostUnreachable fleet.InstanceState = "host-unreachable"
	InstanceHostRetired     fleet.InstanceState = "host-retired"
	InstanceHostRevoked     fleet.InstanceState = "host-revoked"
)

// ProcessState returns i's state for display, or its host's state if the report may be outdated.
// verdict is discovery's assessment of the instance.
func (cs *ClusterState) ProcessState(i fleet.Instance, verdict InstanceHealth) fleet.InstanceState {
	switch {
	case i.State == fleet.InstanceExited && !cs.crashLooping(i):
	case cs.IsRetired(i.Host):
		return InstanceHostRetired
	case cs.Revoked[i.Host]:
		return InstanceHostRevoked
	case cs.HostUnreachable(i.Host):
		return InstanceHostUnreachable
	case i.State == fleet.InstanceDraining, i.State == fleet.InstanceDormant:
	case cs.crashLooping(i):
		return InstanceCrashLoop
	case verdict == InstanceStandby && i.AwaitsReadiness:
		return InstanceOnStandby
	case verdict == InstanceUnhealthy:
		return fleet.InstanceUnhealthy
	}
	return i.State
}

// States that RevisionState returns in place of [RevisionServing]. They are never stored.
const (
	RevisionActive  RevisionState = "active"  // has a share of the traffic or a tag
	RevisionStandby RevisionState = "standby" // deployed, but receives no requests
)

// RevisionState returns r's state for display.
func (c Catalog) RevisionState(r Revision) RevisionState {
	routed := func(p TrafficShare) bool { return p.Revision == r.Name && (p.Percent > 0 || p.Tag != "") }
	switch {
	case r.State != RevisionServing:
		return r.State
	case slices.ContainsFunc(c.Traffic, routed):
		return RevisionActive
	}
	return RevisionStandby
}
