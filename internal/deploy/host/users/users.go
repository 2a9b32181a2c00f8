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
	"strconv"
	"syscall"

	"github.com/fairlead-platform/fairlead/internal/deploy/host/driver"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/fsutil"
)

// Allocator assigns IDs from a range. A service's ID is derived from its name, so it is the same on
// all hosts unless two names collide. An ID is never given to another service, because files that it
// owns may remain. An Allocator is safe for concurrent use.
type Allocator struct {
	// Dir records each assigned ID as a symbolic link to the service's name.
	Dir string
	// First and Last are the inclusive bounds of the range.
	First, Last uint32
}

// ForService returns the service's user, whose only group has the same number. It returns
// [errcode.Exhausted] if all IDs are taken.
func (a Allocator) ForService(name string) (*driver.User, error) {
	if err := os.MkdirAll(a.Dir, 0o700); err != nil {
		return nil, fmt.Errorf("cannot assign a user ID: %w", err)
	}
	hash := fnv.New32a()
	hash.Write([]byte(name))
	size := uint64(a.Last-a.First) + 1
	for i := range size {
		id := a.First + uint32((uint64(hash.Sum32())+i)%size)
		claimed, err := a.claim(strconv.FormatUint(uint64(id), 10), name)
		if err != nil {
			return nil, fmt.Errorf("cannot assign a user ID: %w", err)
		}
		if claimed {
			return &driver.User{Name: name, Credential: &syscall.Credential{Uid: id, Gid: id}}, nil
		}
	}
	return nil, errcode.New(errcode.Exhausted, "start the host with a larger --uid-range",
		"cannot assign a user ID: all of %d-%d are in use", a.First, a.Last)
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
