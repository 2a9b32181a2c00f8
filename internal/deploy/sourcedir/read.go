package sourcedir

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// Limits on one archive.
const (
	maxEntries   = 500_000
	maxBytes     = 4 << 30  // the contents of all files
	maxNameBytes = 64 << 20 // all paths, which are held in memory
)

// Index lists the entries of a valid archive.
type Index struct {
	modes            map[string]fs.FileMode // by clean path
	bytes, nameBytes int64
}

func newIndex() *Index { return &Index{modes: map[string]fs.FileMode{".": fs.ModeDir}} }

// add validates the next entry. Because its parent must be an earlier directory entry, and names are
// unique, nothing can be written through a symbolic link.
func (x *Index) add(h *tar.Header) error {
	mode, supported := entryMode(h)
	_, duplicate := x.modes[h.Name]
	switch {
	case !filepath.IsLocal(h.Name):
		return invalidf("", "%q is outside the source directory", h.Name)
	case !supported:
		return invalidf("", "%q is not a regular file, directory or symbolic link", h.Name)
	case duplicate:
		return invalidf("", "%q is listed twice", h.Name)
	case !x.modes[path.Dir(h.Name)].IsDir():
		return invalidf("", "the parent of %q is not a directory", h.Name)
	case mode == fs.ModeSymlink && linkEscapes(h.Name, h.Linkname):
		return invalidf("replace the link with a copy of its target, or list it in "+IgnoreFile,
			"symbolic link %q points to %q, outside the source directory", h.Name, h.Linkname)
	case h.Size < 0 || h.Size > maxBytes-x.bytes:
		return invalidf(ignoreHint, "the source directory is larger than %d GiB", maxBytes>>30)
	case len(x.modes) > maxEntries || x.nameBytes > maxNameBytes:
		return invalidf(ignoreHint, "the source directory has too many files (more than %d)", len(x.modes)-1)
	}
	x.modes[h.Name] = mode
	x.bytes += h.Size
	x.nameBytes += int64(len(h.Name))
	return nil
}

// entryMode returns an entry's type and normalized permissions.
func entryMode(h *tar.Header) (mode fs.FileMode, supported bool) {
	switch {
	case h.Typeflag == tar.TypeDir:
		return fs.ModeDir | 0o755, true
	case h.Typeflag == tar.TypeSymlink:
		return fs.ModeSymlink, true
	case h.Typeflag != tar.TypeReg:
		return 0, false
	case h.Mode&0o100 != 0:
		return 0o755, true
	}
	return 0o644, true
}

// linkEscapes reports whether a relative link leaves the archive. Absolute links are allowed: like a
// virtualenv's link to its interpreter, they name files on the host, and only the instance follows them.
func linkEscapes(name, target string) bool {
	return !path.IsAbs(target) && !filepath.IsLocal(path.Join(path.Dir(name), target))
}

const ignoreHint = "list files that the service does not need in " + IgnoreFile

func invalidf(hint, format string, args ...any) error {
	return errcode.New(errcode.Invalid, hint, format, args...)
}

// CheckPaths returns an error unless dir is a directory in the archive and program is an executable
// file. It accepts empty paths, and paths through symbolic links, which only a host can resolve.
func (x *Index) CheckPaths(dir, program string) error {
	const hint = "paths are relative to the source directory; check that " + IgnoreFile + " does not exclude it"
	if dir = path.Clean(dir); !x.crossesLink(dir) && !x.modes[dir].IsDir() {
		return invalidf(hint, "working directory %q is not in the source directory", dir)
	}
	switch mode, found := x.modes[program]; {
	case program == "" || x.crossesLink(program):
		return nil
	case !found || mode.IsDir():
		return invalidf(hint, "command %q is not a file in the source directory", program)
	case mode&0o100 == 0:
		return invalidf("run chmod +x "+program, "command %q is not executable", program)
	}
	return nil
}

func (x *Index) crossesLink(name string) bool {
	for ; name != path.Dir(name); name = path.Dir(name) {
		if x.modes[name] == fs.ModeSymlink {
			return true
		}
	}
	return false
}

// Scan validates an archive without extracting it. It returns an [errcode.Invalid] error if the
// archive is malformed, exceeds a limit or escapes its root.
func Scan(ctx context.Context, archive io.Reader) (*Index, error) {
	return forEachEntry(ctx, archive, func(*tar.Header, io.Reader) error { return nil })
}

// forEachEntry validates each entry and then passes it, with a clean name, to visit.
func forEachEntry(ctx context.Context, archive io.Reader, visit func(*tar.Header, io.Reader) error) (*Index, error) {
	index, r := newIndex(), tar.NewReader(archive)
	for ctx.Err() == nil {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return index, nil
		}
		if err != nil {
			return nil, invalidf("", "cannot read the source archive: %w", err)
		}
		if h.Name = path.Clean(h.Name); h.Name == "." {
			continue
		}
		if err := index.add(h); err != nil {
			return nil, fmt.Errorf("invalid source archive: %w", err)
		}
		if err := visit(h, r); err != nil {
			return nil, err
		}
	}
	return nil, ctx.Err()
}

// Extract validates an archive as [Scan] does, and unpacks it into the empty directory dir. The files
// belong to uid and gid, or to the caller if these are -1. After an error, dir may hold some files.
func Extract(ctx context.Context, archive io.Reader, dir *os.Root, uid, gid int) error {
	e := extractor{root: dir, uid: uid, gid: gid, buffer: make([]byte, copyBufferBytes)}
	defer e.closeParent()
	_, err := forEachEntry(ctx, archive, e.extract)
	return err
}

type extractor struct {
	root     *os.Root
	uid, gid int
	buffer   []byte
	// parent is the directory of the previous entry. Reusing it saves os.Root from opening every
	// component of every path.
	parent     *os.Root
	parentPath string
}

func (e *extractor) closeParent() {
	if e.parent != nil {
		_ = e.parent.Close() // a directory has nothing to flush
	}
}

func (e *extractor) extract(h *tar.Header, content io.Reader) (err error) {
	dir, name := path.Dir(h.Name), path.Base(h.Name)
	if dir != e.parentPath {
		e.closeParent()
		if e.parent, err = e.root.OpenRoot(dir); err != nil {
			return err
		}
		e.parentPath = dir
	}
	switch mode, _ := entryMode(h); mode.Type() {
	case fs.ModeDir:
		err = e.parent.Mkdir(name, mode.Perm())
	case fs.ModeSymlink:
		err = e.parent.Symlink(h.Linkname, name)
	default:
		err = e.writeFile(name, mode, content)
	}
	if err != nil || e.uid < 0 {
		return err
	}
	return e.parent.Lchown(name, e.uid, e.gid)
}

func (e *extractor) writeFile(name string, mode fs.FileMode, content io.Reader) error {
	f, err := e.parent.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
	if err != nil {
		return err
	}
	// Hide File.ReadFrom, which would allocate a buffer for each file.
	_, err = io.CopyBuffer(struct{ io.Writer }{f}, content, e.buffer)
	return errors.Join(err, f.Close())
}
