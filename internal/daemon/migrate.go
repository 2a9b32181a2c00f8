package daemon

import (
	"context"
	"errors"
	"os"
	"path/filepath"

	"github.com/fairlead-platform/fairlead/internal/backup"
	"github.com/fairlead-platform/fairlead/internal/base/dataformat"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/migrate"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/postgres"
	"github.com/fairlead-platform/fairlead/internal/store/sqlite"
)

// initRoleDir creates a role's directory, or brings it to the current format.
func (p *process) initRoleDir(role identity.Role, dir string) error {
	moved, err := migrate.Directory(string(role), dir)
	if errors.Is(err, fsutil.ErrLocked) || errors.Is(err, dataformat.ErrIncompatible) {
		return dataDirError(dir, err)
	}
	if err != nil {
		return errcode.New(errcode.Invalid, "", "cannot use data directory %s: %w", dir, err)
	}
	if moved.From != 0 {
		p.printLine("migrated %s from data format %d to %d; what it replaced is in %s", dir, moved.From, dataformat.Version, moved.Copy)
	}
	return dataDirError(dir, dataformat.InitRoleDir(dir))
}

// migrateStoreAndCA runs before the replica's directory is migrated. If it fails, the earlier release can still start.
func (c *controlRole) migrateStoreAndCA(ctx context.Context) error {
	if c.opts.CADir == "" {
		from, err := migrate.CA(c.p.Data, c.caDir())
		if err != nil {
			return dataDirError(c.p.Data, err)
		}
		if from != "" {
			c.p.printLine("copied the CA from %s to %s", from, c.caDir())
		}
	}
	if err := backup.CheckFinished(restoreMarker(c.p.Data)); err != nil {
		return err
	}
	return c.migrateStore(ctx, nil)
}

// migrateStore brings the store to the current format. If that needs the secret key, it uses the key file, or else
// spareKey.
func (c *controlRole) migrateStore(ctx context.Context, spareKey []byte) error {
	m := &storeMigration{Store: migrate.Store{SecretKey: spareKey, SecretKeyLost: c.opts.NewSecretKey}}
	if key, err := os.ReadFile(c.secretKeyFile()); err == nil {
		m.SecretKey = key
	}
	var kept string
	var err error
	if c.hasSharedStore() {
		kept, err = postgres.Migrate(ctx, postgres.Options{URL: c.opts.Store, Log: c.p.log.With("component", "store")}, m.convert)
	} else {
		kept, err = sqlite.Migrate(ctx, filepath.Join(c.p.Data, dirControl, fileStore), m.convert)
	}
	if err != nil {
		return c.migrationError(err)
	}
	if kept != "" {
		c.p.printLine("migrated the store from data format %d to %d: converted or added %d of %d records; the earlier ones are in %s",
			m.Format, dataformat.Version, m.result.Written, len(m.result.Documents), kept)
		c.p.logMigrationWarnings(m.result)
	}
	return nil
}

func (p *process) logMigrationWarnings(r migrate.Result) {
	for _, warning := range r.Warnings {
		p.log.Warn(warning, "component", "migration")
	}
}

// migrationError explains a failure. It does not wrap the store's errors for a full disk or corruption, because `up`
// would then go on to migrate the other roles, which the earlier release could no longer start.
func (c *controlRole) migrationError(err error) error {
	const format = "cannot migrate the store, which has lost nothing: %v"
	switch {
	case errors.Is(err, migrate.ErrSecretKey):
		return errcode.New(errcode.NeedsOperator, "restore "+c.secretKeyFile()+" or set --secret-key-file; if the key is lost, add --new-secret-key", format, err)
	case c.hasSharedStore():
		return postgres.Diagnose(err)
	case errors.Is(err, store.ErrFull):
		return errcode.New(errcode.Exhausted, "free twice the size of "+fileStore+" on its disk, and start again", format, err)
	case sqlite.IsCorrupt(err):
		return errcode.New(errcode.NeedsOperator, "move "+fileStore+"* away, and restore a backup", "cannot migrate the store, because it is corrupt: %v", err)
	}
	return classifyStoreError(err)
}

// storeMigration connects a store's engine to the steps.
type storeMigration struct {
	migrate.Store
	result migrate.Result
}

func (m *storeMigration) convert(format int, incarnation string, documents []store.Document) (converted []store.Document, err error) {
	m.Format, m.Incarnation = format, incarnation
	input := m.Store
	for _, d := range documents {
		input.Documents = append(input.Documents, migrate.Document{Kind: d.Kind, Name: d.Name, Version: d.Version, Body: d.Body})
	}
	m.result, err = migrate.Documents(input)
	for _, d := range m.result.Documents {
		converted = append(converted, store.Document{Key: store.Key{Kind: d.Kind, Name: d.Name}, Version: d.Version, Body: d.Body})
	}
	return converted, err
}
