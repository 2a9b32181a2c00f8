package service

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// RunningRevision answers questions about the processes in the slots of a revision.
type RunningRevision struct {
	Revision
	Cluster *ClusterState
}

// In returns r with its processes as the cluster reports them.
func (r Revision) In(cs *ClusterState) RunningRevision { return RunningRevision{r, cs} }

// SlotDown reports whether the slot's host is reachable and reports no live process in it.
func (r RunningRevision) SlotDown(s Slot) bool {
	isLive := func(i fleet.Instance) bool { return i.State == fleet.InstanceLive }
	return r.Cluster.Hosts[s.Host].Reachable() && !slices.ContainsFunc(r.Processes(s, r.Cluster), isLive)
}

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

// SlotHealth returns the health of one instance, given health check results by instance ID. During a
// restart the slot has two processes, and the healthier one counts.
func (r RunningRevision) SlotHealth(slot Slot, verdicts map[string]InstanceHealth) InstanceHealth {
	best := InstancePending
	for _, i := range r.Processes(slot, r.Cluster) {
		verdict, evaluated := verdicts[i.ID]
		if !evaluated {
			verdict = InstanceHealthy
		}
		switch r.Cluster.ProcessState(i, verdict) {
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

// AllLive reports whether every slot has a live process.
func (r RunningRevision) AllLive() bool {
	return !slices.ContainsFunc(r.Slots, func(s Slot) bool {
		return !slices.ContainsFunc(r.Processes(s, r.Cluster), func(i fleet.Instance) bool { return i.State == fleet.InstanceLive })
	})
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
