package migrate

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/dataformat"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
)

// CheckDataDir returns an error if a role's subdirectory of dataDir cannot be migrated, so that no other is before it.
// It changes nothing, and skips unreadable ones, which may belong to other users' processes.
func CheckDataDir(dataDir string) error {
	for _, dir := range dataformat.RoleDirs(dataDir) {
		path := filepath.Join(dataDir, dir)
		format, err := formatOf(path)
		if err == nil && format < dataformat.Version {
			role, _, _ := strings.Cut(dir, "/")
			_, _, err = convertFiles(role, path, format)
		}
		if errors.Is(err, dataformat.ErrIncompatible) || errors.Is(err, errInstancesRun) {
			return err
		}
	}
	return nil
}

// formatOf returns the format of a role's directory, or an error if that cannot be migrated. An unused directory has
// the current format.
func formatOf(dir string) (int, error) {
	format, err := dataformat.ReadMarker(dir)
	switch {
	case err == nil:
		return format, Check(format)
	case errors.Is(err, dataformat.ErrNoMarker):
		f, readErr := readFiles(dir)
		if readErr != nil || isFormat1(f) {
			return 1, readErr
		}
	case errors.Is(err, fs.ErrNotExist):
		return dataformat.Version, nil
	}
	return 0, err
}

// Moved describes the migration of a directory. It is zero if none was needed.
type Moved struct {
	From int
	Copy string // the directory with the entries that were replaced or removed
}

// Directory brings a role's directory to the current format, or finishes an attempt that was interrupted. After an
// error or a crash, the directory is either unchanged, or has the current marker and needs only another call.
func Directory(role, dir string) (Moved, error) {
	j := journal{dir}
	if format, err := formatOf(dir); err != nil || format == dataformat.Version && !j.exists() {
		return Moved{}, err
	}
	lockName := "lock"
	if role == "gateway" {
		lockName = "gateway.lock"
	}
	lock, err := fsutil.OpenLocked(filepath.Join(dir, lockName), fsutil.TryLockPID)
	if err != nil {
		return Moved{}, err
	}
	defer lock.Close()

	resumed, err := j.recover()
	if err != nil {
		return Moved{}, fmt.Errorf("cannot finish an interrupted migration; correct this and start again: %w", err)
	}
	format, err := formatOf(dir)
	if err != nil || format == dataformat.Version {
		return resumed, err
	}
	if err := prepare(role, j, format); err != nil {
		return Moved{}, fmt.Errorf("cannot migrate from data format %d, so nothing was changed: %w", format, errors.Join(err, j.discard()))
	}
	moved, err := j.commit()
	if err != nil {
		return Moved{}, fmt.Errorf("cannot finish the migration from data format %d; correct this and start again: %w", format, err)
	}
	return moved, nil
}

// prepare runs the steps, and stages their result.
func prepare(role string, j journal, format int) error {
	before, after, err := convertFiles(role, j.dir, format)
	if err != nil {
		return err
	}
	return j.stage(format, before, after)
}

// convertFiles returns a role's files as they are, and as the steps would leave them.
func convertFiles(role, dir string, format int) (before, after files, err error) {
	if before, err = readFiles(dir); err != nil {
		return nil, nil, err
	}
	after = maps.Clone(before)
	for _, step := range steps[format-1:] {
		step.files(role, after)
	}
	if before.has("instances") && !after.has("instances") {
		err = checkInstancesStopped(filepath.Join(dir, "instances"))
	}
	return before, after, err
}

// CA copies the CA to dir, which is its default place in dataDir, if an earlier format kept it elsewhere. It reports
// the directory that it copied, or "". The original stays as it is.
func CA(dataDir, dir string) (from string, _ error) {
	from = filepath.Join(dataDir, caDirOf1)
	key, err := os.ReadFile(filepath.Join(from, "ca.key"))
	if err != nil {
		return "", fsutil.IgnoreNotExist(err)
	}
	if format, err := formatOf(filepath.Join(dataDir, "control")); err != nil || format != 1 {
		return "", err
	}
	if other, err := os.ReadFile(filepath.Join(dir, "ca.key")); err == nil && !bytes.Equal(other, key) {
		return "", fmt.Errorf("cannot copy the CA from %s: %s has another one; move that away", from, dir)
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", err
	}
	for _, name := range []string{"ca.key", "ca.crt"} {
		content, err := os.ReadFile(filepath.Join(from, name))
		if err == nil {
			err = fsutil.WriteFile(filepath.Join(dir, name), content)
		}
		if fsutil.IgnoreNotExist(err) != nil { // a missing certificate is made again from the key
			return "", fmt.Errorf("cannot copy the CA from %s: %w", from, err)
		}
	}
	return from, fsutil.SyncDir(dataDir)
}
