package container

import (
	"archive/tar"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"syscall"
	"time"

	"github.com/cespare/xxhash/v2"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/sourcedir"
)

const (
	// mirrorBlockBytes is the unit in which a file is compared with its copy.
	mirrorBlockBytes = 128 << 10
	// mirrorSegmentBytes is the part of a file that one goroutine updates.
	mirrorSegmentBytes = 256 * mirrorBlockBytes
	// settleTime is how old a file's last change must be for its times to reveal the next. Timestamps are coarse, and a
	// write through a memory mapping changes them only if the page has been written back since the last one.
	settleTime = 2 * time.Minute
	// maxMirrorReserve limits the twentieth of the disk that a mirror leaves to the workloads.
	maxMirrorReserve = 1 << 30
)

// errChanged means that a file is no longer what the walk of the volume found.
var errChanged = errors.New("it changed while it was being copied")

// mirrorFile describes the copy of an inode.
type mirrorFile struct {
	Size    int64
	Changed int64 // the inode's ctime, in nanoseconds
	// Settled means that the copy is current for as long as Size and Changed are.
	Settled bool
	// Hashes has the hash of each block of the copy, or zero if that is unknown. A clone has none.
	Hashes     []uint64
	Attributes []sourcedir.Attribute
}

// mirrorPass brings the mirror in Dir, which Last describes, up to date with Tree.
type mirrorPass struct {
	Tree  volumeTree
	Dir   string
	Last  mirrorState
	Still bool // see [Mirror.Update]
}

// staleFile is a file whose copy may be out of date.
type staleFile struct {
	path, name string
	*mirrorFile
	last *mirrorFile // nil if it has no copy yet
}

func (p mirrorPass) run(ctx context.Context) (mirrorState, error) {
	root, err := os.OpenRoot(p.Tree.Dir)
	if err != nil {
		return mirrorState{}, err
	}
	defer root.Close()
	next, stale, err := p.survey(ctx, root)
	if err != nil {
		return mirrorState{}, err
	}
	if !next.Copied {
		next.Copied, err = p.cloneAll(ctx, root, stale)
	}
	if err == nil && next.Copied {
		err = p.copyAll(ctx, root, stale)
	}
	if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) {
		return mirrorState{}, errcode.Wrap(errcode.Exhausted, "", err)
	}
	return next, err
}

// survey lists the volume, and the files that must be read.
func (p mirrorPass) survey(ctx context.Context, root *os.Root) (next mirrorState, stale []staleFile, err error) {
	next = mirrorState{Files: make(map[string]*mirrorFile, len(p.Last.Files)), Copied: p.Last.Copied}
	settledBefore := time.Now().Add(-settleTime).UnixNano()
	err = sourcedir.WalkTree(ctx, root, func(dir *os.Root, path string, info fs.FileInfo) error {
		stat := info.Sys().(*syscall.Stat_t)
		e := mirrorEntry{Path: []byte(path), Mode: int64(info.Mode().Perm()), Modified: info.ModTime()}
		e.UID, e.GID = p.Tree.owner(int(stat.Uid), int(stat.Gid))
		switch {
		case info.IsDir():
			attributes, err := sourcedir.ReadAttributes(dir, info.Name())
			if err != nil && p.Still { // an earlier pass may find it replaced, and leaves it to the next
				return err
			}
			e.Type, e.Mode, e.Attributes = tar.TypeDir, int64(stat.Mode&^unix.S_IFMT), p.Tree.containerAttributes(attributes)
		case info.Mode()&fs.ModeSymlink != 0:
			target, err := dir.Readlink(info.Name())
			if errors.Is(err, unix.EINVAL) && !p.Still { // it is no longer a link
				return nil
			} else if err != nil {
				return err
			}
			e.Type, e.Target = tar.TypeSymlink, []byte(target)
		case info.Mode().IsRegular():
			e.Type, e.File = tar.TypeReg, copyName(stat)
		default:
			return nil
		}
		next.Entries = append(next.Entries, e)
		if e.File == "" || next.Files[e.File] != nil {
			return nil
		}
		now := &mirrorFile{Size: stat.Size, Changed: stat.Ctim.Nano(), Settled: stat.Ctim.Nano() < settledBefore}
		last := p.Last.Files[e.File]
		if last != nil && last.Settled && last.Size == now.Size && last.Changed == now.Changed {
			next.Files[e.File] = last
			return nil
		}
		next.Files[e.File] = now
		stale = append(stale, staleFile{path: path, name: e.File, mirrorFile: now, last: last})
		return p.readAttributes(dir, info.Name(), now)
	})
	return next, stale, err
}

// readAttributes records a file's attributes. If that fails while the volume may change, it is left to the next pass.
func (p mirrorPass) readAttributes(dir *os.Root, name string, f *mirrorFile) error {
	attributes, err := sourcedir.ReadAttributes(dir, name)
	if err != nil && !p.Still {
		f.Settled = false
		return nil
	}
	f.Attributes = p.Tree.containerAttributes(attributes)
	return err
}

func copyName(stat *syscall.Stat_t) string { return fmt.Sprintf("%x-%x", stat.Dev, stat.Ino) }

// open opens a file of the volume, and its copy.
func (p mirrorPass) open(root *os.Root, f staleFile) (source, target *os.File, err error) {
	source, err = root.OpenFile(f.path, os.O_RDONLY|unix.O_NONBLOCK|unix.O_NOCTTY, 0) // it may now be a pipe
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) {
		return nil, nil, errChanged
	} else if err != nil {
		return nil, nil, err
	}
	info, err := source.Stat()
	if err == nil && (!info.Mode().IsRegular() || copyName(info.Sys().(*syscall.Stat_t)) != f.name) {
		err = errChanged
	}
	if err == nil {
		target, err = os.OpenFile(filepath.Join(p.Dir, f.name), os.O_WRONLY|os.O_CREATE, 0o600)
	}
	if err != nil {
		source.Close()
		return nil, nil, err
	}
	return source, target, nil
}

// settle returns the error that the update of a file means for the pass. A file that has changed is left to the next.
func (p mirrorPass) settle(f staleFile, err error) error {
	if errors.Is(err, errChanged) && !p.Still {
		f.Settled = false
		return nil
	} else if err != nil {
		return fmt.Errorf("cannot copy %.200q: %w", f.path, err)
	}
	return nil
}

// cloneAll makes the copies share the files' data, unless the file system cannot do that.
func (p mirrorPass) cloneAll(ctx context.Context, root *os.Root, stale []staleFile) (unsupported bool, _ error) {
	for _, f := range stale {
		source, target, err := p.open(root, f)
		if err == nil {
			err = target.Truncate(0)
			unsupported = err == nil && unix.IoctlFileClone(int(target.Fd()), int(source.Fd())) != nil
			err = cmp.Or(err, source.Close(), target.Close())
		}
		if err := cmp.Or(ctx.Err(), p.settle(f, err)); err != nil || unsupported {
			return unsupported, err
		}
	}
	return false, nil
}

// copyAll reads the files, and writes the blocks that differ from their copies.
func (p mirrorPass) copyAll(ctx context.Context, root *os.Root, stale []staleFile) error {
	var growth int64
	for _, f := range stale {
		growth += f.Size
		if f.last != nil {
			growth -= min(f.last.Size, f.Size)
		}
	}
	if err := p.checkRoom(growth); err != nil {
		return err
	}
	var mu sync.Mutex // for settle
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(runtime.GOMAXPROCS(0))
	for _, f := range stale {
		if err := p.resize(f); err != nil {
			return cmp.Or(group.Wait(), err)
		}
		for offset := int64(0); offset < f.Size && ctx.Err() == nil; offset += mirrorSegmentBytes {
			group.Go(func() error {
				err := p.copySegment(root, f, offset)
				mu.Lock()
				defer mu.Unlock()
				return p.settle(f, err)
			})
		}
	}
	canceled := ctx.Err()
	return cmp.Or(group.Wait(), canceled)
}

// checkRoom returns an error unless the mirror may grow by this many bytes.
func (p mirrorPass) checkRoom(growth int64) error {
	var disk unix.Statfs_t
	if err := unix.Statfs(p.Dir, &disk); err != nil || disk.Blocks == 0 || growth == 0 {
		return err
	}
	reserve := max(reservedBytes, min(int64(disk.Blocks)*disk.Bsize/20, maxMirrorReserve))
	if free := int64(disk.Bavail) * disk.Bsize; free < growth+reserve {
		return fmt.Errorf("a temporary copy needs %d MiB and must leave %d MiB, but %d MiB are free: %w",
			growth>>20+1, reserve>>20, free>>20, unix.ENOSPC)
	}
	return nil
}

// zeroBlockHash is the hash of a block that is a hole.
var zeroBlockHash = sync.OnceValue(func() uint64 { return xxhash.Sum64(bytes.Repeat([]byte{0}, mirrorBlockBytes)) })

// resize gives the copy the file's size, and f the hashes of what the copy then holds.
func (p mirrorPass) resize(f staleFile) error {
	var kept int64 // the length of the old copy that remains
	if f.last != nil && f.last.Hashes != nil {
		if f.last.Size == f.Size {
			f.Hashes = f.last.Hashes
			return nil
		}
		kept = min(f.last.Size, f.Size) / mirrorBlockBytes * mirrorBlockBytes
	}
	f.Hashes = make([]uint64, (f.Size+mirrorBlockBytes-1)/mirrorBlockBytes)
	for i := range f.Size / mirrorBlockBytes {
		f.Hashes[i] = zeroBlockHash()
	}
	if kept > 0 {
		copy(f.Hashes, f.last.Hashes[:kept/mirrorBlockBytes])
	}
	target, err := os.OpenFile(filepath.Join(p.Dir, f.name), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	defer target.Close()
	if info, err := target.Stat(); err != nil || info.Size() != kept { // ext4 flushes a file that was truncated to zero
		if err := cmp.Or(err, target.Truncate(kept)); err != nil {
			return err
		}
	}
	return target.Truncate(f.Size)
}

var blockBuffers = sync.Pool{New: func() any { return new([mirrorBlockBytes]byte) }}

func (p mirrorPass) copySegment(root *os.Root, f staleFile, start int64) (err error) {
	source, target, err := p.open(root, f)
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, source.Close(), target.Close()) }()
	buffer := blockBuffers.Get().(*[mirrorBlockBytes]byte)
	defer blockBuffers.Put(buffer)
	for offset := start; offset < min(start+mirrorSegmentBytes, f.Size); offset += mirrorBlockBytes {
		block := buffer[:min(mirrorBlockBytes, f.Size-offset)]
		if _, err := source.ReadAt(block, offset); errors.Is(err, io.EOF) {
			return errChanged
		} else if err != nil {
			return err
		}
		hash := xxhash.Sum64(block)
		if known := f.Hashes[offset/mirrorBlockBytes]; known == hash && known != 0 {
			continue
		}
		if _, err := target.WriteAt(block, offset); err != nil {
			return err
		}
		f.Hashes[offset/mirrorBlockBytes] = hash
	}
	return nil
}
