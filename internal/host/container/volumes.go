package container

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/host/container/userns"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// ResolveVolumes returns the absolute directory of each volume, by name. It returns an
// [errcode.Invalid] error if one is missing, or overlaps one of stateDirs, in which the host's files
// are private and may be deleted. stateDirs must be absolute.
func ResolveVolumes(volumes map[string]string, stateDirs ...string) (map[string]string, error) {
	resolved := map[string]string{}
	for name, dir := range volumes {
		abs, err := filepath.Abs(dir)
		if err := cmp.Or(err, workload.CheckVolumeName(name)); err != nil {
			return nil, err
		}
		if info, err := os.Stat(dir); err != nil || !info.IsDir() {
			return nil, errcode.New(errcode.Invalid, "create or mount the directory first",
				"cannot use %q as volume %s: %w", dir, name, cmp.Or(err, error(unix.ENOTDIR)))
		}
		abs = fsutil.ResolveLinks(abs)
		for _, stateDir := range stateDirs {
			if stateDir = fsutil.ResolveLinks(stateDir); fsutil.IsWithin(abs, stateDir) || fsutil.IsWithin(stateDir, abs) {
				return nil, errcode.New(errcode.Invalid, "choose a separate directory",
					"volume %s overlaps the state directory %s", name, stateDir)
			}
		}
		resolved[name] = abs
	}
	return resolved, nil
}

func volumeMountPoint(i int) string { return "volume-" + strconv.Itoa(i) }

// mountVolumes mounts the container's volumes in the bundle directory, for runc to bind. It must follow
// mountRoot, which makes mounts private: the host then sees only empty mount points, so that deleting
// the bundle cannot reach a volume's contents.
func (b *bundle) mountVolumes() error {
	for i, v := range b.Volumes {
		var source *os.File
		var err error
		if dir, declared := b.VolumeDirs[v.Name]; declared {
			source, err = openVolume(dir, v)
		} else if b.ManagedDir.Has(v.Name) {
			source, err = b.openManagedVolume(v)
		} else {
			return errcode.New(errcode.Invalid, "", "missing volume: start the host with --volume %s=DIR", v.Name)
		}
		if err == nil {
			err = cmp.Or(b.bindVolume(source, v, volumeMountPoint(i)), source.Close(), b.keepNoExec(volumeMountPoint(i)))
		}
		if err != nil {
			return fmt.Errorf("cannot mount volume %s: %w", v.Name, err)
		}
	}
	return nil
}

// keepNoExec adds the option noexec to the mount of source if its storage has it. runc would otherwise
// clear the option or, without root, fail to.
func (b *bundle) keepNoExec(source string) error {
	var stat unix.Statfs_t
	if err := unix.Statfs(source, &stat); err != nil || stat.Flags&unix.ST_NOEXEC == 0 {
		return err
	}
	for i, m := range b.Spec.Mounts {
		if m.Source == source {
			b.Spec.Mounts[i].Options = append(m.Options, "noexec")
		}
	}
	return nil
}

// openVolume opens v.SubPath without following links out of dir. For a writable mount, a missing
// directory is created with the permissions of dir, as in Kubernetes. Its path must have no links at all,
// because writers are told apart by their paths.
func openVolume(dir string, v workload.VolumeMount) (*os.File, error) {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return nil, err
	}
	defer root.Close()
	name := filepath.Clean(v.SubPath)
	for part := name; part != "." && !v.ReadOnly; part = filepath.Dir(part) {
		if target, err := root.Readlink(part); err == nil {
			return nil, errcode.New(errcode.Invalid, "", "subPath %s is writable, so %s must not be a symbolic link; "+
				"use the path that it leads to (%q), or mount it read-only", name, part, target)
		}
	}
	if _, err := root.Stat(name); errors.Is(err, fs.ErrNotExist) && !v.ReadOnly {
		var parent unix.Stat_t
		if err := cmp.Or(unix.Stat(dir, &parent), root.MkdirAll(name, 0o755)); err != nil {
			return nil, err
		}
		// Buckets and some NFS exports refuse these changes, and apply their own permissions.
		_ = root.Chmod(name, fs.FileMode(parent.Mode).Perm())
		_ = root.Lchown(name, int(parent.Uid), int(parent.Gid))
	}
	f, err := root.OpenFile(name, os.O_RDONLY|unix.O_NONBLOCK, 0) // a FIFO must not block the start
	// A link out of dir has no error number. Unlike failing storage, these are not faults of the host.
	if errno, _ := errors.AsType[syscall.Errno](err); err != nil && slices.Contains([]syscall.Errno{0, unix.ENOENT, unix.ENOTDIR, unix.ELOOP}, errno) {
		return nil, errcode.New(errcode.Invalid, "", "subPath %s must exist, and must not lead out of the volume: %w", name, errors.Unwrap(err))
	}
	return f, err
}

// bindVolume mounts source at a new mount point. It uses the descriptor, because another container
// could replace the path with a link. It omits nested mounts, which would stay writable.
func (b *bundle) bindVolume(source *os.File, v workload.VolumeMount, target string) error {
	info, err := source.Stat()
	switch {
	case err != nil:
	case info.IsDir():
		err = os.Mkdir(target, 0o700)
	default:
		err = os.WriteFile(target, nil, 0o600)
	}
	if err != nil {
		return err
	}
	path := fmt.Sprintf("/proc/self/fd/%d", source.Fd())
	if b.shifter != nil {
		// An ID-mapped mount forbids writes to a directory whose owner the container has no ID for.
		stat := info.Sys().(*syscall.Stat_t)
		if b.IDs.Contains(int(stat.Uid), int(stat.Gid)) && b.shifter.Bind(path, target) == nil {
			return nil
		}
		b.shareUnshifted(source, stat, v)
	}
	return unix.Mount(path, target, "", unix.MS_BIND, "")
}

// shareUnshifted prepares storage that has no ID-mapped mounts, such as NFS, and so sees the container's
// IDs on the host. An empty directory is given to the IDs that match its owner. Data is never changed.
func (b *bundle) shareUnshifted(dir *os.File, stat *syscall.Stat_t, v workload.VolumeMount) {
	first := uint32(b.Block)
	if stat.Uid-first < userns.BlockSize || stat.Mode&0o002 != 0 {
		return
	}
	if _, err := dir.Readdirnames(1); errors.Is(err, io.EOF) && !v.ReadOnly && b.IDs.Contains(int(stat.Uid), int(stat.Gid)) &&
		dir.Chown(int(first+stat.Uid), int(first+stat.Gid)) == nil {
		return
	}
	u := b.Spec.Process.User
	fmt.Fprintf(os.Stderr, "fairlead: volume %s does not support ID-mapped mounts, or its owner is above 65535; "+
		"if access is denied, grant it to %d:%d, which is the container's user %d:%d\n", v.Name, first+u.UID, first+u.GID, u.UID, u.GID)
}
