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

// ballast is what the embedded store keeps back for a full disk, in bytes.
const ballast = 16 << 20

// openStore opens the database, or the embedded store of the data folder.
func openStore(ctx context.Context, p *process, name string) (store.Store, error) {
	if name == "" {
		s, err := sqlite.Open(sqlite.Options{Path: filepath.Join(p.Data, dirControl, fileStore), Ballast: ballast, Log: p.log})
		if err != nil {
			return nil, storeFault(err)
		}
		return s, nil
	}
	if err := postgres.CheckURL(name); err != nil {
		return nil, err
	}
	s, err := postgres.Open(ctx, postgres.Options{URL: name, Log: p.log.With("part", "store")})
	if err != nil {
		return nil, postgres.Diagnose(err)
	}
	return s, nil
}

// storeFault gives the errors of opening the store their exit code.
func storeFault(err error) error {
	switch {
	case errors.Is(err, fsutil.ErrLocked), errors.Is(err, dataformat.ErrIncompatible), errors.Is(err, store.ErrReadOnly):
		return errcode.Wrap(errcode.Invalid, "choose another directory with --data", err)
	}
	return err
}

// tellStore says which guarantee is in force, where it is not the embedded one.
func (c *controlRole) tellStore() {
	if !c.shared() {
		return
	}
	g := c.store.Guarantee()
	c.p.say("store %s: %s", g.Engine, g.Description)
	if !c.leader.Leading() {
		c.p.say("%s", standby.Describe(c.leader.Leader()))
	}
}
