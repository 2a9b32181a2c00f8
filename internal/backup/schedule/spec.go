// Package schedule makes the backups that each BackupSchedule asks for, proves them in drills, raises alerts if either
// fails, and restores single volumes from them. It runs on the leader.
package schedule

import (
	"cmp"
	"context"
	"path/filepath"
	"slices"
	"strings"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/backup/backupset"
	"github.com/fairlead-platform/fairlead/internal/backup/restic"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/bucket/s3"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// Kind holds the schedules, by name.
var Kind = resource.NewKind[*pb.BackupScheduleSpec]()

const (
	defaultKeep          = 14 * 24 * time.Hour
	defaultDrillInterval = 7 * 24 * time.Hour
	minDrillInterval     = time.Minute
	maxSchedules         = 16
)

func locationOf(spec *pb.BackupScheduleSpec) restic.Location {
	return restic.Location{Address: spec.GetTo(), Keys: s3.Keys{ID: spec.GetAccessKeyId(), Secret: spec.GetSecretAccessKey()}}
}

func timesOf(spec *pb.BackupScheduleSpec) job.Schedule {
	return job.Schedule{Cron: spec.GetSchedule(), TimeZone: spec.GetTimeZone()}
}

func invalid(hint, format string, args ...any) error {
	return errcode.New(errcode.Invalid, hint, format, args...)
}

// Apply implements [resource.Handler].
func (m *Manager) Apply(ctx context.Context, c *resource.Change[*pb.BackupScheduleSpec]) error {
	if err := cmp.Or(c.CheckDNSLabel(), checkSpec(c.New), m.checkLocation(c.New)); err != nil {
		return err
	}
	others := table.Map(m.Store.Snapshot(), Kind)
	delete(others, c.Name)
	if len(others) >= maxSchedules {
		return invalid("delete one", "there are already %d backup schedules", maxSchedules)
	}
	for name, other := range others {
		if locationOf(other.Value.Spec).String() == locationOf(c.New).String() {
			return invalid("use another directory or prefix", "backup/%s already uses %s, and would prune these backups", name, locationOf(c.New))
		}
	}
	return m.checkExclusions(ctx, c.New.GetExclude(), c.Old.GetExclude())
}

// checkExclusions refuses a name that no volume has. One that is already stored may be that of a deleted volume.
func (m *Manager) checkExclusions(ctx context.Context, names, stored []string) error {
	added := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return slices.Contains(stored, name) })
	if len(added) == 0 {
		return nil
	}
	volumes, err := m.Volumes.Names(ctx)
	if err != nil {
		return err
	}
	return backupset.CheckExclusions(added, volumes)
}

func checkSpec(spec *pb.BackupScheduleSpec) error {
	passphrase := strings.TrimSpace(spec.GetPassphrase())
	switch {
	case spec.GetSchedule() == "":
		return invalid("add one such as schedule='0 3 * * *'", "the backup has no schedule")
	case len(passphrase) < backupset.MinPassphraseBytes || strings.ContainsAny(passphrase, "\r\n\x00"):
		return invalid("create one with `openssl rand -base64 24 >FILE`, and add passphrase=@FILE",
			"the passphrase must be one line of at least %d characters", backupset.MinPassphraseBytes)
	case spec.GetKeep() != nil && spec.GetKeep().AsDuration() <= 0:
		return invalid("use a period such as 14d", "keep must be positive")
	case spec.GetDrillInterval() != nil && spec.GetNoDrill():
		return invalid("set either drillInterval or noDrill", "drills cannot have an interval and be off")
	case spec.GetDrillInterval() != nil && spec.GetDrillInterval().AsDuration() < minDrillInterval:
		return invalid("use a period such as 7d", "the drill interval must be at least %s", minDrillInterval)
	}
	for _, name := range spec.GetExclude() {
		if err := workload.CheckVolumeName(name); err != nil {
			return err
		}
	}
	_, err := timesOf(spec).Next(time.Now())
	return err
}

func (m *Manager) checkLocation(spec *pb.BackupScheduleSpec) error {
	const hint = "use s3://NAME/PREFIX, or the absolute path of a directory on another disk"
	to, keys := spec.GetTo(), locationOf(spec).Keys
	switch {
	case to == "":
		return invalid(hint, "the backup has no location; set the field to")
	case s3.IsURL(to) && (keys.ID == "") != (keys.Secret == ""):
		return invalid("set both, or neither to use the control plane's AWS credentials", "accessKeyId and secretAccessKey belong together")
	case s3.IsURL(to):
		return locationOf(spec).Check()
	case keys != s3.Keys{}:
		return invalid("unset accessKeyId and secretAccessKey", "a directory takes no access key")
	case !filepath.IsAbs(to) || strings.ContainsRune(to, 0):
		return invalid(hint, "%q is not an absolute path", to)
	case fsutil.IsWithin(to, m.DataDir):
		return invalid(hint, "%s is in the data directory, and would be lost with it", to)
	}
	return nil
}

// Delete implements [resource.Deleter]. The repository stays.
func (m *Manager) Delete(ctx context.Context, c *resource.Change[*pb.BackupScheduleSpec]) error {
	var tx records.Tx
	tx.Add(records.Removal(kindState, c.Name))
	return tx.Commit(ctx, m.Store)
}
