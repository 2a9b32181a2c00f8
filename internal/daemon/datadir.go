package daemon

import (
	"context"
	"errors"
	"os"
	"path/filepath"

	"github.com/fairlead-platform/fairlead/internal/base/dataformat"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/control/standby"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/postgres"
	"github.com/fairlead-platform/fairlead/internal/store/sqlite"
)

// The control plane's files in the data directory. Other roles use a ROLE/NAME subdirectory.
const (
	dirControl    = "control"
	dirCA         = "ca"
	dirBucket     = "bucket"
	fileLock      = "lock"
	fileStore     = "store.db"
	fileSecretKey = "secret.key"
)

// dataDirError wraps err with the directory's path and a hint for the user. It returns nil for nil.
func dataDirError(dir string, err error) error {
	if err == nil {
		return nil
	}
	hint := "choose another directory with --data"
	if errors.Is(err, fsutil.ErrLocked) {
		hint = "stop that process, or " + hint
	} else if errors.Is(err, dataformat.ErrIncompatible) {
		hint = "to keep this data, run the Fairlead binary that wrote it; otherwise move it away, or " + hint
	}
	return errcode.New(errcode.Invalid, hint, "cannot use data directory %s: %w", dir, err)
}

// checkControlData fails if the store URL is invalid, another control process is using the data
// directory, or the embedded store has a newer format. It modifies nothing.
func checkControlData(dataDir, storeURL string) error {
	if err := postgres.CheckURL(storeURL); err != nil {
		return err
	}
	f, err := os.OpenFile(filepath.Join(dataDir, dirControl, fileLock), os.O_RDWR, 0)
	if err == nil {
		err = errors.Join(fsutil.TryLockPID(f), f.Close())
	}
	if err = fsutil.IgnoreNotExist(err); err == nil && storeURL == "" {
		err = sqlite.CheckFormat(filepath.Join(dataDir, dirControl, fileStore))
	}
	return dataDirError(dataDir, err)
}

// lockRoleDir initializes a role's directory and locks it until the returned file is closed.
func (p *process) lockRoleDir(role identity.Role, dir string) (*os.File, error) {
	if err := p.initRoleDir(role, dir); err != nil {
		return nil, err
	}
	f, err := fsutil.LockPIDFile(filepath.Join(dir, fileLock))
	return f, dataDirError(dir, err)
}

// reservedBytes is the disk space that the SQLite store reserves for use when the disk is full.
const reservedBytes = 16 << 20

// openStore opens the PostgreSQL database at url, or the embedded SQLite store if url is empty.
func openStore(ctx context.Context, p *process, url string) (store.Store, error) {
	if url == "" {
		s, err := sqlite.Open(sqlite.Options{Path: filepath.Join(p.Data, dirControl, fileStore), ReserveBytes: reservedBytes, Log: p.log})
		if err != nil {
			return nil, classifyStoreError(err)
		}
		return s, nil
	}
	s, err := postgres.Open(ctx, postgres.Options{URL: url, Log: p.log.With("component", "store")})
	if err != nil {
		return nil, postgres.Diagnose(err)
	}
	return s, nil
}

// classifyStoreError marks errors caused by an unusable data directory as invalid input.
func classifyStoreError(err error) error {
	switch {
	case errors.Is(err, fsutil.ErrLocked), errors.Is(err, dataformat.ErrIncompatible), errors.Is(err, store.ErrReadOnly):
		return errcode.Wrap(errcode.Invalid, "choose another directory with --data", err)
	}
	return err
}

// printStoreInfo prints the PostgreSQL store's durability guarantee. On a standby replica, it also
// prints which replica is the leader. It prints nothing for SQLite.
func (c *controlRole) printStoreInfo() {
	if !c.hasSharedStore() {
		return
	}
	g := c.store.Durability()
	c.p.printLine("store %s: %s", g.Engine, g.Description)
	if !c.elector.Leading() {
		c.p.printLine("%s", standby.DescribeLeader(c.elector.Leader()))
	}
}
