package placement

import (
	"fmt"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/list"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/volume"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// missingVolume describes the first of the revision's volumes that a host lacks, or returns "".
func (f hostFilter) missingVolume(host string) string {
	if f.commandHost != "" && f.commandHost != host {
		return "a command on host " + f.commandHost + " writes to its network volume"
	}
	for _, v := range f.template.AllVolumes() {
		stored := f.cluster.Volume(v.Name)
		switch home := stored.Host; {
		case home == "" || home == host:
		case f.cluster.IsRetired(home):
			return fmt.Sprintf("volume %s was on the retired host %s: %s", v.Name, home, volume.LostDataHint(f.cluster, v.Name))
		case f.cluster.Hosts[home].Kubernetes || f.cluster.Hosts[host].Kubernetes:
			return fmt.Sprintf("the data of volume %s is on %s; %s", v.Name, home, workload.VolumeMoveHint)
		default:
			return fmt.Sprintf("the data of volume %s is on host %s", v.Name, home)
		}
		if err := volume.CheckKnown(f.cluster, v); err != nil && !v.OnNetwork() {
			return err.Error()
		}
		if !stored.Managed && !volume.IsNew(f.cluster, v.Name) && !slices.Contains(f.cluster.Hosts[host].Volumes, v.Name) {
			if h := f.cluster.Hosts[host]; h.Kubernetes && !h.Connected {
				continue // the work waits for the runtime, which then has its claims checked
			} else if h.Kubernetes {
				return "missing volume: create a claim with the data of " + v.Name + ", and add it to runtime.allow.claims"
			}
			return fmt.Sprintf("missing volume: start the host with --volume %s=DIR", v.Name)
		}
	}
	return ""
}

// SlotsAwayFromVolumes returns the slots that were placed before a managed volume of t got another host.
func SlotsAwayFromVolumes(cs *service.ClusterState, t workload.Template, slots []service.Slot) []service.Slot {
	return list.Filter(slots, func(s service.Slot) bool {
		return slices.ContainsFunc(t.AllVolumes(), func(m workload.VolumeMount) bool {
			v := cs.Volume(m.Name)
			return v.Managed && v.Host != s.Host
		})
	})
}
