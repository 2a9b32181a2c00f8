package migrate

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/fairlead-platform/fairlead/internal/base/dataformat"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
)

// journal changes several entries of a role's directory atomically. A migration passes through these states:
//
//	staged     The subdirectory "migrating" has the new files and the plan. Nothing else has changed.
//	committed  The marker has the new format. Old entries move into the subdirectory, and new files out of it.
//	finished   The subdirectory has the old entries, and is named after their format.
//
// Only staging writes data, so a full disk stops a migration before it is committed.
type journal struct{ dir string }

const (
	journalDir   = "migrating"
	planFile     = "migration.json"
	stagedSuffix = ".new"
)

type plan struct {
	From    int      `json:"from"`
	To      int      `json:"to"`
	Retired []string `json:"retired"` // the entries that are replaced or removed
	Written []string `json:"written"`
}

func copyName(format int) string { return fmt.Sprintf("format-%d", format) }

func (j journal) path(name string) string { return filepath.Join(j.dir, journalDir, name) }

func (j journal) exists() bool { return exists(j.path("")) }

func exists(path string) bool {
	_, err := os.Lstat(path)
	return !errors.Is(err, fs.ErrNotExist)
}

func (j journal) discard() error { return os.RemoveAll(j.path("")) }

// stage prepares the change from one set of entries to another.
func (j journal) stage(from int, before, after files) error {
	p := plan{From: from, To: dataformat.Version, Retired: before.differences(after), Written: after.differences(before)}
	// An earlier copy is out of date, because the directory has been used in the old format since.
	if err := errors.Join(os.RemoveAll(filepath.Join(j.dir, copyName(from))), os.Mkdir(j.path(""), 0o700)); err != nil {
		return err
	}
	staged := files{dataformat.MarkerFile + stagedSuffix: fmt.Appendf(nil, "%d\n", p.To)}
	if before.has(dataformat.MarkerFile) {
		staged[dataformat.MarkerFile] = fmt.Appendf(nil, "%d\n", from)
	}
	for _, name := range p.Written {
		staged[name+stagedSuffix] = after[name]
	}
	for name, content := range staged {
		if err := fsutil.WriteFile(j.path(name), content); err != nil {
			return err
		}
	}
	return errors.Join(fsutil.WriteJSON(j.path(planFile), p), fsutil.SyncDir(j.dir))
}

// commit replaces the marker, and finishes the migration.
func (j journal) commit() (Moved, error) {
	if err := os.Rename(j.path(dataformat.MarkerFile+stagedSuffix), filepath.Join(j.dir, dataformat.MarkerFile)); err != nil {
		return Moved{}, err
	}
	return j.recover()
}

// recover finishes a migration that is committed, and discards one that is not.
func (j journal) recover() (Moved, error) {
	var p plan
	if err := fsutil.ReadJSON(j.path(planFile), &p); errors.Is(err, fs.ErrNotExist) {
		return Moved{}, j.discard()
	} else if err != nil {
		return Moved{}, err
	}
	format, err := formatOf(j.dir)
	if err != nil {
		return Moved{}, err
	}
	if format != p.To {
		return Moved{}, j.discard()
	}
	moved := Moved{From: p.From, Copy: filepath.Join(j.dir, copyName(p.From))}
	return moved, j.finish(p, moved.Copy)
}

// finish can be repeated from any point. Each of its phases is durable before the next begins.
func (j journal) finish(p plan, copyDir string) error {
	if err := j.sync(); err != nil {
		return err
	}
	for _, name := range p.Retired {
		if exists(j.path(name)) {
			continue // the entry in the directory, if any, is the new one
		}
		if err := fsutil.IgnoreNotExist(os.Rename(filepath.Join(j.dir, name), j.path(name))); err != nil {
			return err
		}
	}
	if err := j.sync(); err != nil {
		return err
	}
	for _, name := range p.Written {
		if err := fsutil.IgnoreNotExist(os.Rename(j.path(name+stagedSuffix), filepath.Join(j.dir, name))); err != nil {
			return err
		}
	}
	if err := j.sync(); err != nil {
		return err
	}
	if err := os.Rename(j.path(""), copyDir); err != nil {
		return err
	}
	return fsutil.SyncDir(j.dir)
}

func (j journal) sync() error { return errors.Join(fsutil.SyncDir(j.path("")), fsutil.SyncDir(j.dir)) }
