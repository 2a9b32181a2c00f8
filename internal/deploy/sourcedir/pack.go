// Package sourcedir converts a source directory to an archive and back.
//
// An archive is an uncompressed tar file. It records only paths, contents, link targets and whether
// files are executable, so equal directories produce identical archives on any machine. It is uploaded
// in compressed [Parts].
package sourcedir

import (
	"archive/tar"
	"context"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"

	"github.com/git-pkgs/gitignore"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/userfile"
)

// IgnoreFile lists, in gitignore syntax, the files to omit from the directory that contains it.
const IgnoreFile = ".fairleadignore"

const copyBufferBytes = 128 << 10

// Summary describes a packed directory. Paths are relative to it.
type Summary struct {
	Files       int
	Skipped     []string // sockets, pipes, devices and excluded directories
	HostLinks   []string // symbolic links to absolute paths, which must exist on each host
	Virtualenvs []string // Python environments, whose scripts contain their original location
	Credentials []string // left out, because no IgnoreFile includes them
}

// Pack writes the archive of dir to w. It omits .git, the files that an [IgnoreFile] lists, the credentials
// that none includes, and the subdirectories for whose absolute path exclude returns true. It fails if a file
// changes while it is being read.
func Pack(ctx context.Context, w io.Writer, dir string, exclude func(dir string) bool) (Summary, error) {
	abs, err := filepath.Abs(dir)
	if err != nil {
		return Summary{}, err
	}
	root, err := filepath.EvalSymlinks(abs)
	if err != nil {
		return Summary{}, err
	}
	p := packer{
		root: root, alias: abs, exclude: exclude, ignore: gitignore.New(""), credentials: newCredentialFinder(root),
		out: tar.NewWriter(w), index: newIndex(), buffer: make([]byte, copyBufferBytes),
	}
	if err := p.addContents(ctx, "", false); err != nil {
		return Summary{}, err
	}
	return p.summary, p.out.Close()
}

type packer struct {
	root, alias string // the directory's absolute path, with and without symbolic links resolved
	exclude     func(dir string) bool
	ignore      *gitignore.Matcher
	credentials *credentialFinder
	out         *tar.Writer
	index       *Index
	buffer      []byte
	summary     Summary
}

func (p *packer) abs(name string) string { return filepath.Join(p.root, name) }

// addContents adds the entries of dir in order of name. An empty dir is the root. In a trusted one, nothing
// counts as a credential.
func (p *packer) addContents(ctx context.Context, dir string, trusted bool) error {
	entries, err := os.ReadDir(p.abs(dir))
	if err != nil {
		return err
	}
	if err := p.loadIgnoreFile(dir); err != nil {
		return err
	}
	p.credentials.enter(dir)
	for _, e := range entries {
		name := path.Join(dir, e.Name())
		if e.Name() == ".git" || p.ignore.MatchPath(name, e.IsDir()) {
			continue
		}
		isCredential := !trusted && p.credentials.isCredential(name, e.Type())
		if isCredential && !includes(p.ignore, name, e.Type()) {
			p.summary.Credentials = append(p.summary.Credentials, name)
			continue
		}
		if !trusted && e.Type().IsRegular() {
			if err := p.checkNoDatabase(name); err != nil {
				return err
			}
		}
		if e.Name() == "pyvenv.cfg" {
			p.summary.Virtualenvs = append(p.summary.Virtualenvs, path.Clean(dir))
		}
		if err := p.add(ctx, name, e.Type(), trusted || isCredential || packageDir().MatchString(e.Name())); err != nil {
			return err
		}
	}
	return nil
}

// loadIgnoreFile fails on an invalid pattern, which may have been meant to keep a file private.
func (p *packer) loadIgnoreFile(dir string) error {
	name := path.Join(dir, IgnoreFile)
	patterns, err := userfile.ReadText(p.abs(name))
	if err != nil {
		return fsutil.IgnoreNotExist(err)
	}
	p.ignore.AddPatternsWithSource([]byte(patterns), dir, name)
	if errs := p.ignore.Errors(); len(errs) > 0 {
		return invalidf("use gitignore syntax", "%w", errs[0])
	}
	return nil
}

func (p *packer) add(ctx context.Context, name string, kind fs.FileMode, trusted bool) error {
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case kind.IsRegular():
		return p.addFile(name)
	case kind == fs.ModeSymlink:
		return p.addLink(name)
	case !kind.IsDir() || p.exclude(p.abs(name)):
		p.summary.Skipped = append(p.summary.Skipped, name)
		return nil
	}
	if err := p.writeHeader(&tar.Header{Typeflag: tar.TypeDir, Name: name}); err != nil {
		return err
	}
	return p.addContents(ctx, name, trusted)
}

func (p *packer) writeHeader(h *tar.Header) error {
	if err := p.index.add(h); err != nil {
		return err
	}
	h.Mode, h.Format = int64(p.index.modes[h.Name].Perm()), tar.FormatGNU
	return p.out.WriteHeader(h)
}

// addLink adds a symbolic link. An absolute link into the directory becomes relative, so that it
// refers to the instance's own copy.
func (p *packer) addLink(name string) error {
	target, err := os.Readlink(p.abs(name))
	if err != nil {
		return err
	}
	for _, root := range []string{p.root, p.alias} {
		if inside, err := filepath.Rel(root, target); err == nil && filepath.IsLocal(inside) {
			if target, err = filepath.Rel(path.Dir(name), inside); err != nil {
				return err
			}
		}
	}
	if target = filepath.ToSlash(target); path.IsAbs(target) {
		p.summary.HostLinks = append(p.summary.HostLinks, name)
	}
	return p.writeHeader(&tar.Header{Typeflag: tar.TypeSymlink, Name: name, Linkname: target})
}

// isProgram reports whether a file begins like a script or a Linux executable.
func isProgram(f io.ReaderAt) bool {
	var start [4]byte
	_, _ = f.ReadAt(start[:], 0) // a short or unreadable file matches nothing
	return string(start[:3]) == "#!/" || string(start[:]) == "#! /" || string(start[:]) == "\x7fELF"
}

func (p *packer) addFile(name string) error {
	f, err := os.OpenFile(p.abs(name), openFlags, 0)
	if err != nil {
		return invalidf(ignoreHint, "%w", err)
	}
	defer f.Close()
	before, err := f.Stat()
	if err != nil {
		return err
	}
	h := &tar.Header{Typeflag: tar.TypeReg, Name: name, Size: before.Size(), Mode: int64(before.Mode().Perm())}
	if !fsutil.HasPermissionBits && isProgram(f) {
		h.Mode = 0o755
	}
	if err := p.writeHeader(h); err != nil {
		return err
	}
	n, err := io.CopyBuffer(p.out, io.LimitReader(f, h.Size), p.buffer)
	if err != nil {
		return err
	}
	after, err := f.Stat()
	if err != nil {
		return err
	}
	if n != h.Size || after.Size() != h.Size || !after.ModTime().Equal(before.ModTime()) {
		return invalidf("wait until it is completely written, or list it in "+IgnoreFile,
			"%s changed while it was being read", name)
	}
	p.summary.Files++
	return nil
}
