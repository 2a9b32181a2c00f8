package container

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	securejoin "github.com/cyphar/filepath-securejoin"
	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/deploy/sourcedir"
	"github.com/fairlead-platform/fairlead/internal/host/container/userns"
	"github.com/fairlead-platform/fairlead/internal/host/quota"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// Entries of a managed volume's directory.
const (
	volumeData = "data" // what instances mount
	volumeNew  = "new"  // exists until a writer has chosen the owner and first contents of volumeData
	volumeSeed = "seed" // a complete copy of those contents, while they are being moved in
)

// detachedPrefix begins the name of a directory that is not a volume yet, or any more.
const detachedPrefix = ".detached-"

// ManagedVolumes is the directory in which a host keeps the volumes that it creates. Files have the IDs that
// containers see, so that they suit any workload and host. The caller must not change one volume concurrently.
type ManagedVolumes string

// Names returns the sorted names of the volumes.
func (m ManagedVolumes) Names() (names []string) {
	entries, _ := os.ReadDir(string(m)) // a volume that cannot be found is missing
	for _, e := range entries {
		if workload.CanManageVolume(e.Name()) {
			names = append(names, e.Name())
		}
	}
	return names
}

// Has reports whether the volume exists.
func (m ManagedVolumes) Has(name string) bool {
	return m != "" && workload.CanManageVolume(name) && exists(m.home(name))
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

func (m ManagedVolumes) home(name string) string { return filepath.Join(string(m), name) }

// Path returns the directory that holds the volume's files.
func (m ManagedVolumes) Path(name string) string { return filepath.Join(m.home(name), volumeData) }

// DetachedVolume is a directory that holds a volume's future or former data. The caller must remove it.
type DetachedVolume string

// Remove deletes d, unless it is empty.
func (d DetachedVolume) Remove() error {
	if d == "" || os.RemoveAll(string(d)) == nil {
		return nil
	}
	return userns.RemoveAll(string(d))
}

// Leftovers returns the detached volumes. Before the host has begun any operation, a crash has left them.
func (m ManagedVolumes) Leftovers() (all []DetachedVolume) {
	entries, _ := os.ReadDir(string(m)) // they only waste space
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), detachedPrefix) {
			all = append(all, DetachedVolume(m.home(e.Name())))
		}
	}
	return all
}

func (m ManagedVolumes) newDetached() (DetachedVolume, error) {
	if err := cmp.Or(os.MkdirAll(string(m), 0o700), fsutil.SyncDir(filepath.Dir(string(m)))); err != nil {
		return "", err
	}
	dir, err := os.MkdirTemp(string(m), detachedPrefix)
	if err == nil {
		_ = quota.Assign(dir) // the volume works without it, and SetLimit reports the lack
	}
	return DetachedVolume(dir), err
}

func (d DetachedVolume) markNew() error {
	return cmp.Or(os.WriteFile(filepath.Join(string(d), volumeNew), nil, 0o600), fsutil.SyncDir(string(d)))
}

// Create creates an empty volume, which must not exist.
func (m ManagedVolumes) Create(name string) error {
	d, err := m.newDetached()
	if err != nil {
		return err
	}
	if err = cmp.Or(fsutil.MkdirExact(filepath.Join(string(d), volumeData), 0o755), d.markNew()); err == nil {
		err = os.Rename(string(d), m.home(name))
	}
	return cmp.Or(err, fsutil.SyncDir(string(m)), d.Remove())
}

// Unpack extracts an untrusted tar archive, for [ManagedVolumes.Exchange].
func (m ManagedVolumes) Unpack(ctx context.Context, archive io.Reader) (DetachedVolume, error) {
	d, err := m.newDetached()
	if err != nil {
		return "", err
	}
	size, err := treeTask{Tree: volumeTree{Dir: filepath.Join(string(d), volumeData)}, Action: unpackTree}.start(ctx, archive, nil)
	if err == nil && size.Entries == 0 {
		err = d.markNew()
	}
	return d, err
}

// Exchange atomically makes d the volume. d then holds the previous data, if any.
func (m ManagedVolumes) Exchange(name string, d DetachedVolume) error {
	flag := uint(unix.RENAME_NOREPLACE)
	if m.Has(name) {
		flag = unix.RENAME_EXCHANGE
	}
	if err := unix.Renameat2(unix.AT_FDCWD, string(d), unix.AT_FDCWD, m.home(name), flag); err != nil {
		return os.NewSyscallError("renameat2", err)
	}
	return fsutil.SyncDir(string(m))
}

// Detach atomically removes the volume, if it exists, and returns its data.
func (m ManagedVolumes) Detach(name string) (DetachedVolume, error) {
	if !m.Has(name) {
		return "", nil
	}
	d, err := m.newDetached()
	if err != nil {
		return "", err
	}
	if err := unix.Rename(m.home(name), string(d)); err != nil { // package os does not replace a directory
		return d, os.NewSyscallError("rename", err)
	}
	return d, fsutil.SyncDir(string(m))
}

// Export writes a tar archive of the volume. It completes the archive only if accept then returns nil.
func (m ManagedVolumes) Export(ctx context.Context, name string, w io.Writer, accept func() error) error {
	home, err := os.Open(m.home(name))
	if err != nil {
		return err
	}
	defer home.Close()
	_, err = treeTask{Tree: volumeTree{Dir: m.Path(name)}, Action: packTree}.start(ctx, nil, w)
	before, _ := home.Stat()
	if after, _ := os.Stat(m.home(name)); err == nil && !os.SameFile(before, after) {
		err = errcode.New(errcode.Conflict, "", "volume %s was replaced or deleted during the export", name)
	}
	if err = cmp.Or(err, accept()); err == nil {
		_, err = w.Write(endOfArchive)
	}
	return err
}

// Export writes a tar archive of d.
func (d DetachedVolume) Export(ctx context.Context, w io.Writer) error {
	task := treeTask{Tree: volumeTree{Dir: filepath.Join(string(d), volumeData)}, Action: packTree}
	if _, err := task.start(ctx, nil, w); err != nil {
		return err
	}
	_, err := w.Write(endOfArchive)
	return err
}

// DirectorySize returns the total size of the files in a volume's directory, in bytes.
func DirectorySize(ctx context.Context, dir string) (int64, error) {
	size, err := treeTask{Tree: volumeTree{Dir: dir}, Action: measureTree}.start(ctx, nil, nil)
	return size.Bytes, err
}

// IsEmpty reports whether the volume is empty or does not exist.
func (m ManagedVolumes) IsEmpty(ctx context.Context, name string) (bool, error) {
	if !exists(m.Path(name)) {
		return true, nil
	}
	size, err := treeTask{Tree: volumeTree{Dir: m.Path(name)}, Action: measureTree, MaxEntries: 1}.start(ctx, nil, nil)
	return size.Entries == 0, err
}

type treeAction int

const (
	packTree treeAction = iota
	unpackTree
	measureTree
)

// treeTask is an operation on the files of a volume.
type treeTask struct {
	Tree       volumeTree
	Action     treeAction
	MaxEntries int64 // for measureTree
}

var treeTaskInNamespace = userns.Define("fairlead-volume", func(t treeTask, in io.Reader) (treeSize, error) {
	return t.run(context.Background(), in, os.Stdout)
})

// volumeIDs returns the IDs of the files in volumes. Only subordinate IDs need a namespace, which a host for processes
// may be unable to create.
func volumeIDs(ctx context.Context) (_ userns.Mapping, inNamespace bool) {
	ids := userns.Detect()
	if ids.Rootless && !ids.SingleID() && ids.Check(ctx) == nil {
		return ids, true
	}
	return userns.Mapping{Rootless: ids.Rootless}, false
}

// start runs t.
func (t treeTask) start(ctx context.Context, in io.Reader, out io.Writer) (treeSize, error) {
	ids, inNamespace := volumeIDs(ctx)
	t.Tree.IDs = ids
	if inNamespace {
		return treeTaskInNamespace.Call(ctx, ids, t, userns.Stdio{In: in, Out: out})
	}
	return t.run(ctx, in, out)
}

func (t treeTask) run(ctx context.Context, in io.Reader, out io.Writer) (size treeSize, err error) {
	switch t.Action {
	case packTree:
		err = t.Tree.pack(ctx, out)
	case unpackTree:
		size.Entries, err = t.Tree.unpack(in)
	case measureTree:
		size, err = t.Tree.measure(ctx, t.MaxEntries)
	}
	return size, err
}

// initialize calls prepare if v is a writable mount of a whole volume that no writer has prepared, and has no
// effect otherwise. prepare reports whether it has done so. Other processes wait meanwhile.
func (m ManagedVolumes) initialize(v workload.VolumeMount, prepare func(empty bool) (bool, error)) error {
	marker := filepath.Join(m.home(v.Name), volumeNew)
	if v.ReadOnly || filepath.Clean(v.SubPath) != "." || !exists(marker) {
		return nil
	}
	home, err := os.Open(m.home(v.Name))
	if err != nil {
		return err
	}
	defer home.Close()
	if err := fsutil.Lock(home); err != nil || !exists(marker) {
		return err
	}
	size, err := volumeTree{Dir: m.Path(v.Name)}.measure(context.Background(), 1)
	if err != nil {
		return err
	}
	if done, err := prepare(size.Entries == 0); err != nil || !done {
		return err
	}
	return cmp.Or(os.Remove(marker), home.Sync())
}

// sharedMode lets workloads with different users write to a volume. Only those that mount it can reach it.
const sharedMode = 0o777

// InitializeForProcess prepares a new volume for a process, to which it appears as its own.
func (m ManagedVolumes) InitializeForProcess(v workload.VolumeMount) error {
	return m.initialize(v, func(empty bool) (bool, error) {
		if v.Shared && empty {
			return true, os.Chmod(m.Path(v.Name), sharedMode)
		}
		return true, nil
	})
}

// seedVolume gives a new volume the contents, owner and mode of the image's directory that it hides, as Docker does.
// A user other than root also gets the volume itself, unless the image has filled it for another such user.
func (b *bundle) seedVolume(v workload.VolumeMount) error {
	data, seed := b.ManagedDir.Path(v.Name), filepath.Join(b.ManagedDir.home(v.Name), volumeSeed)
	return b.ManagedDir.initialize(v, func(empty bool) (bool, error) {
		source, err := securejoin.SecureJoin(dirRoot, v.Path)
		wantsFiles := empty && !v.NoCopy && !exists(seed)
		info, _ := os.Stat(source)
		imageHasDir := err == nil && info != nil && info.IsDir()
		if imageHasDir && wantsFiles {
			if err := b.copyImageDir(source, seed); err != nil {
				return false, fmt.Errorf("cannot copy %s from the image: %w", v.Path, err)
			}
		}
		var stat unix.Stat_t
		entries, err := os.ReadDir(seed)
		seeded, user := err == nil, b.Spec.Process.User
		if seeded {
			err = cmp.Or(unix.Stat(seed, &stat), b.ManagedDir.copySeedAttributes(v.Name))
		} else if errors.Is(err, fs.ErrNotExist) {
			err = unix.Stat(data, &stat)
		}
		for _, e := range entries { // in place, because a reader may have mounted the volume
			moved := unix.Renameat2(unix.AT_FDCWD, filepath.Join(seed, e.Name()), unix.AT_FDCWD, filepath.Join(data, e.Name()), unix.RENAME_NOREPLACE)
			if !errors.Is(moved, unix.EEXIST) {
				err = cmp.Or(err, moved)
			}
		}
		switch {
		case err != nil:
			return false, err
		case !seeded && v.Shared && empty:
			stat.Mode = sharedMode
		case !seeded && user.UID == 0:
			return false, nil // root can write to it as it is, and the next container may have more to say
		}
		if user.UID != 0 && (stat.Uid == 0 || seeded && empty && len(entries) == 0) && stat.Uid != user.UID {
			stat.Uid, stat.Gid = user.UID, user.GID
		}
		err = cmp.Or(os.Lchown(data, int(stat.Uid), int(stat.Gid)), unix.Chmod(data, stat.Mode&^unix.S_IFMT), fsutil.SyncDir(data))
		if err != nil {
			return false, err
		}
		return true, os.RemoveAll(seed)
	})
}

// copySeedAttributes gives the volume's directory the ACLs and extended attributes of the image's directory.
func (m ManagedVolumes) copySeedAttributes(name string) error {
	home, err := os.OpenRoot(m.home(name))
	if err != nil {
		return err
	}
	defer home.Close()
	attributes, err := sourcedir.ReadAttributes(home, volumeSeed)
	if err != nil {
		return err
	}
	return sourcedir.WriteAttributes(home, volumeData, attributes)
}

// copyImageDir atomically creates target as a copy of a directory of the mounted image.
func (b *bundle) copyImageDir(source, target string) error {
	partial := target + ".partial"
	if err := os.RemoveAll(partial); err != nil {
		return err
	}
	r, w := io.Pipe()
	defer r.Close()
	go func() { w.CloseWithError(volumeTree{source, b.IDs, b.Block}.pack(context.Background(), w)) }()
	if _, err := (volumeTree{Dir: partial, IDs: b.IDs}).unpack(io.MultiReader(r, bytes.NewReader(endOfArchive))); err != nil {
		return errors.Join(err, os.RemoveAll(partial))
	}
	return os.Rename(partial, target)
}

// openManagedVolume is [openVolume] for a managed volume. A directory that it creates belongs to the container's user.
func (b *bundle) openManagedVolume(v workload.VolumeMount) (*os.File, error) {
	if err := b.seedVolume(v); err != nil {
		return nil, err
	}
	dir := b.ManagedDir.Path(v.Name)
	existed := exists(filepath.Join(dir, v.SubPath))
	f, err := openVolume(dir, v)
	if user := b.Spec.Process.User; err == nil && !existed && user.UID != 0 {
		if err := f.Chown(int(user.UID), int(user.GID)); err != nil {
			return nil, errors.Join(err, f.Close())
		}
	}
	return f, err
}

// ProcessVolume returns the path that a process of the host's own user is to use for a mount of the volume in dir.
func ProcessVolume(dir string, v workload.VolumeMount) (string, error) {
	f, err := openVolume(dir, v)
	if err != nil {
		return "", err
	}
	return filepath.Join(dir, v.SubPath), f.Close()
}

// IsolatedProcessVolume returns a mount of the volume in dir that is not attached anywhere, and in which the files
// of the mounted directory's owner belong to user. If the file system cannot do that, the IDs are unchanged.
func IsolatedProcessVolume(dir string, v workload.VolumeMount, user *syscall.Credential) (*os.File, error) {
	source, err := openVolume(dir, v)
	if err != nil {
		return nil, err
	}
	defer source.Close()
	var stat unix.Stat_t
	if err := unix.Fstat(int(source.Fd()), &stat); err != nil {
		return nil, err
	}
	fd, err := unix.OpenTree(int(source.Fd()), "", unix.AT_EMPTY_PATH|unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("open_tree", err)
	}
	tree := os.NewFile(uintptr(fd), v.Name)
	limits := &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_NOSUID | unix.MOUNT_ATTR_NODEV, Propagation: unix.MS_PRIVATE}
	if v.ReadOnly {
		limits.Attr_set |= unix.MOUNT_ATTR_RDONLY
	}
	shifter, err := userns.NewOwnerShifter(stat.Uid, stat.Gid, user)
	if err == nil {
		defer shifter.Close()
		_ = shifter.Apply(fd)
		err = os.NewSyscallError("mount_setattr", unix.MountSetattr(fd, "", unix.AT_EMPTY_PATH, limits))
	}
	if err != nil {
		return nil, errors.Join(err, tree.Close())
	}
	return tree, nil
}
