package daemon

import (
	"cmp"
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/backup"
	"github.com/fairlead-platform/fairlead/internal/backup/backupfile"
	"github.com/fairlead-platform/fairlead/internal/backup/schedule"
	"github.com/fairlead-platform/fairlead/internal/backup/volumereturn"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/telemetry"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
)

func restoredVolumesDir(dataDir string) volumereturn.Dir {
	return volumereturn.Dir(filepath.Join(dataDir, dirControl, "restored-volumes"))
}

// wireBackups creates the components that make scheduled backups, and that bring back the volumes of a restored one.
func (c *controlRole) wireBackups(source *backup.Source) (*schedule.Manager, *volumereturn.Returner) {
	log, volumes := c.p.log.With("component", "backup"), c.api.Volumes()
	returner := &volumereturn.Returner{Dir: restoredVolumesDir(c.p.Data), Cluster: volumes, Store: c.store, OwnHosts: c.opts.OwnHosts, Log: log}
	dataDir, _ := filepath.Abs(c.p.Data) // it fails only without a working directory
	schedules := &schedule.Manager{
		Store: c.db, Keyring: c.keyring, Source: source, Volumes: volumes, Restoring: returner.Busy, RestoreTo: restoreToScratch,
		DataDir: dataDir, ScratchDir: filepath.Join(c.p.Data, dirControl, "drill"), Log: log,
	}
	resource.Register(c.api.Kinds, schedule.Kind, schedules)
	return schedules, returner
}

// restoreToScratch restores a backup as `cluster restore` would on an empty server, with SQLite and a directory as
// its bucket. It touches nothing outside dataDir.
func restoreToScratch(ctx context.Context, file *backupfile.File, dataDir string) error {
	r, err := backup.Verify(ctx, file)
	if err != nil {
		return err
	}
	log := slog.New(slog.DiscardHandler)
	o := options.Restore{Process: options.Process{Data: dataDir}, ControlPlane: options.ControlPlane{ReplaceBucket: true}}
	c := &controlRole{p: &process{Process: o.Process, log: log, ops: telemetry.NewOps(log)}, opts: o.ControlPlane, store: r.Staged}
	return errors.Join(c.restore(ctx, r, o, volumereturn.Plan{}), c.runClosers())
}

// planForHosts decides which of a backup's hosts need not be waited for.
func planForHosts(r *backup.Restore, o options.Restore) (plan volumereturn.Plan, _ error) {
	if !o.Replace { // otherwise this may be the server that made the backup
		plan.Former = r.OwnHosts
	}
	known := slices.Concat(r.OwnHosts, r.OtherHosts)
	for _, host := range o.LostHosts {
		switch {
		case slices.Contains(known, host):
			plan.Lost = append(plan.Lost, host)
		case host == options.AllHosts:
			plan.Lost = append(plan.Lost, r.OtherHosts...)
		default:
			return plan, errcode.New(errcode.Invalid, "its hosts are: "+cmp.Or(strings.Join(known, ", "), "none"), "the backup has no host %q", host)
		}
	}
	return plan, nil
}

// stageVolumes leaves a backup's volumes for the next leader, except those that a host on this machine still has. It
// returns the backup's record, or nil.
func (c *controlRole) stageVolumes(ctx context.Context, o options.Restore, plan volumereturn.Plan) (*pb.BackupRecord, error) {
	dir := restoredVolumesDir(c.p.Data)
	if o.Volumes == nil { // a drill unpacks them on their hosts
		return nil, dir.Remove()
	}
	if o.NoVolumes {
		// Damage to the volumes must not prevent this restore, which only lists the record.
		record, _ := o.Volumes.Volumes(ctx, nil, func(string, io.Reader) error { return nil })
		return record, dir.Remove() // those of an earlier restore
	}
	hosts, _ := os.ReadDir(filepath.Join(c.p.Data, "host")) // a new server has none
	isLost := func(volume string) bool {
		for _, host := range hosts {
			if _, err := os.Stat(filepath.Join(c.p.Data, "host", host.Name(), "volumes", volume)); err == nil {
				return false
			}
		}
		return true
	}
	return dir.Stage(ctx, o.Volumes, plan, isLost, o.Progress)
}
