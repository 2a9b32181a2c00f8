package daemon

import (
	"context"
	"errors"
	"path/filepath"

	"github.com/fairlead-platform/fairlead/internal/platform/dataformat"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/fsutil"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/postgres"
	"github.com/fairlead-platform/fairlead/internal/platform/store/sqlite"
	"github.com/fairlead-platform/fairlead/internal/server/standby"
)

// reservedBytes is the disk space that the SQLite store reserves for use when the disk is full.
const reservedBytes = 16 << 20

// openStore opens the PostgreSQL database at url, or the embedded SQLite store if url is empty.
func openStore(ctx context.Context, p *process, url string) (store.Store, error) {
	if url == "" {
		s, err := sqlite.Open(sqlite.Options{Path: filepath.Join(p.Data, dirControl, fileStore), Ballast: reservedBytes, Log: p.log})
		if err != nil {
			return nil, classifyStoreError(err)
		}
		return s, nil
	}
	if err := postgres.CheckURL(url); err != nil {
		return nil, err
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

// printStoreInfo prints a shared store's durability guarantee and, on a standby, the current leader.
func (c *controlRole) printStoreInfo() {
	if !c.hasSharedStore() {
		return
	}
	g := c.store.Guarantee()
	c.p.printLine("store %s: %s", g.Engine, g.Description)
	if !c.leader.Leading() {
		c.p.printLine("%s", standby.Describe(c.leader.Leader()))
	}
}
