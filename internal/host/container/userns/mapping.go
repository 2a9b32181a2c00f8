package userns

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"

	"github.com/moby/sys/user"
	mobyuserns "github.com/moby/sys/userns"
	"golang.org/x/sys/unix"
)

// Mapping determines the user and group IDs that containers can use. The zero value is for root, which
// stores files under their IDs in the container, and runs each container in a [Block].
type Mapping struct {
	// Rootless maps ID 0 to the current user and group.
	Rootless bool
	// UIDs and GIDs are the subordinate IDs to which the IDs from 1 are mapped. They may be empty.
	UIDs, GIDs user.SubID
}

// Detect returns the best mapping that is available to the current user.
var Detect = sync.OnceValue(func() Mapping {
	if os.Geteuid() == 0 {
		// As under `unshare --map-root-user`, this may be an ordinary user who only appears to be root.
		ids, _ := user.CurrentProcessUIDMap()
		return Mapping{Rootless: len(ids) == 1 && ids[0].Count == 1}
	}
	// An error means that the user has no subordinate IDs.
	uids, _ := user.CurrentUserSubUIDs()
	gids, _ := user.CurrentUserSubGIDs()
	// newuidmap is a setuid program, which has no effect under no_new_privs.
	noNewPrivs, _ := unix.PrctlRetInt(unix.PR_GET_NO_NEW_PRIVS, 0, 0, 0, 0)
	if _, err := exec.LookPath("newuidmap"); err != nil || noNewPrivs == 1 || len(uids) == 0 || len(gids) == 0 {
		return Mapping{Rootless: true}
	}
	return Mapping{Rootless: true, UIDs: uids[0], GIDs: gids[0]}
})

// SingleID reports whether containers have only user 0 and group 0.
func (m Mapping) SingleID() bool { return m.Rootless && m.UIDs.Count == 0 }

// Contains reports whether containers can use the given user and group IDs.
func (m Mapping) Contains(uid, gid int) bool {
	if !m.Rootless {
		return uint(uid) < BlockSize && uint(gid) < BlockSize
	}
	return int64(uid) <= m.UIDs.Count && int64(gid) <= m.GIDs.Count
}

// UserXattr reports whether overlayfs needs its userxattr option, as it does in any user namespace.
func (m Mapping) UserXattr() bool { return m.Rootless || mobyuserns.RunningInUserNS() }

// start starts cmd in new namespaces, maps its IDs and returns its standard input.
func (m Mapping) start(cmd *exec.Cmd) (io.WriteCloser, error) {
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	cmd.SysProcAttr = m.processAttributes()
	if err := cmd.Start(); err != nil {
		err = cmp.Or(errors.Unwrap(err), err) // without the path, which means nothing to users
		return nil, fmt.Errorf("cannot create namespaces (containers need root or unprivileged user namespaces): %w", err)
	}
	if m.UIDs.Count == 0 {
		return stdin, nil
	}
	pid := cmd.Process.Pid
	err = cmp.Or(mapIDs("newuidmap", pid, os.Geteuid(), m.UIDs), mapIDs("newgidmap", pid, os.Getegid(), m.GIDs))
	if err != nil {
		stdin.Close()
		_ = cmd.Wait() // it exits at the end of its input
		return nil, err
	}
	return stdin, nil
}

func (m Mapping) processAttributes() *syscall.SysProcAttr {
	attr := &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNS}
	if !m.Rootless {
		return attr
	}
	attr.Cloneflags |= unix.CLONE_NEWUSER
	if m.SingleID() {
		attr.UidMappings = []syscall.SysProcIDMap{{HostID: os.Geteuid(), Size: 1}}
		attr.GidMappings = []syscall.SysProcIDMap{{HostID: os.Getegid(), Size: 1}}
		return attr
	}
	// The child becomes root only after exec, which drops all but its ambient capabilities.
	for capability := range uintptr(unix.CAP_CHECKPOINT_RESTORE + 1) {
		attr.AmbientCaps = append(attr.AmbientCaps, capability)
	}
	return attr
}

func mapIDs(program string, pid, own int, sub user.SubID) error {
	args := strings.Fields(fmt.Sprintf("%d 0 %d 1 1 %d %d", pid, own, sub.SubID, sub.Count))
	if out, err := exec.Command(program, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("cannot map subordinate IDs: %w: %s", err, bytes.TrimSpace(out))
	}
	return nil
}
