package service

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// Errors of [ClusterState.CheckVolumeHost].
var (
	// ErrVolumeElsewhere means that placing the instance again would choose another host.
	ErrVolumeElsewhere = errors.New("its data belongs on another host")
	// ErrVolumeHostAway means that the check must be repeated once the host has connected.
	ErrVolumeHostAway = errors.New("the host is not connected")
)

// Reasons why the data of a managed volume is not available.
const (
	VolumeHostUnreachable = "HostUnreachable"
	VolumeHostRetired     = "HostRetired"
	VolumeDataMissing     = "DataMissing"  // its host had it, and no longer does
	VolumeCopyConflict    = "CopyConflict" // see [Volume.Rival]
)

// VolumeUnusedCopy marks data that a host has, although the volume is on another.
const VolumeUnusedCopy = "UnusedCopy"

// HostOfVolume returns the host that must run everything that mounts the named volume. It returns "" if the
// volume is new, or if any host that declares it will do.
func (cs *ClusterState) HostOfVolume(name string) string { return cs.Volume(name).Host }

// IsNewVolume reports whether nothing is known of the named volume, so that its first use creates it.
func (cs *ClusterState) IsNewVolume(name string) bool {
	v := cs.Volume(name)
	return v.Host == "" && !v.Declared && workload.CanManageVolume(name) && cs.DoubtfulVolumes()[name] == ""
}

// HasNewVolume reports whether t mounts a volume whose host has yet to be chosen.
func (cs *ClusterState) HasNewVolume(t workload.Template) bool {
	return slices.ContainsFunc(t.AllVolumes(), func(v workload.VolumeMount) bool { return cs.IsNewVolume(v.Name) })
}

// VolumeProblem returns the reason why the data of a volume that is tied to a host is not available, or "".
func (cs *ClusterState) VolumeProblem(name string) string {
	switch v := cs.Volume(name); {
	case v.Host == "":
		return ""
	case cs.IsRetired(v.Host):
		return VolumeHostRetired
	case !cs.Hosts[v.Host].Connected:
		return VolumeHostUnreachable
	case !v.Created.IsZero() && !slices.Contains(cs.Hosts[v.Host].ManagedVolumes, name) && !slices.Contains(cs.Hosts[v.Host].Volumes, name):
		return VolumeDataMissing
	case v.Rival != "":
		return VolumeCopyConflict
	}
	return ""
}

// LostDataHint tells the user what to do about the named volume, if its data cannot be used again.
func (v Volume) LostDataHint(name string) string {
	if !v.Managed {
		return RetiredVolumeHint
	}
	return workload.LostVolumeHint(name)
}

// CopiesOfVolume returns the sorted names of the connected hosts, other than home, that have data for the named volume.
func (cs *ClusterState) CopiesOfVolume(name, home string) (hosts []string) {
	for host, h := range cs.Hosts {
		if host != home && h.Connected && slices.Contains(h.ManagedVolumes, name) {
			hosts = append(hosts, host)
		}
	}
	slices.Sort(hosts)
	return hosts
}

// LostDataHint is like [Volume.LostDataHint], but points to a copy if there is one. It names the last, which is the one
// that takes the place of a deleted volume.
func (cs *ClusterState) LostDataHint(name string) string {
	v := cs.Volume(name)
	if cs.VolumeProblem(name) == VolumeCopyConflict {
		return fmt.Sprintf("the copy on host %s is newer if the volume was moved there after the restored backup, so delete neither. "+
			"Compare volumes/%s in the data directories of %s and %[1]s. Then stop its workloads, and move the outdated one out of that "+
			"directory, or retire its host if the disk is read-only", v.Rival, name, v.Host)
	}
	if copies := cs.CopiesOfVolume(name, v.Host); v.Managed && len(copies) > 0 {
		return fmt.Sprintf("host %s has a copy, which is current if the volume was moved there after a restored backup. To use that copy, run "+
			"`fairlead volume delete %s --force`, which forgets only the missing data. To overwrite it, run "+
			"`fairlead volume import %[2]s FILE --force --host %[1]s`", copies[len(copies)-1], name)
	}
	for _, host := range slices.Sorted(maps.Keys(cs.Hosts)) {
		if v.Managed && host != v.Host && !cs.Hosts[host].Reachable() && !cs.Retired[host] {
			return fmt.Sprintf("if you restored a backup from before a move, first reconnect host %s, which may have it. Otherwise %s",
				host, v.LostDataHint(name))
		}
	}
	return v.LostDataHint(name)
}

func (cs *ClusterState) checkDataPresent(name string) error {
	switch host := cs.HostOfVolume(name); cs.VolumeProblem(name) {
	case VolumeDataMissing:
		return fmt.Errorf("host %s no longer has the data of volume %s: %s", host, name, cs.LostDataHint(name))
	case VolumeCopyConflict:
		return fmt.Errorf("the data of volume %s on host %s may be outdated: %s", name, host, cs.LostDataHint(name))
	}
	return nil
}

// CheckVolumeHost returns an error unless host has the data of each of t's volumes, or was chosen to create it.
// It must precede every command that starts an instance, because a host creates a volume that it does not know.
func (cs *ClusterState) CheckVolumeHost(t workload.Template, host string) error {
	for _, m := range t.AllVolumes() {
		switch v := cs.Volume(m.Name); {
		case v.Host != "" && v.Host != host && (v.Managed || m.SingleWriter()):
			return fmt.Errorf("cannot use volume %s on host %s: %w (%s)", m.Name, host, ErrVolumeElsewhere, v.Host)
		case !workload.CanManageVolume(m.Name):
		case !cs.Hosts[host].Connected: // it may return without its data
			return fmt.Errorf("cannot use volume %s on host %s: %w", m.Name, host, ErrVolumeHostAway)
		case cs.IsNewVolume(m.Name):
			return fmt.Errorf("volume %s does not exist yet; it is created when a workload that mounts it is deployed or run", m.Name)
		case !v.Managed && !slices.Contains(cs.Hosts[host].Volumes, m.Name):
			return fmt.Errorf("missing volume: start host %s with --volume %s=DIR", host, m.Name)
		}
		if err := cs.checkDataPresent(m.Name); err != nil {
			return err
		}
	}
	return nil
}

// SlotsAwayFromVolumes returns the slots that were placed before a managed volume of t got another host.
func (cs *ClusterState) SlotsAwayFromVolumes(t workload.Template, slots []Slot) []Slot {
	return filter(slots, func(s Slot) bool {
		return slices.ContainsFunc(t.AllVolumes(), func(m workload.VolumeMount) bool {
			v := cs.Volume(m.Name)
			return v.Managed && v.Host != s.Host
		})
	})
}

// UnrecordedSlots returns the slots on host that run r, and were added after r's record was backed up.
func (r Revision) UnrecordedSlots(host string, cs *ClusterState) (slots []Slot) {
	for _, i := range cs.InstancesOf(r.Service) {
		slot := Slot{ID: i.Slot, Host: host, Zone: cs.Hosts[host].Zone}
		index, ok := routing.SlotIndex(r.Name, i.Slot)
		if ok && index >= r.NextIndex && i.Host == host && r.Owns(i) && !i.Ended() && i.State != fleet.InstanceDraining && !slices.Contains(slots, slot) {
			slots = append(slots, slot)
		}
	}
	return slots
}

// FollowVolumes returns r with its slots on the host that has its managed volumes, and that host. It keeps the
// instances that already run there. host is "" if no slot must or can move, or if scaling will move them off a lost host.
// Without such a move, it applies [Revision.keepReplacements].
func (r Revision) FollowVolumes(cs *ClusterState) (_ Revision, host string) {
	if len(r.Template.AllVolumes()) == 0 {
		return r.keepReplacements(cs)
	}
	away := cs.SlotsAwayFromVolumes(r.Template, r.Slots)
	if len(away) == 0 {
		return r.keepReplacements(cs)
	}
	_, host = cs.VolumeGroup(r.Template.VolumeNames(), nil)
	running := r.UnrecordedSlots(host, cs)
	if len(running) == 0 && !cs.Hosts[away[0].Host].Connected || cs.CheckVolumeHost(r.Template, host) != nil {
		return r, ""
	}
	if next, err := r.Evict(away).withSlots(running).Grow(len(r.Slots), cs); err == nil {
		return next, host
	}
	return r, ""
}

// keepReplacements returns an exclusive r with the slots that have replaced its own since it was backed up, and the
// host of one of them, or "" if there are none. To start the recorded slots instead would interrupt the service.
func (r Revision) keepReplacements(cs *ClusterState) (_ Revision, host string) {
	if !r.Exclusive() {
		return r, ""
	}
	replaced := filter(r.Slots, func(s Slot) bool { return len(r.Processes(s, cs)) == 0 })
	var running []Slot
	for _, i := range cs.InstancesOf(r.Service) {
		if len(replaced) > 0 && !cs.IsRetired(i.Host) && cs.CheckVolumeHost(r.Template, i.Host) == nil {
			running = append(running, SlotsExcept(r.UnrecordedSlots(i.Host, cs), running)...)
		}
	}
	if len(running) == 0 {
		return r, ""
	}
	return r.Evict(replaced[:min(len(replaced), len(running))]).withSlots(running), running[0].Host
}

// withSlots returns r with slots that it did not record. Scaling stops any surplus.
func (r Revision) withSlots(slots []Slot) Revision {
	for _, slot := range slots {
		index, _ := routing.SlotIndex(r.Name, slot.ID)
		r.Slots, r.NextIndex = append(slices.Clip(r.Slots), slot), max(r.NextIndex, index+1)
	}
	return r
}

// VolumeGroup returns the named volumes, and those that must be on one host with them, because the templates
// mount them together, directly or through others. host is that of the first member whose host is not retired.
func (cs *ClusterState) VolumeGroup(names []string, templates []workload.Template) (group []string, host string) {
	group = slices.Clone(names)
	for i := 0; i < len(group); i++ {
		if v := cs.Volume(group[i]); host == "" && !cs.IsRetired(v.Host) {
			host = v.Host
		}
		for _, t := range templates {
			if mounted := t.VolumeNames(); slices.Contains(mounted, group[i]) {
				group = append(group, filter(mounted, func(name string) bool {
					return !slices.Contains(group, name) && (cs.HostOfVolume(name) != "" || cs.IsNewVolume(name))
				})...)
			}
		}
	}
	return group, host
}
