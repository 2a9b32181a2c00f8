// Package users gives each service its own unprivileged user ID, so that its processes cannot read the
// host's keys or interfere with other services. The IDs have no entry in /etc/passwd.
package users

import (
	"cmp"
	"errors"
	"fmt"
	"hash/fnv"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"

	"github.com/fairlead-platform/fairlead/internal/deploy/host/driver"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/fsutil"
)

// Allocator assigns IDs from a range. A service's ID is derived from its name, so it is the same on
// all hosts unless two names collide. Until it is released, an ID is not given to another service,
// because files that it owns may remain. An Allocator is safe for concurrent use.
type Allocator struct {
	// Dir records each assigned ID as a symbolic link to the service's name.
	Dir string
	// MachineDir is shared by the hosts of one machine, which also share its IDs. It has a link to the
	// Dir of each. If it is empty, other hosts are ignored.
	MachineDir string
	// First and Last are the inclusive bounds of the range.
	First, Last uint32
	// Size is the number of consecutive IDs that each service gets. The default is 1.
	Size uint32
}

// ForService returns the service's user, whose only group has the same number. It returns
// [errcode.Exhausted] if all IDs are taken.
func (a Allocator) ForService(name string) (*driver.User, error) {
	id, err := a.FirstID(name)
	if err != nil {
		return nil, errcode.Wrap(errcode.CodeOf(err), "if all IDs are in use, start the host with a larger --uid-range", err)
	}
	return &driver.User{Name: name, Credential: &syscall.Credential{Uid: id, Gid: id}}, nil
}

// FirstID returns the first of the service's IDs. It returns [errcode.Exhausted] if all are taken.
func (a Allocator) FirstID(name string) (uint32, error) {
	if err := os.MkdirAll(a.Dir, 0o700); err != nil {
		return 0, fmt.Errorf("cannot assign a user ID: %w", err)
	}
	peers, unlock, err := a.lockMachine()
	if err != nil {
		return 0, fmt.Errorf("cannot assign a user ID: %w", err)
	}
	defer unlock()
	hash := fnv.New32a()
	hash.Write([]byte(name))
	size := cmp.Or(a.Size, 1)
	count := (uint64(a.Last-a.First) + 1) / uint64(size)
	for i := range count {
		id := a.First + size*uint32((uint64(hash.Sum32())+i)%count)
		text := strconv.FormatUint(uint64(id), 10)
		if slices.ContainsFunc(peers, func(dir string) bool { return assignedToOther(dir, text, name) }) {
			continue
		}
		claimed, err := a.claim(text, name)
		if err != nil {
			return 0, fmt.Errorf("cannot assign a user ID: %w", err)
		}
		if claimed {
			return id, nil
		}
	}
	return 0, errcode.New(errcode.Exhausted, "", "cannot assign a user ID: all of %d-%d are in use", a.First, a.Last)
}

// Release frees the IDs of the services for which inUse returns false. No instance may be starting.
func (a Allocator) Release(inUse func(service string) bool) error {
	entries, err := os.ReadDir(a.Dir)
	err = fsutil.IgnoreNotExist(err)
	for _, e := range entries {
		link := filepath.Join(a.Dir, e.Name())
		if owner, linkErr := os.Readlink(link); linkErr == nil && !inUse(owner) {
			err = errors.Join(err, os.Remove(link))
		}
	}
	return err
}

// claim assigns id to the service if it is free, and reports whether the service has it.
func (a Allocator) claim(id, service string) (bool, error) {
	link := filepath.Join(a.Dir, id)
	if owner, err := os.Readlink(link); !errors.Is(err, fs.ErrNotExist) {
		return owner == service, err
	}
	_, userErr := user.LookupId(id)
	_, groupErr := user.LookupGroupId(id)
	if userErr == nil || groupErr == nil {
		return false, nil // one of the machine's own accounts
	}
	err := os.Symlink(service, link)
	if errors.Is(err, fs.ErrExist) {
		return a.claim(id, service) // a concurrent call claimed it
	}
	return err == nil, cmp.Or(err, fsutil.SyncDir(a.Dir))
}
