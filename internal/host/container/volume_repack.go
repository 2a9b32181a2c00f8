package container

import (
	"archive/tar"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/sourcedir"
)

// Repack copies a tar archive that a workload has made of a volume, and refuses one that could not be imported. It
// completes the copy only once r has ended without an error.
func (m ManagedVolumes) Repack(name, mountPath string, r io.Reader, w io.Writer) error {
	top, err := os.Stat(m.Path(name))
	if err != nil {
		return err
	}
	invalid := func(cause error) error {
		return errcode.New(errcode.NeedsOperator, "make it write a tar archive of the volume's contents, and nothing else, to standard output",
			"the output of its backup command is invalid: %w", cause)
	}
	in, out := tar.NewReader(strictReader{r}), tar.NewWriter(w)
	for first := true; ; first = false {
		h, err := in.Next()
		if errors.Is(err, io.EOF) && first {
			return invalid(errors.New("the archive is empty"))
		} else if errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return invalid(err)
		}
		if m.includesMountPoint(name, mountPath, h.Name) {
			return invalid(fmt.Errorf("%.200q would be restored below the volume's root; with tar, use `-C %s .`", h.Name, mountPath))
		}
		entry, err := importableHeader(h)
		if err != nil {
			return invalid(fmt.Errorf("%.200q: %w", h.Name, err))
		}
		if first && path.Clean(h.Name) != "." { // a database may insist on the owner and mode of its directory
			dir := &tar.Header{Typeflag: tar.TypeDir, Name: "./", Mode: int64(top.Mode().Perm()), Uid: h.Uid, Gid: h.Gid, ModTime: top.ModTime()}
			if err := out.WriteHeader(dir); err != nil {
				return err
			}
		}
		if entry == nil {
			continue
		}
		if err := out.WriteHeader(entry); err != nil {
			return err
		}
		if _, err := io.Copy(out, in); err != nil {
			return err
		}
	}
	if _, err := io.Copy(io.Discard, r); err != nil {
		return err
	}
	return out.Close()
}

// includesMountPoint reports whether an entry of an archive is named from outside the volume, as by `tar -c /data`.
func (m ManagedVolumes) includesMountPoint(name, mountPath, entry string) bool {
	for _, dir := range []string{strings.TrimPrefix(path.Clean(mountPath), "/"), path.Base(mountPath)} {
		if strings.HasPrefix(path.Clean(entry)+"/", dir+"/") && !exists(filepath.Join(m.Path(name), dir)) {
			return true
		}
	}
	return false
}

// importableHeader returns the part of h that an export would have, or nil if an import ignores the entry.
func importableHeader(h *tar.Header) (*tar.Header, error) {
	if !filepath.IsLocal(path.Clean(h.Name)) {
		return nil, errors.New("the path is not relative to the volume")
	}
	out := &tar.Header{
		Typeflag: h.Typeflag, Name: h.Name, Linkname: h.Linkname, Mode: h.Mode & 0o7777,
		Uid: h.Uid, Gid: h.Gid, ModTime: h.ModTime, Format: tar.FormatPAX,
		PAXRecords: sourcedir.AttributeRecords(sourcedir.AttributesOfEntry(h)),
	}
	switch h.Typeflag {
	case tar.TypeXGlobalHeader, tar.TypeFifo:
		return nil, nil
	case tar.TypeDir:
		return out, nil
	case tar.TypeReg, tar.TypeGNUSparse:
		out.Typeflag, out.Size = tar.TypeReg, h.Size
	case tar.TypeLink, tar.TypeSymlink:
	default:
		return nil, errors.New("a volume holds only files, directories and links")
	}
	out.Mode &^= unix.S_ISUID | unix.S_ISGID
	return out, nil
}
