package desired

import (
	"context"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/deploy/volume"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// ReasonVolumeInUse is the reason of the error for a mount that would give a volume a second writer.
const ReasonVolumeInUse = "VolumeInUse"

// claimVolumes returns an error if the named workload, whose template changes from before to after,
// would write to a volume that another workload writes, or whose host is retired. Otherwise it adds a
// write of each new volume's record to tx, so that of two concurrent claims only one is committed.
func (w *Writer) claimVolumes(ctx context.Context, tx *records.Tx, name string, before, after workload.Template) error {
	if err := w.checkVolumeRuntimes(ctx, before, after); err != nil {
		return err
	}
	added := slices.DeleteFunc(slices.Clone(after.AllVolumes()), func(v workload.VolumeMount) bool {
		return v.ReadOnly || slices.Contains(before.AllVolumes(), v)
	})
	if len(added) == 0 {
		return nil
	}
	for i, v := range added {
		sameName := func(o workload.VolumeMount) bool { return o.Name == v.Name }
		if slices.ContainsFunc(added[:i], sameName) {
			continue
		}
		stored, version, _, err := records.Get(ctx, w.Store, service.KindVolume, v.Name)
		if err != nil {
			return err
		}
		if stored.Host != "" && !slices.ContainsFunc(before.AllVolumes(), sameName) {
			host, _, _, err := records.Get(ctx, w.Store, service.KindHost, stored.Host)
			if err != nil {
				return err
			}
			if host.Retired {
				return errcode.New(errcode.Invalid, volume.HintWithoutCopy(stored, v.Name),
					"cannot write to volume %s: its data was on the retired host %s; nothing was changed", v.Name, stored.Host)
			}
		}
		records.Put(tx, service.KindVolume, v.Name, version, stored)
	}
	return w.checkOtherWriters(ctx, name, added)
}

// checkVolumeRuntimes refuses a change that would part a workload from its data. Placement would too, but only once a
// stopped workload starts.
func (w *Writer) checkVolumeRuntimes(ctx context.Context, before, after workload.Template) error {
	for _, v := range after.AllVolumes() {
		if before.Runtime == after.Runtime && slices.Contains(before.AllVolumes(), v) {
			continue
		}
		volume, _, _, err := records.Get(ctx, w.Store, service.KindVolume, v.Name)
		if err != nil {
			return err
		} else if volume.Host == "" || volume.Host == after.Runtime {
			continue
		}
		home, _, _, err := records.Get(ctx, w.Store, service.KindHost, volume.Host)
		if err != nil {
			return err
		} else if !home.Retired && (home.Kubernetes || after.KubernetesRuntime() != "") {
			return errcode.New(errcode.Invalid, workload.VolumeMoveHint, "the data of volume %s is on %s; nothing was changed", v.Name, volume.Host)
		}
	}
	return nil
}

// checkOtherWriters returns an error if a mount conflicts with one that another workload has or may
// return to.
func (w *Writer) checkOtherWriters(ctx context.Context, name string, mounts []workload.VolumeMount) error {
	definitions, revisions, err := state.References(ctx, w.Store)
	if err != nil {
		return err
	}
	for _, other := range state.InUse(definitions, revisions) {
		for _, v := range mounts {
			if other.Name == name || !slices.ContainsFunc(other.Template.AllVolumes(), v.ConflictsWith) {
				continue
			}
			refusal := errcode.New(errcode.Invalid, "mount it read-only, use another subPath, or remove it from "+other.Name+
				" and wait for that to finish; "+workload.SharingHint+", in both workloads",
				"cannot write to volume %s: %s %s writes to it; nothing was changed", v.Name, other.Template.Kind.Noun(), other.Name).
				WithReason(ReasonVolumeInUse)
			return &state.InUseError{Refusal: refusal, Object: "volume " + v.Name, Workloads: []string{other.Name}}
		}
	}
	return nil
}
