package host

import (
	"fmt"
	"path/filepath"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
)

// claimVolumes returns an error if the instance would write to a volume that has another writer on this
// host. The control plane avoids that too, but does not know when two names stand for one directory, and
// its records can be outdated. The claim lasts until the instance is listed, and then while it runs.
func (sv *supervisor) claimVolumes(r instanceRecord) error {
	own := sv.hostMounts(r)
	if len(own) == 0 {
		return nil
	}
	sv.mu.Lock()
	defer sv.mu.Unlock()
	others := slices.Clone(sv.claims)
	for _, inst := range sv.instances {
		if inst.running() && len(inst.rec.Assignment.Template.Container.Volumes) > 0 {
			others = append(others, inst.rec)
		}
	}
	for _, other := range others {
		for _, mount := range sv.hostMounts(other) {
			if i := slices.IndexFunc(own, mount.ConflictsWith); i >= 0 {
				return fmt.Errorf("cannot mount volume %s: instance %s is still writing to it",
					r.Assignment.Template.Container.Volumes[i].Name, other.Assignment.Slot)
			}
		}
	}
	sv.claims = append(sv.claims, r)
	return nil
}

// hostMounts returns an instance's mounts as paths in the host's file system, so that they can be
// compared whatever their names.
func (sv *supervisor) hostMounts(r instanceRecord) []service.VolumeMount {
	mounts := slices.Clone(r.Assignment.Template.Container.Volumes)
	for i, v := range mounts {
		if dir, declared := sv.cfg.Volumes[v.Name]; declared {
			mounts[i].Name, mounts[i].SubPath = "", filepath.Join(dir, v.SubPath)
		}
	}
	return mounts
}

// listLocked adds a launched instance, or one that failed to launch, to its slot.
func (sv *supervisor) listLocked(s *slot, inst *instance) {
	sv.instances[inst.rec.ID], s.instances = inst, append(s.instances, inst)
	sv.claims = slices.DeleteFunc(sv.claims, func(c instanceRecord) bool { return c.ID == inst.rec.ID })
}
