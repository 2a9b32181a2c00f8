package process

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/user"
	"runtime"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
)

// LookupUser finds a user and its groups by name or UID. It returns nil for an empty name or the
// host's own user. Any other user requires the host to run as root.
func LookupUser(name string) (*driver.User, error) {
	if name == "" {
		return nil, nil
	}
	u, err := user.Lookup(name)
	if err != nil {
		if u, err = user.LookupId(name); err != nil {
			return nil, errcode.New(errcode.Invalid, "", "cannot run as user %q: there is no such user on this host", name)
		}
	}
	if u.Uid == strconv.Itoa(os.Geteuid()) {
		return nil, nil
	}
	if os.Geteuid() != 0 {
		return nil, errcode.New(errcode.Invalid, "run the host as root, or remove the user setting",
			"cannot run as user %q: the host is not running as root", name)
	}
	groups, err := u.GroupIds()
	if err != nil {
		return nil, fmt.Errorf("cannot read the groups of user %q: %w", name, err)
	}
	uid, uerr := strconv.ParseUint(u.Uid, 10, 32)
	gid, gerr := strconv.ParseUint(u.Gid, 10, 32)
	cred := &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}
	err = errors.Join(uerr, gerr)
	for _, g := range groups {
		n, perr := strconv.ParseUint(g, 10, 32)
		err = errors.Join(err, perr)
		cred.Groups = append(cred.Groups, uint32(n))
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read user %q: %w", name, err)
	}
	return &driver.User{Name: u.Username, Home: u.HomeDir, Credential: cred}, nil
}

// nobody can reach only the files that every user can.
var nobody = &syscall.Credential{Uid: 65534, Gid: 65534}

// asUser calls f with the file permissions of user, so that an error about a path that a deployer chose
// does not reveal the host's private files. A nil user is the host's own. f must not start goroutines.
func asUser(user *syscall.Credential, f func() error) error {
	if user == nil || os.Geteuid() != 0 {
		return f()
	}
	ownGroups, err := unix.Getgroups()
	if err != nil {
		return err
	}
	var groups []int
	for _, g := range user.Groups {
		groups = append(groups, int(g))
	}
	// These calls, unlike those of package syscall, affect only the current thread.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if err := unix.Setgroups(groups); err != nil {
		return fmt.Errorf("cannot check paths as user %d: %w", user.Uid, err)
	}
	setEffective := func(call uintptr, id uint32) error {
		if _, _, errno := unix.RawSyscall(call, ^uintptr(0), uintptr(id), ^uintptr(0)); errno != 0 {
			return fmt.Errorf("cannot check paths as user %d: %w", user.Uid, errno)
		}
		return nil
	}
	if err = cmp.Or(setEffective(unix.SYS_SETRESGID, user.Gid), setEffective(unix.SYS_SETRESUID, user.Uid)); err == nil {
		err = f()
	}
	return cmp.Or(setEffective(unix.SYS_SETRESUID, 0), setEffective(unix.SYS_SETRESGID, uint32(os.Getgid())), unix.Setgroups(ownGroups), err)
}
