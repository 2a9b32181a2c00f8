package container

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	securejoin "github.com/cyphar/filepath-securejoin"
	"github.com/moby/sys/mountinfo"
	"github.com/moby/sys/user"
	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

const maxAccountFileBytes = 4 << 20

// mountRoot mounts the layers, below a new writable layer, at dirRoot in the working directory. The
// process must have its own mount namespace.
func (b *bundle) mountRoot() (err error) {
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("cannot isolate the container's mounts: %w", err)
	}
	if b.Block != 0 {
		if b.shifter, err = b.Block.NewShifter(); err != nil { // the process exits soon, which closes it
			return err
		}
	}
	errs := []error{os.Mkdir(dirRoot, 0o755), os.Mkdir(dirUpper, 0o755), b.Block.Chown(dirUpper, 0, 0), os.Mkdir(dirWork, 0o700)}
	// Mount options are limited to one page, so they refer to the layers through short names.
	links := make([]string, len(b.Layers))
	for i, layer := range b.Layers {
		links[i] = strconv.Itoa(i)
		errs = append(errs, b.linkLayer(layer, links[i]))
	}
	if err := cmp.Or(errs...); err != nil {
		return err
	}
	// Without volatile, each exit would flush the whole file system for files that are then deleted.
	options := fmt.Sprintf("lowerdir=%s,upperdir=%s,workdir=%s,volatile", strings.Join(links, ":"), dirUpper, dirWork)
	if b.IDs.UserXattr() {
		options += ",userxattr"
	}
	if err := unix.Mount("overlay", dirRoot, "overlay", unix.MS_NODEV, options); err != nil {
		return mountError(err)
	}
	return nil
}

func mountError(err error) error {
	return fmt.Errorf("cannot mount the image (that needs Linux 5.19, or 5.11 without root, and a data directory "+
		"on a local file system such as ext4 or XFS): %w", err)
}

// linkLayer makes a layer's files appear at name, with the container's IDs.
func (b *bundle) linkLayer(layer, name string) error {
	if b.shifter == nil {
		return os.Symlink(layer, name)
	}
	if err := os.Mkdir(name, 0o700); err != nil {
		return err
	}
	if err := b.shifter.Bind(layer, name); err != nil {
		return mountError(err)
	}
	return nil
}

// exposedRoot is an empty directory on a root host. Each runc sees its own container's image there.
const exposedRoot = "/run/fairlead-rootfs"

// exposeRoot lets runc find the mounted image once it has become the container's root user, who cannot
// enter a root host's state directory. The mount exists only in this process's namespace.
func (b *bundle) exposeRoot() error {
	if b.Block == 0 {
		return nil
	}
	b.Spec.Root.Path = exposedRoot
	if err := cmp.Or(os.MkdirAll(exposedRoot, 0o755), unix.Mount(dirRoot, exposedRoot, "", unix.MS_BIND, "")); err != nil {
		return fmt.Errorf("cannot mount the image at %s: %w", exposedRoot, err)
	}
	return nil
}

// statFile resolves a path within the mounted image. The info is nil unless it names a regular file.
func statFile(name string) (hostPath string, info os.FileInfo) {
	hostPath, err := securejoin.SecureJoin(dirRoot, name)
	if err != nil {
		return "", nil
	}
	if info, err = os.Stat(hostPath); err != nil || !info.Mode().IsRegular() {
		return "", nil
	}
	return hostPath, info
}

// checkAccountFiles rejects an image whose account files would block runc when it reads them.
func checkAccountFiles() error {
	for _, name := range []string{"/etc/passwd", "/etc/group"} {
		hostPath, err := securejoin.SecureJoin(dirRoot, name)
		if err != nil {
			return errcode.New(errcode.Invalid, "", "cannot resolve %s in the image: %w", name, err)
		}
		if info, err := os.Stat(hostPath); err == nil && !info.Mode().IsRegular() {
			return errcode.New(errcode.Invalid, "", "%s in the image is not a regular file", name)
		}
	}
	return nil
}

// checkMountTargets rejects an image whose links would redirect a mount onto [workload.ReservedDirs].
func (b *bundle) checkMountTargets() error {
	for _, dir := range workload.ReservedDirs {
		if info, err := os.Lstat(dirRoot + dir); err == nil && !info.IsDir() {
			return errcode.New(errcode.Invalid, "", "%s in the image is not a directory", dir)
		}
	}
	for _, m := range b.Spec.Mounts {
		if m.Type != "bind" && workload.IsReservedPath(m.Destination) {
			continue // one of the runtime's own
		}
		resolved, err := securejoin.SecureJoin(dirRoot, m.Destination)
		if err != nil {
			return errcode.New(errcode.Invalid, "", "cannot resolve %s in the image: %w", m.Destination, err)
		}
		// runc would remove the path of the root from the start of a destination.
		target := path.Join("/", strings.TrimPrefix(resolved, dirRoot))
		if target == "/" || workload.IsReservedPath(target) || strings.HasPrefix(m.Destination, exposedRoot) {
			return errcode.New(errcode.Invalid, "", "cannot mount anything at %s: in the image it is %s, "+
				"which the container runtime provides", m.Destination, target)
		}
	}
	return nil
}

// checkMounted rejects a created container, which has not run its program yet, if a mount ended up on the root or in
// [workload.ReservedDirs]. checkMountTargets cannot foresee that, since one mount may add or hide the links that
// another follows, and a volume's links may change at any time.
func (b *bundle) checkMounted() error {
	var pid int
	if err := fsutil.ReadJSON(filePID, &pid); err != nil {
		return err
	}
	table, err := os.Open(fmt.Sprintf("/proc/%d/mountinfo", pid))
	if err != nil {
		return err
	}
	defer table.Close()
	allowed, err := mountinfo.GetMountsFromReader(table, func(m *mountinfo.Info) (skip, stop bool) {
		return m.Mountpoint == "/" || workload.IsReservedPath(m.Mountpoint), false
	})
	wanted := slices.DeleteFunc(slices.Clone(b.Spec.Mounts), func(m specs.Mount) bool { return workload.IsReservedPath(m.Destination) })
	if err == nil && len(allowed) < len(wanted) {
		return errcode.New(errcode.Invalid, "", "a symbolic link redirects a mount to /, /dev, /proc or /sys, which the container runtime provides")
	}
	return err
}

// lookupUser resolves USER[:GROUP] in the mounted image. An empty name means root.
func lookupUser(name string) (specs.User, error) {
	read := func(file string) io.Reader {
		var data []byte // images need not have the file
		if hostPath, info := statFile(file); info != nil && info.Size() <= maxAccountFileBytes {
			data, _ = os.ReadFile(hostPath)
		}
		return bytes.NewReader(data)
	}
	found, err := user.GetExecUser(name, nil, read("/etc/passwd"), read("/etc/group"))
	if err != nil {
		return specs.User{}, errcode.New(errcode.Invalid, "", "cannot run the image as %q: %w", name, err)
	}
	u := specs.User{UID: uint32(found.Uid), GID: uint32(found.Gid)}
	for _, gid := range append(found.Sgids, found.Gid) {
		u.AdditionalGids = append(u.AdditionalGids, uint32(gid))
	}
	return u, nil
}

// findProgram returns an error unless the mounted image contains the process's program, or a
// volume or a mounted file may.
func findProgram(p *specs.Process, volumes []workload.VolumeMount, files []driver.Mount) error {
	program, dirs := p.Args[0], []string{""}
	for _, entry := range p.Env {
		if list, ok := strings.CutPrefix(entry, "PATH="); ok && !strings.Contains(program, "/") {
			dirs = filepath.SplitList(list)
		}
	}
	for _, dir := range dirs {
		file := path.Join(dir, program)
		if !path.IsAbs(file) {
			file = path.Join(p.Cwd, file)
		}
		for _, v := range volumes {
			if fsutil.IsWithin(file, v.Path) {
				return nil
			}
		}
		if slices.ContainsFunc(files, func(m driver.Mount) bool { return m.Executable && m.Target == file }) {
			return nil
		}
		if _, info := statFile(file); info != nil && info.Mode()&0o111 != 0 {
			return nil
		}
	}
	return errcode.New(errcode.Invalid, "", "command %q was not found in the image, or is not executable", program)
}

// restoreImplicitDirs gives each directory that a layer only implies the owner and mode that it has
// in the layers below. This cannot be done while unpacking, because images share layers.
func (b *bundle) restoreImplicitDirs() error {
	first := uint32(b.Block)
	for _, dir := range slices.Concat(b.ImplicitDirs...) {
		got, want := statDir(dirRoot, dir), b.declaredDir(dir)
		if got == nil || want == nil || got.Mode == want.Mode && got.Uid-first == want.Uid && got.Gid-first == want.Gid {
			continue
		}
		target := filepath.Join(dirRoot, dir)
		err := cmp.Or(b.Block.Chown(target, want.Uid, want.Gid), syscall.Chmod(target, want.Mode&^syscall.S_IFMT))
		if err != nil {
			return fmt.Errorf("cannot set the owner and mode of %s: %w", dir, err)
		}
	}
	return nil
}

// declaredDir describes dir in the topmost layer that has an entry for it, or returns nil.
func (b *bundle) declaredDir(dir string) *syscall.Stat_t {
	for i, layer := range b.Layers {
		if _, implicit := slices.BinarySearch(b.ImplicitDirs[i], dir); implicit {
			continue
		}
		if _, err := os.Lstat(filepath.Join(layer, dir)); !errors.Is(err, os.ErrNotExist) {
			return statDir(layer, dir)
		}
	}
	return nil
}

// statDir returns nil unless dir is a directory under root with no symbolic link in its path.
func statDir(root, dir string) *syscall.Stat_t {
	resolved, err := securejoin.SecureJoin(root, dir)
	if err != nil || resolved != filepath.Join(root, dir) {
		return nil
	}
	var st syscall.Stat_t
	if syscall.Lstat(resolved, &st) != nil || st.Mode&syscall.S_IFMT != syscall.S_IFDIR {
		return nil
	}
	return &st
}
