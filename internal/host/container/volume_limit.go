package container

import (
	"errors"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/host/quota"
)

// ReasonLimitUnavailable is the reason code for a size limit that a host cannot enforce.
const ReasonLimitUnavailable = "VolumeLimitUnavailable"

// Quota returns the use and the limit of a volume. It fails unless the file system keeps track of them.
func (m ManagedVolumes) Quota(name string) (quota.Usage, error) { return quota.Of(m.home(name)) }

// SetLimit makes writes to the volume fail beyond a size. Zero removes the limit.
func (m ManagedVolumes) SetLimit(name string, bytes int64) error {
	return setLimit(m.home(name), name, bytes)
}

// SetLimit is [ManagedVolumes.SetLimit] for the future data of the named volume.
func (d DetachedVolume) SetLimit(name string, bytes int64) error {
	return setLimit(string(d), name, bytes)
}

func setLimit(dir, name string, bytes int64) error {
	usage, err := quota.Of(dir)
	unavailable := errors.Is(err, quota.ErrUnsupported) || errors.Is(err, quota.ErrUnassigned)
	switch {
	case unavailable && bytes == 0:
		return nil
	case errors.Is(err, quota.ErrUnsupported):
		return errcode.New(errcode.Invalid, "put the data directory of a root host on ext4 or XFS with the mount option prjquota; "+
			"or do without: fairlead volume limit "+name+" none", "cannot limit the size of volume %s: %w", name, err).WithReason(ReasonLimitUnavailable)
	case errors.Is(err, quota.ErrUnassigned):
		return errcode.New(errcode.Invalid, "stop its workloads, export it, and import it again with --force",
			"cannot limit the size of volume %s: it was created without a project quota of its own", name).WithReason(ReasonLimitUnavailable)
	case err != nil:
		return err
	case bytes > 0 && usage.Bytes > bytes:
		return errcode.New(errcode.Invalid, "choose a larger limit with `fairlead volume limit "+name+" SIZE`",
			"the data of volume %s takes %d MiB, which exceeds the limit of %d MiB", name, (usage.Bytes+1<<20-1)>>20, bytes>>20)
	}
	return quota.SetLimit(dir, bytes)
}
