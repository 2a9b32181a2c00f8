package cli

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/dataformat"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/deploy/image"
	"github.com/fairlead-platform/fairlead/internal/deploy/sourcedir"
)

// sourceArchive is a snapshot of a source directory. Later changes to the directory do not affect it.
type sourceArchive struct {
	file     *os.File
	unlinked bool // so that an interrupted command leaves nothing behind; Windows does not allow it
	digest   string
	blobs    []blob // in file
	summary  sourcedir.Summary
}

// packSource takes a snapshot of dir. The caller must close it.
func (inv *invocation) packSource(dir string) (*sourceArchive, error) {
	const hint = "specify the directory on this machine that contains the application"
	if info, err := os.Stat(dir); err != nil || !info.IsDir() {
		return nil, errcode.New(errcode.Invalid, hint, "source %s is not a directory", dir)
	}
	if isDataDir(inv, dir) {
		return nil, errcode.New(errcode.Invalid, hint,
			"cannot upload %s: it is a Fairlead data directory, which holds private keys", dir)
	}
	file, err := os.CreateTemp("", "fairlead-source-")
	if err != nil {
		return nil, fmt.Errorf("cannot archive %s: %w", dir, err)
	}
	src := &sourceArchive{file: file, unlinked: os.Remove(file.Name()) == nil}
	if err = src.pack(inv, dir); err == nil && src.summary.Files == 0 {
		err = errcode.New(errcode.Invalid, hint, "it has no regular files, other than credentials and those that %s excludes", sourcedir.IgnoreFile)
	}
	if err != nil {
		src.close()
		return nil, fmt.Errorf("cannot archive %s: %w", dir, err)
	}
	return src, nil
}

func (s *sourceArchive) pack(inv *invocation, dir string) error {
	var offset int64
	parts, err := sourcedir.NewSplitter(func(digest string, content []byte) error {
		size := int64(len(content))
		s.blobs = append(s.blobs, blob{digest, size, io.NewSectionReader(s.file, offset, size)})
		offset += size
		_, err := s.file.Write(content)
		return err
	})
	if err != nil {
		return err
	}
	if s.summary, err = sourcedir.Pack(inv.ctx, parts, dir, func(dir string) bool { return isDataDir(inv, dir) }); err != nil {
		return err
	}
	s.digest, err = parts.Finish()
	return err
}

// close releases the snapshot. s may be nil.
func (s *sourceArchive) close() {
	if s == nil {
		return
	}
	_ = s.file.Close() // the content is no longer needed
	if !s.unlinked {
		_ = os.Remove(s.file.Name()) // it is in the temporary directory
	}
}

// isDataDir reports whether dir is this command's data directory, or that of any Fairlead process.
func isDataDir(inv *invocation, dir string) bool {
	info, _ := os.Stat(dir)
	data, _ := os.Stat(inv.opts.Data)
	return os.SameFile(info, data) || dataformat.IsRoleDir(dir) ||
		dataformat.IsRoleDir(filepath.Join(dir, string(identity.Control)))
}

// source sends the parts of a snapshot that the server lacks.
func (u *uploader) source(src *sourceArchive) error {
	changed, err := u.send(countText(src.summary.Files, "file"), src.blobs)
	if changed {
		printSourceNotes(u.env.Stderr, src.summary)
	}
	if names := src.summary.Credentials; len(names) > 0 {
		fmt.Fprintf(u.env.Stderr, "note: left out, as likely credentials: %s. Pass them with --env-file or --secret, "+
			"or upload one with a line such as %q in %s\n", quoteSome(names), "!"+names[0], sourcedir.IgnoreFile)
	}
	return err
}

// quoteSome lists the first few names, and counts the rest.
func quoteSome(names []string) string {
	const limit = 10
	var quoted []string
	for _, name := range names[:min(len(names), limit)] {
		quoted = append(quoted, strconv.Quote(name))
	}
	return strings.Join(quoted, ", ") + formatIfSet(" and %d more", len(names)-len(quoted))
}

// checkBuildContext refuses a build that would put credentials in the image by accident. Leaving them out could
// change what is built.
func checkBuildContext(b image.Build) error {
	names, ignoreFile, err := sourcedir.CopiedCredentials(b.Context, b.Dockerfile)
	if err != nil || len(names) == 0 {
		return err
	}
	return errcode.New(errcode.Invalid, fmt.Sprintf("list each in %s: as %q to leave it out, or as %q to copy it", ignoreFile, names[0], "!"+names[0]),
		"the build would copy likely credentials that Git ignores into the image: %s", quoteSome(names))
}

// printSourceNotes points out the files that will not be the same on a host.
func printSourceNotes(w io.Writer, s sourcedir.Summary) {
	note := func(text string, paths []string) {
		if len(paths) > 0 {
			fmt.Fprintf(w, "note: %s: %q%s\n", text, paths[0], formatIfSet(" and %d more", len(paths)-1))
		}
	}
	note("special files and Fairlead data directories are not uploaded", s.Skipped)
	note("the targets of absolute symbolic links must exist on each host", s.HostLinks)
	note("a virtualenv's scripts refer to this machine, so use its `bin/python -m MODULE`", s.Virtualenvs)
}
