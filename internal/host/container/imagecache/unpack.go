package imagecache

import (
	"archive/tar"
	"cmp"
	"errors"
	"io"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/opencontainers/umoci/oci/layer"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/host/container/userns"
)

const (
	whiteoutPrefix = ".wh."
	opaqueWhiteout = ".wh..wh..opq"
	blockSize      = 4096 // for estimating disk usage
)

type unpackRequest struct {
	Dir       string
	IDs       userns.Mapping // files with other owners go to root
	UserXattr bool           // see [userns.Mapping.UserXattr]
	// MaxBytes limits the layer's size, and MinFreeBytes is the disk space that it must leave.
	MaxBytes, MinFreeBytes int64
}

// layerInfo describes an unpacked layer.
type layerInfo struct {
	Bytes int64 `json:"bytes"`
	// DiffID is the digest of the uncompressed archive.
	DiffID string `json:"diff_id"`
	// Opaque is true if the layer hides all layers below it, which overlayfs cannot represent.
	Opaque bool `json:"opaque,omitempty"`
	// ImplicitDirs is described at [Image.ImplicitDirs].
	ImplicitDirs []string `json:"implicit_dirs,omitempty"`
}

var unpack = userns.Define("fairlead-unpack", unpackLayer)

// unpackLayer extracts a tar archive into a new directory, in the format of an overlayfs layer.
func unpackLayer(req unpackRequest, archive io.Reader) (info layerInfo, err error) {
	if err := os.Mkdir(req.Dir, 0o755); err != nil {
		return info, err
	}
	// Confine the process, so that safety does not depend on the extractor's handling of links.
	if err := cmp.Or(syscall.Chroot(filepath.Dir(req.Dir)), os.Chdir("/")); err != nil {
		return info, err
	}
	root := "/" + filepath.Base(req.Dir)
	format := layer.OverlayfsRootfs{UserXattr: req.UserXattr}
	extractor := layer.NewTarExtractor(&layer.UnpackOptions{OnDiskFormat: format})
	dirs := dirSet{}
	for entries := tar.NewReader(archive); ; {
		hdr, err := entries.Next()
		switch {
		case errors.Is(err, io.EOF):
			info.ImplicitDirs = dirs.implicit()
			return info, nil
		case err != nil:
			return info, errcode.New(errcode.Invalid, "", "invalid archive: %w", err)
		case escapes(hdr.Name) || hdr.Typeflag == tar.TypeLink && escapes(hdr.Linkname):
			return info, errcode.New(errcode.Invalid, "", "entry %q points outside the image", hdr.Name)
		case hdr.Typeflag == tar.TypeChar || hdr.Typeflag == tar.TypeBlock || hdr.Typeflag == tar.TypeXGlobalHeader:
			continue // runc provides /dev
		case !req.IDs.Contains(hdr.Uid, hdr.Gid):
			hdr.Uid, hdr.Gid = 0, 0
		}
		if err := req.checkRoom(info.Bytes, hdr.Size); err != nil {
			return info, err
		}
		info.Bytes += (max(hdr.Size, 0)/blockSize + 1) * blockSize
		info.Opaque = info.Opaque || path.Join("/", hdr.Name) == "/"+opaqueWhiteout
		if err := extractor.UnpackEntry(root, hdr, entries); err != nil {
			return info, extractError(hdr, err)
		}
		info.Bytes += dirs.add(hdr) * blockSize
	}
}

// checkRoom returns an error unless a file of the given size may follow the used bytes. It relies on the
// entry's header, because a sparse file takes no space in the archive.
func (req unpackRequest) checkRoom(used, size int64) error {
	if size > req.MaxBytes-used {
		return errAboveLimit
	}
	var disk syscall.Statfs_t
	if syscall.Statfs("/", &disk) == nil && disk.Blocks > 0 && int64(disk.Bavail)*disk.Bsize-size < req.MinFreeBytes {
		return syscall.ENOSPC
	}
	return nil
}

func extractError(hdr *tar.Header, err error) error {
	if hdr.Typeflag == tar.TypeLink && errors.Is(err, os.ErrNotExist) {
		return errcode.New(errcode.Invalid, "", "%q is a hard link to %q, which is not in the same layer; "+
			"rebuild the image with a copy or a symbolic link", hdr.Name, hdr.Linkname)
	}
	return errcode.New(errcode.Invalid, "", "cannot extract %q: %w", hdr.Name, err)
}

// dirSet records, for each directory in an archive, whether it has an entry of its own.
type dirSet map[string]bool

// add records an entry, and returns the number of new directories that it implies.
func (s dirSet) add(hdr *tar.Header) (implied int64) {
	name := path.Join("/", hdr.Name)
	if hdr.Typeflag == tar.TypeDir {
		s[name] = true
	}
	for dir := path.Dir(name); dir != "/"; dir = path.Dir(dir) {
		if _, seen := s[dir]; seen {
			break
		}
		s[dir] = false
		implied++
	}
	return implied
}

func (s dirSet) implicit() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(s)), func(dir string) bool { return s[dir] })
}

// escapes reports whether an entry's name, or the file that it hides, is outside the layer.
func escapes(name string) bool {
	return !filepath.IsLocal("./"+name) || path.Base(name) == whiteoutPrefix+".."
}
