// Package users gives each service its own unprivileged user ID, so that its processes cannot read the
// host's keys or interfere with other services. The IDs have no entry in /etc/passwd.
package users

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// maxSpares limits the search for free IDs.
const maxSpares = 8

// Allocator maps the numbers that the control plane gives workloads to IDs in a range. A number has the
// same IDs on all hosts with that range, unless another holder or an account on the machine has them.
// It then gets spare IDs, to which no other number maps. An Allocator is safe for concurrent use.
type Allocator struct {
	// Dir records each assigned ID as a symbolic link to its holder.
	Dir string
	// MachineDir is shared by the hosts of one machine, which also share its IDs. It has a link to the
	// Dir of each.
	MachineDir string
	// First and Last are the inclusive bounds of the range.
	First, Last uint32
	// Size is the number of consecutive IDs that each service gets. The default is 1.
	Size uint32
}

// ForService returns the service's user, whose only group has the same number.
func (a Allocator) ForService(name string, n workload.UserNumber) (*driver.User, error) {
	id, err := a.FirstID(n)
	if err != nil {
		return nil, err
	}
	return &driver.User{Name: name, Credential: &syscall.Credential{Uid: id, Gid: id}}, nil
}

// FirstID returns the first of a workload's IDs. It returns [errcode.Exhausted] if they and all their
// spares are taken or outside the range.
func (a Allocator) FirstID(n workload.UserNumber) (uint32, error) {
	if n.Holder == "" || n.Index >= workload.UserNumbers {
		return 0, errcode.New(errcode.Invalid, "delete the workload and deploy it again", "the workload has no user IDs")
	}
	if err := os.MkdirAll(a.Dir, 0o700); err != nil {
		return 0, fmt.Errorf("cannot assign a user ID: %w", err)
	}
	peers, unlock, err := a.lockMachine()
	if err != nil {
		return 0, fmt.Errorf("cannot assign a user ID: %w", err)
	}
	defer unlock()
	size := uint64(cmp.Or(a.Size, 1))
	var ids []uint64
	for id := uint64(a.First) + size*uint64(n.Index); id+size-1 <= uint64(a.Last) && len(ids) <= maxSpares; id += size * workload.UserNumbers {
		// IDs that this host has used come first: whatever made it choose a spare may have gone.
		if owner, _ := os.Readlink(filepath.Join(a.Dir, strconv.FormatUint(id, 10))); owner == n.Holder {
			ids = slices.Insert(ids, 0, id)
		} else {
			ids = append(ids, id)
		}
	}
	for _, id := range ids {
		text := strconv.FormatUint(id, 10)
		if slices.ContainsFunc(peers, func(dir string) bool { return assignedToOther(dir, text, n.Holder) }) {
			continue
		}
		claimed, err := a.claim(text, n.Holder)
		if err != nil {
			return 0, fmt.Errorf("cannot assign a user ID: %w", err)
		}
		if claimed {
			return uint32(id), nil
		}
	}
	return 0, errcode.New(errcode.Exhausted, "deploy the workload under another name", "cannot assign a user ID: the workload's IDs "+
		"are outside %d-%d, or belong to other workloads or accounts on this machine", a.First, a.Last)
}

// claim assigns id to the holder if it is free, and reports whether the holder has it.
func (a Allocator) claim(id, holder string) (bool, error) {
	link := filepath.Join(a.Dir, id)
	if owner, err := os.Readlink(link); !errors.Is(err, fs.ErrNotExist) {
		return owner == holder, err
	}
	_, userErr := user.LookupId(id)
	_, groupErr := user.LookupGroupId(id)
	if userErr == nil || groupErr == nil {
		return false, nil // one of the machine's own accounts
	}
	err := os.Symlink(holder, link)
	if errors.Is(err, fs.ErrExist) {
		return a.claim(id, holder) // a concurrent call claimed it
	}
	return err == nil, cmp.Or(err, fsutil.SyncDir(a.Dir))
}

// linkPrefix begins the names of the links in [Allocator.MachineDir].
const linkPrefix = "users-"

// Announce makes the IDs that are already assigned known to the machine's other hosts. A host calls it
// when it starts, because MachineDir does not survive a reboot.
func (a Allocator) Announce() error {
	if _, err := os.Stat(a.Dir); err != nil {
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
