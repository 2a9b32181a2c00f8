package placement

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/list"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/volume"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// volumeHolding returns a volume that keeps t's instances on host despite a requested drain, or "".
func volumeHolding(cs *service.ClusterState, t workload.Template, host string) string {
	if h := cs.Hosts[host]; !cs.Draining[host] || h.Leaving || h.Kubernetes {
		return ""
	}
	v, _ := list.Find(t.AllVolumes(), func(v workload.VolumeMount) bool { return volume.HostOf(cs, v.Name) == host })
	return v.Name
}

// findRefuges returns the hosts that r may stay on or return to despite a requested drain, because it is exclusive and
// has failed on every other host that would take it. Its instances stop before their successors start, so it would be down.
func (f hostFilter) findRefuges(r service.Revision) []string {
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
	return list.Filter(hosts, func(host string) bool { return cs.Draining[host] && !cs.Hosts[host].Leaving && !f.failing[host] })
}

// takesRefugeOn reports whether a draining host is one of [hostFilter.findRefuges].
func takesRefugeOn(r service.Revision, host string, cs *service.ClusterState) bool {
	return r.Exclusive() && cs.Draining[host] && slices.Contains(newHostFilter(r, cs).refuges, host)
}

// FallbackHosts returns the draining hosts that an exclusive service has left, and to which it returns if it fails elsewhere.
func FallbackHosts(s *service.Snapshot, cs *service.ClusterState) (hosts []string) {
	for _, doc := range s.ActiveRevisions() {
		r := doc.Value
		if len(r.DrainedFrom) > 0 && !s.Stopped() && (s.Operations().HasUnfinishedSaga() || r.In(cs).ServingObstacle() != "") {
			hosts = append(hosts, r.DrainedFrom...)
		}
	}
	return hosts
}

// DrainObstacle returns an error if the service has a [Shortage], or must stay on a draining host for now.
func DrainObstacle(s service.Scaling, cs *service.ClusterState) error {
	for _, doc := range s.ActiveRevisions() {
		for _, slot := range doc.Value.Slots {
			if name := volumeHolding(cs, doc.Value.Template, slot.Host); name != "" {
				return fmt.Errorf("%w (the data of volume %s is on host %s, which is draining)", ErrNoCapacity, name, slot.Host)
			}
			if takesRefugeOn(doc.Value, slot.Host, cs) {
				return fmt.Errorf("%w (%s has failed on every other host, so it stays on host %s; repair or add a host)", ErrNoCapacity, s.Service, slot.Host)
			}
		}
	}
	if s.Desired.Value.Paused && pauseHoldsDrain(s, cs) {
		return fmt.Errorf("%w; run `fairlead rollout resume %s` or `fairlead abort %[2]s`", ErrRolloutPaused, s.Service)
	}
	return Shortage(s, cs)
}

var ErrRolloutPaused = errors.New("instances do not move while their rollout is paused")

// pauseHoldsDrain reports whether a paused operation keeps instances on a draining host. Those of active revisions still
// move, unless the operation has published its routes.
func pauseHoldsDrain(s service.Scaling, cs *service.ClusterState) bool {
	paused, found := list.Find(s.Sagas, func(d service.Doc[saga.Record]) bool {
		return d.Value.Open() && s.Operations().PauseReason(d.Value) != ""
	})
	return found && slices.ContainsFunc(s.Revisions, func(doc service.Doc[service.Revision]) bool {
		moves := s.Routes.Value.Saga != paused.Value.ID && s.Catalog.Value.Referenced(doc.Value.Name)
		return !moves && slices.ContainsFunc(doc.Value.Slots, func(slot service.Slot) bool { return cs.DrainReason(slot.Host) != "" })
	})
}

// SlotsOnDrainingHosts returns the slots to move off draining hosts, or nil if no host accepts new
// instances. If r forbids old and new instances to overlap, slots on unreachable hosts are omitted,
// because their stop cannot be confirmed. So are those that can run on no other host.
func SlotsOnDrainingHosts(r service.Revision, cs *service.ClusterState) []service.Slot {
	out := list.Filter(r.Slots, func(s service.Slot) bool {
		return cs.DrainReason(s.Host) != "" && !cs.Lost(s.Host) && (!r.Exclusive() || cs.Hosts[s.Host].Reachable()) &&
			volumeHolding(cs, r.Template, s.Host) == "" && !takesRefugeOn(r, s.Host, cs)
	})
	if len(out) == 0 || r.Template.KubernetesRuntime() != "" || CheckCapacity(cs) != nil {
		return nil
	}
	return out
}

// DrainStatus reports the progress of a drain, or the zero value if the host is not draining.
func DrainStatus(cs *service.ClusterState, host string) alert.Alert {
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
	err := CheckCapacity(cs)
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
