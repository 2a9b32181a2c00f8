package users

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/platform/fsutil"
)

// linkPrefix begins the names of the links in [Allocator.MachineDir].
const linkPrefix = "users-"

// Announce makes the IDs that are already assigned known to the machine's other hosts. A host calls it
// when it starts, because MachineDir does not survive a reboot.
func (a Allocator) Announce() error {
	if _, err := os.Stat(a.Dir); err != nil || a.MachineDir == "" {
		return fsutil.IgnoreNotExist(err)
	}
	name := fmt.Sprintf("%s%x", linkPrefix, sha256.Sum256([]byte(a.Dir)))
	if err := os.Symlink(a.Dir, filepath.Join(a.MachineDir, name)); err != nil && !errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("cannot share this host's user IDs with the machine's other hosts: %w", err)
	}
	return nil
}

// lockMachine stops the machine's other hosts from assigning IDs, and returns the directories of all hosts.
func (a Allocator) lockMachine() (dirs []string, unlock func(), err error) {
	if a.MachineDir == "" {
		return nil, func() {}, nil
	}
	f, err := os.Open(a.MachineDir)
	if err != nil {
		return nil, nil, err
	}
	var names []string
	if err = errors.Join(fsutil.Lock(f), a.Announce()); err == nil {
		names, err = f.Readdirnames(0)
	}
	if err != nil {
		f.Close()
		return nil, nil, err
	}
	for _, name := range names {
		if !strings.HasPrefix(name, linkPrefix) {
			continue
		}
		link := filepath.Join(a.MachineDir, name)
		if _, err := os.Stat(link); errors.Is(err, fs.ErrNotExist) {
			_ = os.Remove(link) // the host's data was deleted; a link that remains does no harm
			continue
		}
		dirs = append(dirs, link)
	}
	return dirs, func() { f.Close() }, nil
}

// assignedToOther reports whether dir records id for another holder than the given one.
func assignedToOther(dir, id, holder string) bool {
	owner, err := os.Readlink(filepath.Join(dir, id))
	return err == nil && owner != holder
}
