package container

import (
	"archive/tar"
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/sourcedir"
	"github.com/fairlead-platform/fairlead/internal/host/container/userns"
)

// An extraction fails rather than leave the host less space than this.
const reservedBytes, reservedInodes = 64 << 20, 1024

// volumeTree is a directory whose files have the IDs that containers see, plus Shift.
type volumeTree struct {
	Dir   string
	IDs   userns.Mapping
	Shift userns.Block
}

// pack writes a tar archive of the tree, without the marker of its end.
func (t volumeTree) pack(ctx context.Context, w io.Writer) error {
	root, err := os.OpenRoot(t.Dir)
	if err != nil {
		return err
	}
	defer root.Close()
	buffer := bufio.NewWriterSize(w, 31<<10)
	archive := tar.NewWriter(buffer)
	err = sourcedir.WriteTree(ctx, archive, root, func(h *tar.Header) {
		h.Uid, h.Gid = t.owner(h.Uid-int(t.Shift), h.Gid-int(t.Shift))
		if h.Typeflag != tar.TypeDir { // root may unpack the archive, and a workload can create files that appear to be root's
			h.Mode &^= unix.S_ISUID | unix.S_ISGID
		}
		h.PAXRecords = sourcedir.AttributeRecords(t.attributesOf(h))
	})
	return cmp.Or(err, archive.Flush(), buffer.Flush())
}

// endOfArchive is the marker that completes a tar archive.
var endOfArchive = make([]byte, 1024)

// owner replaces IDs that containers cannot have by root's.
func (t volumeTree) owner(uid, gid int) (int, int) {
	if uid < 0 || gid < 0 || !t.IDs.Contains(uid, gid) {
		return 0, 0
	}
	return uid, gid
}

func (t volumeTree) attributesOf(h *tar.Header) []sourcedir.Attribute {
	return t.containerAttributes(sourcedir.AttributesOfEntry(h))
}

// treeSize describes the contents of a directory.
type treeSize struct{ Entries, Bytes int64 }

// errStopWalk ends a measurement early.
var errStopWalk = errors.New("enough entries")

// measure counts the tree's contents, up to maxEntries unless that is zero.
func (t volumeTree) measure(ctx context.Context, maxEntries int64) (size treeSize, _ error) {
	root, err := os.OpenRoot(t.Dir)
	if err != nil {
		return size, err
	}
	defer root.Close()
	err = sourcedir.WalkTree(ctx, root, func(_ *os.Root, path string, info fs.FileInfo) error {
		if info.Mode().IsRegular() {
			size.Bytes += info.Size()
		}
		if path != "." {
			if size.Entries++; size.Entries == maxEntries {
				return errStopWalk
			}
		}
		return nil
	})
	if errors.Is(err, errStopWalk) {
		return size, nil
	}
	return size, err
}

// unpack creates the tree from an untrusted tar archive, durably. No other process may have access to it yet. It
// returns the number of entries below the top directory.
func (t volumeTree) unpack(r io.Reader) (entries int64, _ error) {
	if err := os.Mkdir(t.Dir, 0o700); err != nil {
		return 0, err
	}
	root, err := os.OpenRoot(t.Dir)
	if err != nil {
		return 0, err
	}
	defer root.Close()
	top, err := root.Open(".")
	if err != nil {
		return 0, err
	}
	defer top.Close()
	x := extraction{tree: t, root: root, top: top, dirs: map[string]dirAttributes{}}
	archive := tar.NewReader(strictReader{r})
	for {
		h, err := archive.Next()
		if errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return 0, errcode.New(errcode.Invalid, "use a complete tar archive, which may be compressed with gzip", "invalid archive: %w", err)
		}
		if err := x.add(h, archive); errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) {
			return 0, errcode.New(errcode.Exhausted, fmt.Sprintf("free up disk space on the host; an import must leave %d MiB free", reservedBytes>>20),
				"cannot extract %.200q: %w", h.Name, err)
		} else if errors.Is(err, fs.ErrExist) {
			return 0, errcode.New(errcode.Invalid, "use an archive that has each path once, and nothing below a file or a link",
				"cannot extract %.200q: an earlier entry is in its way", h.Name)
		} else if err != nil {
			return 0, errcode.New(errcode.Invalid, "", "cannot extract %.200q: %w", h.Name, err)
		}
	}
	if _, err := io.Copy(io.Discard, r); err != nil { // the sender may yet fail
		return 0, err
	}
	if err := x.finishDirs(); err != nil || x.entries == 0 {
		return 0, err
	}
	return x.entries, unix.Syncfs(int(top.Fd()))
}

// strictReader makes an archive that lacks the marker of its end an error, which package tar would accept.
type strictReader struct{ io.Reader }

func (r strictReader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	if errors.Is(err, io.EOF) {
		if err = nil; n == 0 {
			err = io.ErrUnexpectedEOF
		}
	}
	return n, err
}

// extraction is the state of [volumeTree.unpack]. It never replaces a file, so a path keeps its meaning.
type extraction struct {
	tree    volumeTree
	root    *os.Root
	top     *os.File
	dirs    map[string]dirAttributes // applied last, because a directory may be read-only
	entries int64
}

type dirAttributes struct {
	uid, gid int
	mode     fs.FileMode
	modified time.Time
	extended []sourcedir.Attribute
}

func (x *extraction) add(h *tar.Header, content io.Reader) (err error) {
	name, mode := path.Clean(h.Name), h.FileInfo().Mode()
	switch {
	case h.Typeflag == tar.TypeXGlobalHeader || h.Typeflag == tar.TypeFifo:
		return nil
	case !filepath.IsLocal(name) || len(name) > sourcedir.MaxTreePathBytes:
		return errors.New("the path leads out of the volume, or is too long")
	}
	uid, gid := x.tree.owner(h.Uid, h.Gid)
	if err := x.makeDirs(path.Dir(name), h.Size, dirAttributes{uid: uid, gid: gid, mode: 0o755}); err != nil {
		return err
	}
	switch h.Typeflag {
	case tar.TypeDir:
		attributes := dirAttributes{uid, gid, mode & (fs.ModePerm | fs.ModeSetgid | fs.ModeSticky), h.ModTime, x.tree.attributesOf(h)}
		err = x.makeDirs(name, 0, attributes)
		x.dirs[name] = attributes
		return err
	case tar.TypeLink:
		x.entries++
		return x.root.Link(h.Linkname, name)
	case tar.TypeSymlink:
		err = x.root.Symlink(h.Linkname, name)
	case tar.TypeReg, tar.TypeGNUSparse:
		err = x.writeFile(name, h, content)
	default:
		err = errors.New("a volume holds only files, directories and links")
	}
	if x.entries++; err != nil {
		return err
	}
	return x.chown(name, uid, gid)
}

// makeDirs creates the directory and its parents unless they exist, and checks that the disk has room for size
// more bytes. It fails if one of them is a link.
func (x *extraction) makeDirs(name string, size int64, attributes dirAttributes) error {
	if _, exists := x.dirs[name]; !exists {
		if name != "." {
			if err := x.makeDirs(path.Dir(name), 0, dirAttributes{uid: attributes.uid, gid: attributes.gid, mode: 0o755}); err != nil {
				return err
			}
			if err := x.root.Mkdir(name, 0o700); err != nil {
				return err
			}
			x.entries++
		}
		x.dirs[name] = attributes
	}
	var disk unix.Statfs_t
	if unix.Fstatfs(int(x.top.Fd()), &disk) == nil &&
		(disk.Blocks > 0 && int64(disk.Bavail)*disk.Bsize-reservedBytes < size || disk.Files > 0 && disk.Ffree < reservedInodes) {
		return unix.ENOSPC
	}
	return nil
}

// writeFile creates a file, without the setuid and setgid bits.
func (x *extraction) writeFile(name string, h *tar.Header, content io.Reader) error {
	f, err := x.root.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(f, content)
	err = cmp.Or(err, sourcedir.WriteAttributes(x.root, name, x.tree.attributesOf(h)))
	return cmp.Or(err, f.Chmod(h.FileInfo().Mode().Perm()), f.Close(), x.root.Chtimes(name, time.Time{}, h.ModTime))
}

func (x *extraction) chown(name string, uid, gid int) error {
	if x.tree.IDs.SingleID() {
		return nil
	}
	return x.root.Lchown(name, uid, gid)
}

// finishDirs sets the attributes of the directories, children first.
func (x *extraction) finishDirs() error {
	if _, ok := x.dirs["."]; !ok {
		x.dirs["."] = dirAttributes{mode: 0o755}
	}
	names := slices.SortedFunc(maps.Keys(x.dirs), func(a, b string) int { return len(path.Join("/", b)) - len(path.Join("/", a)) })
	for _, name := range names {
		d := x.dirs[name]
		if err := sourcedir.WriteAttributes(x.root, name, d.extended); err != nil {
			return errcode.New(errcode.Invalid, "", "cannot extract %.200q: %w", name, err)
		}
		if err := cmp.Or(x.chown(name, d.uid, d.gid), x.root.Chtimes(name, time.Time{}, d.modified), x.root.Chmod(name, d.mode)); err != nil {
			return err
		}
	}
	return nil
}
