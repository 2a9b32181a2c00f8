package daemon

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/fairlead-platform/fairlead/internal/backup"
	"github.com/fairlead-platform/fairlead/internal/backup/backupfile"
	"github.com/fairlead-platform/fairlead/internal/backup/volumereturn"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/postgres"
	"github.com/fairlead-platform/fairlead/internal/store/sqlite"
)

// restoreMarker returns the file that exists while a restore is unfinished.
func restoreMarker(dataDir string) string { return filepath.Join(dataDir, dirControl, "restoring") }

func endedTokensFile(dataDir string) string {
	return filepath.Join(dataDir, dirControl, "revoked-tokens.json")
}

// newBackupSource creates the component that makes backups, and registers its metric.
func (c *controlRole) newBackupSource() *backup.Source {
	source := &backup.Source{
		Store: c.store, Scanner: c.rawStore.(store.Scanner), Bucket: c.bucket,
		CA: c.ca, Keyring: c.keyring, Region: c.region, Version: c.p.Version, OwnHosts: c.opts.OwnHosts,
	}
	c.p.ops.Registry().MustRegister(source.Collector())
	return source
}

// Restore verifies a backup and, unless o.DryRun is set, restores it for a stopped control plane.
func (Roles) Restore(ctx context.Context, o options.Restore) (backupfile.Summary, error) {
	r, err := backup.Verify(ctx, o.File)
	if err != nil {
		return backupfile.Summary{}, err
	}
	plan, err := planForHosts(r, o)
	if err != nil {
		return backupfile.Summary{}, err
	}
	r.LostHosts = plan.Lost
	if o.DryRun {
		return r.Summary, nil
	}
	p, err := newProcess(o.Process)
	if err != nil {
		return backupfile.Summary{}, err
	}
	c := &controlRole{p: p, opts: o.ControlPlane, region: string(o.Region), store: r.Staged}
	err = errors.Join(c.restore(ctx, r, o, plan), c.runClosers())
	if migrated := r.Migration(); err == nil && migrated != nil {
		p.log.Warn("migrated the backup's records; the file is unchanged", "from_format", r.DataFormat, "converted", migrated.Written)
		p.logMigrationWarnings(*migrated)
	}
	if errors.Is(err, store.ErrInUse) || errors.Is(err, fsutil.ErrLocked) {
		err = backup.Refuse(backup.ReasonInUse,
			"stop every control-plane replica first, and leave the other roles running; stop `fairlead up` with SIGUSR2, which keeps its instances",
			"cannot restore while the control plane is running: %v", err)
	}
	return r.Summary, err
}

// restore finds the store, the bucket and the keys in the same way as a replica that starts.
func (c *controlRole) restore(ctx context.Context, r *backup.Restore, o options.Restore, plan volumereturn.Plan) error {
	if err := checkControlData(c.p.Data, c.opts.Store); err != nil {
		return err
	}
	// A restore reads the store that it replaces, for what was revoked since the backup.
	if o.Replace {
		if err := c.migrateStore(ctx, r.SecretKey()); err != nil {
			return err
		}
	}
	restorer, err := openRestorer(ctx, c.p.Data, c.opts.Store)
	if err != nil {
		return err
	}
	c.closers = append(c.closers, restorer.Close)
	target := backup.Target{
		Store: restorer, Shared: c.hasSharedStore(), CADir: c.caDir(), SecretKeyFile: c.secretKeyFile(),
		MarkerFile: restoreMarker(c.p.Data), Region: c.region, Replace: o.Replace, Confirmed: o.Confirm, Operator: operatorName(),
		EndedTokensFile: endedTokensFile(c.p.Data),
	}
	if err := r.Check(ctx, target); err != nil {
		return err
	}
	c.region = r.Region
	if err := c.openS3Bucket(ctx); err != nil {
		return err
	}
	// This is the last check, because it also claims an unused bucket.
	if err := c.claimBucket(ctx, r.CA); err != nil {
		return err
	}
	lock, err := c.p.lockRoleDir(identity.Control, filepath.Join(c.p.Data, dirControl))
	if err != nil {
		return err
	}
	c.closers = append(c.closers, lock.Close)
	if r.Record, err = c.stageVolumes(ctx, o, plan); err != nil {
		return fmt.Errorf("the store was not changed: %w", err)
	}
	if err := c.openDirBucket(); err != nil {
		return err
	}
	return r.Apply(ctx, target, c.bucket)
}

func openRestorer(ctx context.Context, dataDir, url string) (store.Restorer, error) {
	if url == "" {
		r, err := sqlite.OpenRestorer(ctx, filepath.Join(dataDir, dirControl, fileStore))
		return r, classifyStoreError(err)
	}
	r, err := postgres.OpenRestorer(ctx, postgres.Options{URL: url})
	if err != nil {
		return nil, postgres.Diagnose(err)
	}
	return r, nil
}
