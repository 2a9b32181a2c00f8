// Package quota limits the size of a directory with the project quotas of ext4 and XFS. It needs root and Linux 5.14.
package quota

import (
	"errors"
	"fmt"
	"os"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

var (
	// ErrUnsupported means that the file system does not enforce project quotas, or that this process may not set them.
	ErrUnsupported = errors.New("project quotas are unavailable")
	// ErrUnassigned means that [Assign] has not succeeded for a directory.
	ErrUnassigned = errors.New("the directory has no project of its own")
)

// From linux/quota.h, linux/dqblk_xfs.h and linux/fs.h.
const (
	projectQuota    = 2
	getQuota        = 0x800007
	setQuota        = 0x800008
	getStatus       = 'X'<<8 + 8
	statusVersion   = 1
	projectEnforced = 1 << 5
	blockLimitsSet  = 1
	limitUnit       = 1024

	getAttributes   = 0x801c581f
	setAttributes   = 0x401c5820
	inheritsProject = 0x200
)

// ownProjects marks the project IDs of this package, which keeps them apart from those that administrators number from 1.
const ownProjects = 1 << 30

// limits is struct if_dqblk.
type limits struct {
	blockHard, blockSoft, usedBytes, inodeHard, inodeSoft, usedInodes, blockTime, inodeTime uint64
	valid                                                                                   uint32
}

// status is struct fs_quota_statv.
type status struct {
	version, _ uint8
	flags      uint16
	_          [156]byte
}

// attributes is struct fsxattr.
type attributes struct {
	flags, extentSize, extents, project, cowExtentSize uint32
	_                                                  [8]byte
}

// directory is an open directory on a file system that enforces project quotas.
type directory struct {
	*os.File
	attributes attributes
}

func open(path string) (*directory, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	d, st := &directory{File: f}, status{version: statusVersion}
	switch {
	case d.quotactl(getStatus, 0, unsafe.Pointer(&st)) != nil || st.flags&projectEnforced == 0:
		err = fmt.Errorf("%w: the file system is not ext4 or XFS with the option prjquota, or Linux is older than 5.14", ErrUnsupported)
	case errors.Is(d.quotactl(getQuota, 0, unsafe.Pointer(new(limits))), unix.EPERM):
		err = fmt.Errorf("%w: the host does not run as root", ErrUnsupported)
	default:
		err = d.ioctl(getAttributes)
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return d, nil
}

func (d *directory) quotactl(command uintptr, project uint32, data unsafe.Pointer) error {
	_, _, errno := unix.Syscall6(unix.SYS_QUOTACTL_FD, d.Fd(), command<<8|projectQuota, uintptr(project), uintptr(data), 0, 0)
	if errno != 0 {
		return os.NewSyscallError("quotactl_fd", errno)
	}
	return nil
}

func (d *directory) ioctl(request uintptr) error {
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, d.Fd(), request, uintptr(unsafe.Pointer(&d.attributes)))
	if errno != 0 {
		return os.NewSyscallError("ioctl", errno)
	}
	return nil
}

func (d *directory) limits(project uint32) (l limits, err error) {
	err = d.quotactl(getQuota, project, unsafe.Pointer(&l))
	if errors.Is(err, unix.ENOENT) { // XFS has no record of an unused project
		return limits{}, nil
	}
	return l, err
}

func (d *directory) setLimit(project uint32, bytes int64) error {
	l := limits{blockHard: (uint64(bytes) + limitUnit - 1) / limitUnit, valid: blockLimitsSet}
	return d.quotactl(setQuota, project, unsafe.Pointer(&l))
}

// openAssigned opens a directory for which [Assign] has succeeded.
func openAssigned(path string) (*directory, error) {
	d, err := open(path)
	if err == nil && (d.attributes.project&ownProjects == 0 || d.attributes.flags&inheritsProject == 0) {
		return nil, errors.Join(ErrUnassigned, d.Close())
	}
	return d, err
}

// Assign gives an empty directory, and all that will be created in it, a project without a limit. It leaves alone a directory
// that has inherited a project, because that could then no longer be renamed.
func Assign(path string) error {
	d, err := open(path)
	if err != nil {
		return err
	}
	defer d.Close()
	info, err := d.Stat()
	if err != nil {
		return err
	}
	if d.attributes.project != 0 {
		return fmt.Errorf("%w: it is inside project %d", ErrUnsupported, d.attributes.project)
	}
	for candidate := info.Sys().(*syscall.Stat_t).Ino; ; candidate++ { // concurrent calls start at different numbers
		project := ownProjects | uint32(candidate%ownProjects)
		l, err := d.limits(project)
		if err != nil {
			return err
		}
		if l.usedInodes > 0 {
			continue
		}
		if err := d.setLimit(project, 0); err != nil { // a deleted directory may have left one
			return err
		}
		d.attributes.project = project
		d.attributes.flags |= inheritsProject
		return d.ioctl(setAttributes)
	}
}

// Usage is the disk space that a directory takes, and its limit or zero.
type Usage struct{ Bytes, Limit int64 }

// Of returns the usage of a directory, without reading its files.
func Of(path string) (Usage, error) {
	d, err := openAssigned(path)
	if err != nil {
		return Usage{}, err
	}
	defer d.Close()
	l, err := d.limits(d.attributes.project)
	return Usage{Bytes: int64(l.usedBytes), Limit: int64(l.blockHard) * limitUnit}, err
}

// SetLimit durably sets the limit of a directory. Zero removes it.
func SetLimit(path string, bytes int64) error {
	d, err := openAssigned(path)
	if err != nil {
		return err
	}
	defer d.Close()
	if err := d.setLimit(d.attributes.project, bytes); err != nil {
		return err
	}
	return os.NewSyscallError("syncfs", unix.Syncfs(int(d.Fd())))
}
