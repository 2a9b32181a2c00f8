package cli

import (
	"bufio"
	"cmp"
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/dataformat"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/deploy/sourcedir"
)

// sourceArchive is a snapshot of a source directory. Later changes to the directory do not affect it.
type sourceArchive struct {
	file     *os.File
	unlinked bool // so that an interrupted command leaves nothing behind; Windows does not allow it
	digest   string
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
	src, sum := &sourceArchive{file: file, unlinked: os.Remove(file.Name()) == nil}, sha256.New()
	out := bufio.NewWriterSize(io.MultiWriter(file, sum), uploadChunkBytes)
	src.summary, err = sourcedir.Pack(inv.ctx, out, dir, func(dir string) bool { return isDataDir(inv, dir) })
	if err = cmp.Or(err, out.Flush()); err == nil && src.summary.Files == 0 {
		err = errcode.New(errcode.Invalid, hint, "it has no files, or %s excludes them all", sourcedir.IgnoreFile)
	}
	if err != nil {
		src.close()
		return nil, fmt.Errorf("cannot archive %s: %w", dir, err)
	}
	src.digest = fmt.Sprintf("sha256:%x", sum.Sum(nil))
	return src, nil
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

// uploadSource sends a snapshot and reports the progress, unless the server already has it.
func (inv *invocation) uploadSource(cl *client, src *sourceArchive) error {
	info, err := src.file.Stat()
	if err != nil {
		return err
	}
	header := &fairleadv1.ArtifactHeader{Digest: src.digest, Size: info.Size()}
	return inv.uploadIfAbsent(cl, header, func(send func([]byte) error) error {
		printSourceNotes(inv.env.Stderr, src.summary)
		w, interval, start, end := inv.env.Stderr, 5*time.Second, "", "\n"
		if isTerminal(w) { // rewrite one line
			interval, start, end = 100*time.Millisecond, "\r", ""
			defer fmt.Fprintln(w)
		}
		subject := fmt.Sprintf("%s (%s)", countText(src.summary.Files, "file"), formatBytes(info.Size()))
		buf := make([]byte, uploadChunkBytes)
		var printed time.Time
		for sent := int64(0); sent < info.Size(); {
			n, err := src.file.ReadAt(buf[:min(uploadChunkBytes, info.Size()-sent)], sent)
			if err != nil {
				return err
			}
			if err := send(buf[:n]); err != nil {
				return err
			}
			if sent += int64(n); sent == info.Size() || time.Since(printed) >= interval {
				printed = time.Now()
				writeControl(w, start)
				fmt.Fprintf(w, "Uploading %s: %d%%%s", subject, 100*sent/info.Size(), end)
			}
		}
		return nil
	})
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
	note("uploads are not encrypted, so list files with credentials in "+sourcedir.IgnoreFile, s.EnvFiles)
	note("a virtualenv's scripts refer to this machine, so use its `bin/python -m MODULE`", s.Virtualenvs)
}
