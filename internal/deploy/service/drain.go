package service

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// ErrNoCapacity indicates that hosts are connected, but none accepts new instances.
var ErrNoCapacity = errors.New("no host can accept new instances")

// DrainReason returns why instances must move off the host, or "" if it is not draining.
func (cs *ClusterState) DrainReason(host string) string {
	switch {
	case cs.Hosts[host].Leaving:
		return "shutting down"
	case cs.Draining[host]:
		return "drain requested"
	}
	return ""
}

// UnschedulableReason returns why a reachable host cannot accept new instances, or "" if it can.
func (cs *ClusterState) UnschedulableReason(host string) string {
	return cmp.Or(cs.DrainReason(host), cs.Hosts[host].UnschedulableReason)
}

// volumeHolding returns a volume that keeps t's instances on host despite a requested drain, or "".
func (cs *ClusterState) volumeHolding(t workload.Template, host string) string {
	if h := cs.Hosts[host]; !cs.Draining[host] || h.Leaving || h.Kubernetes {
		return ""
	}
	v, _ := find(t.AllVolumes(), func(v workload.VolumeMount) bool { return cs.HostOfVolume(v.Name) == host })
	return v.Name
}

// findRefuges returns the hosts that r may stay on or return to despite a requested drain, because it is exclusive and
// has failed on every other host that would take it. Its instances stop before their successors start, so it would be down.
func (f hostFilter) findRefuges(r Revision) []string {
	if !r.Exclusive() || len(f.failing) == 0 {
		return nil
	}
	cs, hosts := f.cluster, slices.Clone(r.DrainedFrom)
	for name, h := range cs.Hosts {
		if h.Reachable() && !f.failing[name] && f.rejection(name, 0) == "" {
			return nil
		}
	}
	for _, s := range r.Slots {
		hosts = append(hosts, s.Host)
	}
	return filter(hosts, func(host string) bool { return cs.Draining[host] && !cs.Hosts[host].Leaving && !f.failing[host] })
}

// takesRefugeOn reports whether a draining host is one of [hostFilter.findRefuges].
func (r Revision) takesRefugeOn(host string, cs *ClusterState) bool {
	return r.Exclusive() && cs.Draining[host] && slices.Contains(newHostFilter(r, cs).refuges, host)
}

// FallbackHosts returns the draining hosts that an exclusive service has left, and to which it returns if it fails elsewhere.
func (s *Snapshot) FallbackHosts(cs *ClusterState) (hosts []string) {
	for _, doc := range s.ActiveRevisions() {
		r := doc.Value
		if len(r.DrainedFrom) > 0 && !s.Stopped() && (s.Operations().HasUnfinishedSaga() || r.In(cs).ServingObstacle() != "") {
			hosts = append(hosts, r.DrainedFrom...)
		}
	}
	return hosts
}

// DrainObstacle returns an error if the service has a [Scaling.Shortage], or must stay on a draining host for now.
func (s Scaling) DrainObstacle(cs *ClusterState) error {
	for _, doc := range s.ActiveRevisions() {
		for _, slot := range doc.Value.Slots {
			if name := cs.volumeHolding(doc.Value.Template, slot.Host); name != "" {
				return fmt.Errorf("%w (the data of volume %s is on host %s, which is draining)", ErrNoCapacity, name, slot.Host)
			}
			if doc.Value.takesRefugeOn(slot.Host, cs) {
				return fmt.Errorf("%w (%s has failed on every other host, so it stays on host %s; repair or add a host)", ErrNoCapacity, s.Service, slot.Host)
			}
		}
	}
	if s.Desired.Value.Paused && s.pauseHoldsDrain(cs) {
		return fmt.Errorf("%w; run `fairlead rollout resume %s` or `fairlead abort %[2]s`", errRolloutPaused, s.Service)
	}
	return s.Shortage(cs)
}

var errRolloutPaused = errors.New("instances do not move while their rollout is paused")

// pauseHoldsDrain reports whether a paused operation keeps instances on a draining host. Those of active revisions still
// move, unless the operation has published its routes.
func (s Scaling) pauseHoldsDrain(cs *ClusterState) bool {
	paused, found := find(s.Sagas, func(d Doc[saga.Record]) bool { return d.Value.Open() && s.Operations().PauseReason(d.Value) != "" })
	return found && slices.ContainsFunc(s.Revisions, func(doc Doc[Revision]) bool {
		moves := s.Routes.Value.Saga != paused.Value.ID && s.Catalog.Value.Referenced(doc.Value.Name)
		return !moves && slices.ContainsFunc(doc.Value.Slots, func(slot Slot) bool { return cs.DrainReason(slot.Host) != "" })
	})
}

// maxListedHosts limits the hosts that a message names.
const maxListedHosts = 10

// placementError explains why no host can take an instance. It returns [ErrNoHost], which may be
// transient, or [ErrNoCapacity] with the hosts' reasons.
func (f hostFilter) placementError(slotsByHost map[string]int) error {
	cs := f.cluster
	if f.template.KubernetesRuntime() != "" || cs.OnlyRuntimes {
		return f.runtimeError()
	}
	if cs.MassOutage {
		return ErrMassOutage
	}
	var reason, missed []string // missed hosts could take it, so they come first
	for _, name := range slices.Sorted(maps.Keys(cs.Hosts)) {
		if h := cs.Hosts[name]; h.Reachable() && !h.Leaving && !h.Kubernetes {
			reason = append(reason, fmt.Sprintf("%s: %s", name, f.rejection(name, slotsByHost[name])))
		} else if !h.Reachable() && !h.Kubernetes && !cs.IsRetired(name) && f.rejection(name, slotsByHost[name]) == "" {
			missed = append(missed, name+": unreachable")
		}
	}
	if len(reason) == 0 {
		return ErrNoHost
	}
	reason = append(missed, reason...)
	if more := len(reason) - maxListedHosts; more > 0 {
		reason = append(reason[:maxListedHosts], fmt.Sprintf("and %d more", more))
	}
	return fmt.Errorf("%w (%s)", ErrNoCapacity, strings.Join(reason, "; "))
}

// CheckCapacity returns an error if no ordinary host accepts new instances.
func (cs *ClusterState) CheckCapacity() error {
	for name, h := range cs.Hosts {
		if h.Reachable() && !h.Kubernetes && !cs.MassOutage && cs.UnschedulableReason(name) == "" {
			return nil
		}
	}
	return hostFilter{cluster: cs}.placementError(nil)
}

// SlotsOnDrainingHosts returns the slots to move off draining hosts, or nil if no host accepts new
// instances. If r forbids old and new instances to overlap, slots on unreachable hosts are omitted,
// because their stop cannot be confirmed. So are those that can run on no other host.
func (r Revision) SlotsOnDrainingHosts(cs *ClusterState) []Slot {
	out := filter(r.Slots, func(s Slot) bool {
		return cs.DrainReason(s.Host) != "" && !cs.Lost(s.Host) && (!r.Exclusive() || cs.Hosts[s.Host].Reachable()) &&
			cs.volumeHolding(r.Template, s.Host) == "" && !r.takesRefugeOn(s.Host, cs)
	})
	if len(out) == 0 || r.Template.KubernetesRuntime() != "" || cs.CheckCapacity() != nil {
		return nil
	}
	return out
}

// DrainStatus reports the progress of a drain, or the zero value if the host is not draining.
func (cs *ClusterState) DrainStatus(host string) alert.Alert {
	reason := cs.DrainReason(host)
	if reason == "" {
		return alert.Alert{}
	}
	running := map[string]int{} // process count by service
	h := cs.LatestReport(host)
	for _, i := range slices.Concat(h.Instances, h.Tasks) {
		if i.State != fleet.InstanceExited {
			running[i.Service]++
		}
	}
	if len(running) == 0 {
		if services := cs.StartingElsewhere(host); len(services) > 0 {
			return alert.New("HostDraining", "Waiting for {services} to be ready on another host ({cause}). If that fails, this host is needed again.",
				services, reason)
		}
		return alert.New("HostDrained", "Drain complete: the host runs no instances and accepts no new ones (reason: {cause}).", reason).
			AppendIf(len(h.ManagedVolumes) > 0, " It still has the data of these volumes, so move them before you retire it: {volumes}.", h.ManagedVolumes)
	}
	var counts []string
	err := cs.CheckCapacity()
	if h.Kubernetes {
		err = errors.New("a runtime's workloads move only when they are deployed with another --runtime")
	}
	for _, name := range slices.Sorted(maps.Keys(running)) {
		counts = append(counts, fmt.Sprintf("%s=%d", name, running[name]))
		if err == nil {
			err = cs.Shortage(name)
		}
	}
	if i := slices.IndexFunc(h.VolumeWriters, func(w fleet.VolumeWriter) bool { return !w.Task && cs.Volume(w.Volume).Managed }); i >= 0 && !h.Leaving {
		return volumeBlocksDrain(h.VolumeWriters[i].Volume, h.VolumeWriters).Append(" Instances left per service: {instances}.", counts)
	}
	if err != nil {
		return alert.New("DrainBlocked", "Draining is blocked ({cause}): {error}. Instances left per service: {instances}.", reason, err, counts)
	}
	return alert.New("HostDraining", "Moving instances to other hosts ({cause}). Instances left per service: {instances}.", reason, counts)
}

// volumeBlocksDrain says how to move a managed volume, which keeps its writers on a draining host.
func volumeBlocksDrain(volume string, writers []fleet.VolumeWriter) alert.Alert {
	var stops []string
	for _, w := range writers {
		if w.Volume == volume && !w.Task {
			stops = append(stops, "`fairlead scale "+w.Service+" 0`")
		}
	}
	slices.Sort(stops)
	return alert.New("DrainBlocked", "Draining is blocked by volume {volume}, whose data is on this host. To move it, run {stop}, "+
		"`fairlead volume export {volume} FILE` and `fairlead volume import {volume} FILE --force --host HOST`, then scale up again.",
		volume, slices.Compact(stops))
}
