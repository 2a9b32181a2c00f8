// Package dataformat versions Fairlead's stored state, so that a binary never modifies data that it
// does not understand. A database records the version in its schema. Each role records it in a
// marker file in its own directory, which is DATA/control or DATA/ROLE/NAME.
package dataformat

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
)

// Version is the format that this binary writes. Package migrate converts earlier ones to it.
const Version = 3

// MarkerFile names the file in each role's data directory that records its format version.
const MarkerFile = "format"

// ErrIncompatible reports data in a format other than Version.
var ErrIncompatible = errors.New("incompatible data format")

// ErrNoMarker reports a role's directory that has state, but no MarkerFile. It wraps ErrIncompatible.
var ErrNoMarker = fmt.Errorf("%w: the directory has no marker", ErrIncompatible)

// Check returns an error that wraps ErrIncompatible unless version is the current one.
func Check(version int) error {
	if version == Version {
		return nil
	}
	age, action := "a newer", "upgrade this binary"
	if version < Version {
		age, action = "an older", "start the role that owns the data, which migrates it"
	}
	return fmt.Errorf("%w: %s Fairlead wrote version %d, but this one requires version %d. Nothing was changed; %s",
		ErrIncompatible, age, version, Version, action)
}

// RoleDirs lists the roles' subdirectories of dataDir, such as "control" and "host/a".
func RoleDirs(dataDir string) (all []string) {
	for _, pattern := range []string{"control", "gateway/*", "host/*", "relay/*", "agent/*", "prober/*"} {
		dirs, _ := fs.Glob(os.DirFS(dataDir), pattern) // the patterns are valid
		all = append(all, dirs...)
	}
	return all
}

// InitRoleDir checks the format version of the directory in which a role keeps its state. If it is
// new, InitRoleDir creates it and writes MarkerFile. Call it before writing anything else there.
func InitRoleDir(dir string) error {
	version, err := ReadMarker(dir)
	if err == nil {
		return Check(version)
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	return fsutil.WriteFile(filepath.Join(dir, MarkerFile), fmt.Appendf(nil, "%d\n", Version))
}

// IsRoleDir reports whether a role keeps its state in dir.
func IsRoleDir(dir string) bool {
	content, _ := os.ReadFile(filepath.Join(dir, MarkerFile))
	_, err := strconv.Atoi(strings.TrimSpace(string(content)))
	return err == nil && hasState(dir)
}

func hasState(dir string) bool {
	return slices.ContainsFunc([]string{"lock", "gateway.lock", "routes", "slots"}, func(name string) bool {
		_, err := os.Lstat(filepath.Join(dir, name))
		return err == nil
	})
}

// ReadMarker returns the format version of a role's directory. It returns fs.ErrNotExist if dir is unused.
func ReadMarker(dir string) (int, error) {
	// Look for state before reading the marker: a concurrent first start writes the marker first.
	used := hasState(dir)
	marker := filepath.Join(dir, MarkerFile)
	content, err := os.ReadFile(marker)
	if used && errors.Is(err, fs.ErrNotExist) {
		return 0, fmt.Errorf("%w: %s is missing. Nothing was changed; restore the file", ErrNoMarker, marker)
	}
	if err != nil {
		return 0, err
	}
	version, err := strconv.Atoi(strings.TrimSpace(string(content)))
	if err != nil {
		return 0, fmt.Errorf("%w: %s should contain only the format version number (%d for data written by "+
			"this version of Fairlead); correct it or restore it from a backup", ErrIncompatible, marker, Version)
	}
	return version, nil
}
