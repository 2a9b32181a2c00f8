package sourcedir

import (
	"archive/tar"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"
)

// MaxTreePathBytes limits the path of a file that [WriteTree] archives.
const MaxTreePathBytes = 4096

// WriteTree adds root and everything in it to a tar archive, with owners, modes, times, links and each [Attribute].
// It omits sockets, pipes and devices. edit, which may be nil, can change each header.
//
// It never leaves root, whatever another process does meanwhile. Files that vanish are omitted, and those that
// change their size are cut or padded.
func WriteTree(ctx context.Context, archive *tar.Writer, root *os.Root, edit func(*tar.Header)) error {
	linked := map[fileID]string{}
	buffer := make([]byte, 256<<10)
	return WalkTree(ctx, root, func(dir *os.Root, path string, info fs.FileInfo) (err error) {
		var target string
		var file *os.File
		switch {
		case info.Mode()&fs.ModeSymlink != 0:
			target, err = dir.Readlink(info.Name())
		case info.Mode().IsRegular():
			if file, err = dir.OpenFile(info.Name(), openFlags, 0); err == nil { // it may now be a pipe
				defer file.Close()
				if info, err = file.Stat(); err == nil && !info.Mode().IsRegular() {
					return nil
				}
			}
		case !info.IsDir():
			return nil
		}
		if err != nil {
			return err
		}
		h, err := tar.FileInfoHeader(unnamedOwner{info}, target)
		if err != nil {
			return err
		}
		h.Name, h.Format, h.AccessTime, h.ChangeTime = path, tar.FormatPAX, time.Time{}, time.Time{}
		if info.IsDir() {
			h.Name += "/"
		}
		if id, ok := hardLinkID(info); ok && file != nil {
			if first := linked[id]; first != "" {
				h.Typeflag, h.Linkname, h.Size = tar.TypeLink, first, 0
			} else {
				linked[id] = path
			}
		}
		var attributes []Attribute
		switch h.Typeflag {
		case tar.TypeReg:
			attributes, err = attributesOfFile(file)
		case tar.TypeDir:
			attributes, err = ReadAttributes(dir, info.Name())
		}
		if err != nil {
			return err
		}
		h.PAXRecords = AttributeRecords(attributes)
		if edit != nil {
			edit(h)
		}
		if err := archive.WriteHeader(h); err != nil || h.Size == 0 {
			return err
		}
		_, err = io.CopyBuffer(archive, io.LimitReader(io.MultiReader(file, zeros{}), h.Size), buffer)
		return err
	})
}

// WalkTree calls visit for root, whose path is ".", and then for everything in it, such as "./a/b". dir contains the
// file. WalkTree follows no link out of root, and ignores errors about files that have vanished.
func WalkTree(ctx context.Context, root *os.Root, visit func(dir *os.Root, path string, info fs.FileInfo) error) error {
	info, err := root.Stat(".")
	if err != nil {
		return err
	}
	return walkTree(ctx, root, ".", info, visit)
}

func walkTree(ctx context.Context, parent *os.Root, path string, info fs.FileInfo, visit func(*os.Root, string, fs.FileInfo) error) error {
	if len(path) > MaxTreePathBytes {
		return fmt.Errorf("the path %.100q... is too long", path)
	}
	if err := cmp.Or(ctx.Err(), visit(parent, path, info)); err != nil || !info.IsDir() {
		return err
	}
	dir, err := parent.OpenRoot(path[strings.LastIndex(path, "/")+1:] + "/.") // the suffix rules out a pipe, which would block
	if errors.Is(err, syscall.ENOTDIR) {
		return nil // the directory has vanished, and a file has its name
	} else if err != nil {
		return err
	}
	defer dir.Close()
	f, err := dir.Open(".")
	if err != nil {
		return err
	}
	names, err := f.Readdirnames(0)
	if f.Close(); err != nil {
		return err
	}
	slices.Sort(names)
	for _, name := range names {
		info, err := dir.Lstat(name)
		if err == nil {
			err = walkTree(ctx, dir, path+"/"+name, info, visit)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// fileID identifies a file that has several names.
type fileID struct{ device, inode uint64 }

// unnamedOwner keeps this machine's account names out of a header, since tar would prefer them to the numbers.
type unnamedOwner struct{ fs.FileInfo }

func (unnamedOwner) Uname() (string, error) { return "", nil }
func (unnamedOwner) Gname() (string, error) { return "", nil }

type zeros struct{}

func (zeros) Read(p []byte) (int, error) {
	clear(p)
	return len(p), nil
}
