package process

import (
	"errors"
	"fmt"
	"os"
	"os/user"
	"strconv"
	"syscall"

	"github.com/fairlead-platform/fairlead/internal/deploy/host/driver"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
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
