package userns

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"syscall"

	"github.com/moby/sys/user"
	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// BlockSize is the number of user IDs, and of group IDs, in a container on a root host.
const BlockSize = 1 << 16

// FirstBlockID and LastBlockID bound the IDs from which blocks are taken. The range is above the default
// one for /etc/subuid, and below the default one for isolated processes.
const (
	FirstBlockID = 0x2800_0000
	LastBlockID  = 0x6fff_ffff
)

// Block is the host ID to which a root host maps a container's ID 0. The next [BlockSize] - 1 IDs follow
// it. The zero value stands for a rootless host, whose [Func] processes already have the container's IDs.
type Block uint32

// Chown makes the container's user uid and group gid the owners of path. It does not follow a link.
func (b Block) Chown(path string, uid, gid uint32) error {
	return os.Lchown(path, int(uint32(b)+uid), int(uint32(b)+gid))
}

// BlockRange returns the first and last ID that this process can give to blocks. It returns
// [errcode.Invalid] if it runs in a user namespace that has too few IDs.
func BlockRange() (first, last uint32, _ error) {
	uids, uidErr := user.CurrentProcessUIDMap()
	gids, gidErr := user.CurrentProcessGIDMap()
	if err := cmp.Or(uidErr, gidErr); err != nil {
		return 0, 0, errcode.New(errcode.Invalid, "", "containers need a kernel with user namespaces: %w", err)
	}
	end := min(mappedEnd(uids), mappedEnd(gids), LastBlockID+1)
	if end < FirstBlockID+BlockSize {
		return 0, 0, errcode.New(errcode.Invalid, "", "containers need user and group IDs from %d, which the host's own "+
			"user namespace lacks; give it a billion IDs, or run the host as another user than root", FirstBlockID)
	}
	return FirstBlockID, uint32(end - 1), nil
}

// mappedEnd returns the end of the range that contains FirstBlockID, or zero.
func mappedEnd(ranges []user.IDMap) int64 {
	for _, r := range ranges {
		if r.ID <= FirstBlockID && FirstBlockID < r.ID+r.Count {
			return r.ID + r.Count
		}
	}
	return 0
}

// Shifter creates ID-mapped mounts, in which the files of ID n belong to a container's ID n. Nothing
// changes on disk, so containers with different blocks can share layers and volumes.
type Shifter struct{ namespace *os.File }

// NewShifter returns a Shifter for b, which the caller must close. It needs root.
func (b Block) NewShifter() (*Shifter, error) {
	ids := []syscall.SysProcIDMap{{HostID: int(b), Size: BlockSize}}
	return newShifter(ids, ids)
}

// NewOwnerShifter is like [Block.NewShifter], but the files of one user and group belong to the given user instead.
func NewOwnerShifter(uid, gid uint32, to *syscall.Credential) (*Shifter, error) {
	return newShifter([]syscall.SysProcIDMap{{ContainerID: int(uid), HostID: int(to.Uid), Size: 1}},
		[]syscall.SysProcIDMap{{ContainerID: int(gid), HostID: int(to.Gid), Size: 1}})
}

func newShifter(uids, gids []syscall.SysProcIDMap) (*Shifter, error) {
	input, hold, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer input.Close()
	defer hold.Close()
	// Only a process can create a user namespace. This one waits for its input.
	p, err := os.StartProcess("/proc/self/exe", []string{probe.name}, &os.ProcAttr{
		Files: []*os.File{input}, Sys: &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWUSER, UidMappings: uids, GidMappings: gids},
	})
	if err != nil {
		// The code keeps ENOSPC, which the limit on namespaces causes, from meaning a full disk.
		return nil, errcode.New(errcode.Invalid, "", "cannot create a user namespace (check the sysctl user.max_user_namespaces): %s",
			cmp.Or(errors.Unwrap(err), err).Error())
	}
	namespace, err := os.Open(fmt.Sprintf("/proc/%d/ns/user", p.Pid))
	_ = p.Kill() // if this fails, it has exited
	_, _ = p.Wait()
	return &Shifter{namespace}, err
}

// Close releases s. Its mounts remain.
func (s *Shifter) Close() { s.namespace.Close() }

// Bind mounts source at target, without the mounts below it. It fails if the kernel cannot map the IDs
// of that file system.
func (s *Shifter) Bind(source, target string) error {
	tree, err := unix.OpenTree(unix.AT_FDCWD, source, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return os.NewSyscallError("open_tree", err)
	}
	defer unix.Close(tree)
	if err := s.Apply(tree); err != nil {
		return err
	}
	return os.NewSyscallError("move_mount", unix.MoveMount(tree, "", unix.AT_FDCWD, target, unix.MOVE_MOUNT_F_EMPTY_PATH))
}

// Apply maps the IDs of a mount that has never been attached, given its descriptor.
func (s *Shifter) Apply(tree int) error {
	attr := &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_IDMAP, Userns_fd: uint64(s.namespace.Fd())}
	return os.NewSyscallError("mount_setattr", unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, attr))
}
