package host

import (
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

var (
	errVolumeInUse = errors.New("the volume allows one writer")
	// errVolumeTaken is an errVolumeInUse that waiting does not resolve.
	errVolumeTaken = fmt.Errorf("%w", errVolumeInUse)
)

// writtenVolumes remembers the local volumes whose data is on this host, because a store that is restored
// from a backup may not. It is safe for concurrent use.
type writtenVolumes struct {
	mu    sync.Mutex
	names []string
}

// volumesRecord is the saved form of [writtenVolumes].
type volumesRecord struct {
	Written []string `json:"written"`
}

// load reads the saved names. Call it before any other method.
func (v *writtenVolumes) load(dir *statedir.Dir) error {
	r, err := statedir.ReadOrReset[volumesRecord](dir, fileVolumes)
	v.names = r.Written
	return err
}

// add saves the names of t's local volumes. It must succeed before an instance of t starts.
func (v *writtenVolumes) add(dir *statedir.Dir, t workload.Template) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	added := slices.DeleteFunc(t.LocalVolumes(), func(name string) bool { return slices.Contains(v.names, name) })
	if len(added) == 0 || t.Preview { // no restore needs a preview's
		return nil
	}
	names := slices.Concat(v.names, added)
	if err := dir.WriteWithBackup(fileVolumes, volumesRecord{Written: names}); err != nil {
		return err
	}
	v.names = names
	return nil
}

// among returns the written volumes that are in declared.
func (v *writtenVolumes) among(declared []string) []string {
	v.mu.Lock()
	defer v.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(v.names), func(name string) bool { return !slices.Contains(declared, name) })
}

// capacity returns the properties of the host that placement considers. As writers of volumes, it lists
// slots, not instances, since a slot between two processes starts the next without asking the leader.
func (sv *supervisor) capacity() *pb.HostCapacity {
	c, box := sv.launcher.diskCapacity(), sv.launcher.sandbox
	c.MemoryBytes, c.NoLimitsReason, c.NoContainerRuntime = box.memoryBytes, box.noLimitsReason, !box.runsContainers
	c.AdminsOnly, c.RefusesLimits = box.adminsOnly, box.refusesLimits
	if c.PausedReason = sv.launcher.paused(); sv.launcher.pods == nil {
		c.MilliCpu, c.Labels = sv.cfg.MilliCPU, sv.cfg.Labels
	}
	c.Volumes, c.ManagedVolumes = slices.Sorted(maps.Keys(sv.cfg.Volumes)), sv.launcher.volumes.store.Names()
	for _, p := range slices.Concat(sv.launcher.logs.Problems(), sv.launcher.volumes.problems(c.ManagedVolumes), sv.launcher.diskProblems()) {
		c.Problems = append(c.Problems, &pb.HostProblem{Reason: string(p.Reason), Detail: strings.ToValidUTF8(p.Cause, "?"), Volume: p.Volume})
	}
	if pods := sv.launcher.pods; pods != nil {
		c.Volumes, c.ManagedVolumes = pods.Volumes()
		c.DeniedNamespaces = pods.Denied()
	}
	if len(c.Volumes)+len(c.ManagedVolumes) == 0 {
		return c
	}
	c.WrittenVolumes = sv.written.among(c.Volumes)
	add := func(a workload.Assignment, oneOff bool) {
		for _, w := range a.VolumeWriters() {
			c.VolumeWriters = append(c.VolumeWriters, &pb.VolumeWriter{
				Volume: w.Volume, SubPath: w.SubPath, Shared: w.Shared,
				Service: w.Service, Revision: w.Revision, RevisionUid: w.RevisionUID, Task: w.Task || oneOff,
			})
		}
	}
	sv.table.mu.Lock()
	defer sv.table.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(sv.table.slots)) {
		s := sv.table.slots[id]
		if s.rec.Stop == nil {
			add(s.rec.Assignment, false)
		}
		for _, inst := range s.instances {
			if inst.running() && (s.rec.Stop != nil || !sameRevisionUID(inst.rec.Assignment, s.rec.Assignment)) {
				add(inst.rec.Assignment, false)
			}
		}
	}
	for _, r := range sv.table.volumeUsersLocked() {
		if r.OneOff {
			add(r.Assignment, true)
		}
	}
	return c
}

// claimVolumes returns errVolumeInUse if the instance would write to a volume with another writer on this
// host. The control plane avoids that too, but does not know when two names stand for one directory, and
// its records can be outdated. The claim lasts until the instance is listed, and then while it runs.
func (sv *supervisor) claimVolumes(r instanceRecord) error {
	own := sv.hostMounts(r)
	if len(own) == 0 {
		return nil
	}
	sv.table.mu.Lock()
	defer sv.table.mu.Unlock()
	sv.table.awaitReleaseLocked(r)
	for _, other := range sv.table.volumeUsersLocked() {
		for _, mount := range sv.hostMounts(other) {
			i := slices.IndexFunc(own, func(v workload.VolumeMount) bool {
				return v.ConflictsWith(mount) && !writesBeside(r, v, other) && !writesBeside(other, mount, r)
			})
			if i < 0 {
				continue
			}
			a, cause := other.Assignment, errVolumeInUse
			if s := sv.table.slots[a.Slot]; s != nil && s.rec.Stop == nil && !a.RunsTasks() && a.Service != r.Assignment.Service {
				cause = errVolumeTaken
			}
			writer := "another workload" // whoever may read this workload gets the error, and may not know of others
			if a.Service == r.Assignment.Service {
				writer = "instance " + a.Slot
			}
			return fmt.Errorf("cannot mount volume %s: %s writes to the same directory, possibly under another name, and %w",
				r.Assignment.Template.AllVolumes()[i].Name, writer, cause)
		}
	}
	sv.table.claims = append(sv.table.claims, r)
	return nil
}

// writesBeside reports whether r is a one-off instance whose mount v may be written while other writes too. See
// [service.Revision.OneOffAssignment].
func writesBeside(r instanceRecord, v workload.VolumeMount, other instanceRecord) bool {
	return (r.OneOff || r.Assignment.RunsRelease()) && v.Shared &&
		other.Assignment.Service == r.Assignment.Service && !other.Assignment.Template.IsDatabase()
}

// volumeUsersLocked returns the instances with volumes that are running or being launched.
func (t *slotTable) volumeUsersLocked() []instanceRecord {
	users := slices.Clone(t.claims)
	for _, inst := range t.instances {
		if inst.running() && len(inst.rec.Assignment.Template.AllVolumes()) > 0 {
			users = append(users, inst.rec)
		}
	}
	return users
}

// hostMounts returns an instance's mounts as paths in the host's file system, so that they can be
// compared whatever their names.
func (sv *supervisor) hostMounts(r instanceRecord) []workload.VolumeMount {
	mounts := slices.Clone(r.Assignment.Template.AllVolumes())
	for i, v := range mounts {
		if dir, declared := sv.cfg.Volumes[v.Name]; declared {
			mounts[i].Name, mounts[i].SubPath = "", filepath.Join(dir, v.SubPath)
		}
	}
	return mounts
}

// listLocked adds a launched instance, or one that failed to launch, to its slot.
func (t *slotTable) listLocked(s *slot, inst *instance) {
	t.instances[inst.rec.ID], s.instances = inst, append(s.instances, inst)
	t.claims = slices.DeleteFunc(t.claims, func(c instanceRecord) bool { return c.ID == inst.rec.ID })
	t.renewTokenLocked(inst, s.rec.Assignment)
	t.pending.markChangedLocked(inst)
}
