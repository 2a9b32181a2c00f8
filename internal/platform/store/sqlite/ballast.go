package sqlite

import (
	"errors"
	"os"
	"path/filepath"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// ballastHeadroom is the number of bytes that must remain free after allocating the ballast (the file
// that reserves emergency disk space), so that the ballast itself does not fill the disk.
const ballastHeadroom = 1 << 20

// ballast is a file that reserves disk space. It is released when a write finds the disk full, and
// reallocated once there is space. One eighth stays reserved, because SQLite needs some space to open
// a database. With size zero, it only tracks whether the disk is full.
type ballast struct {
	path string
	size int64
	full atomic.Bool // whether the disk is full; set only by the writer goroutine
}

// newBallast returns the store's disk space reserve, which is not yet allocated.
func newBallast(o Options) *ballast {
	return &ballast{path: o.Path + ".ballast", size: o.Ballast}
}

// release records that the disk is full, and frees seven eighths of the reserved disk space so that
// essential writes can proceed. It reports whether it freed any space.
func (b *ballast) release() bool {
	b.full.Store(true)
	return b.allocatedBytes() > b.size/8 && os.Truncate(b.path, b.size/8) == nil
}

// releaseAll marks the disk full, frees all reserved space and reports whether there was any.
func (b *ballast) releaseAll() bool {
	b.full.Store(true)
	return b.allocatedBytes() > 0 && os.Remove(b.path) == nil
}

// restore tries to reserve disk space again after the disk was full, and reports whether it did.
func (b *ballast) restore() bool {
	return b.full.Load() && b.allocate() == nil
}

// allocate sets disk space aside for emergencies. If that fails, it records that the disk is full.
func (b *ballast) allocate() error {
	err := b.reserve()
	b.full.Store(err != nil)
	return err
}

// reserve grows the file that reserves disk space to its full size, if the disk has room.
func (b *ballast) reserve() error {
	allocated := b.allocatedBytes()
	if allocated >= b.size && b.size > 0 {
		return nil
	}
	var fs unix.Statfs_t
	if err := unix.Statfs(filepath.Dir(b.path), &fs); err != nil {
		return err
	}
	if int64(fs.Bavail)*fs.Bsize < b.size-allocated+ballastHeadroom {
		return unix.ENOSPC
	}
	if b.size == 0 {
		return nil
	}
	err := preallocate(b.path, b.size)
	if err != nil {
		return errors.Join(err, os.Truncate(b.path, allocated))
	}
	return nil
}

// allocatedBytes returns the disk space that the file occupies.
func (b *ballast) allocatedBytes() int64 {
	var st unix.Stat_t
	if unix.Stat(b.path, &st) != nil {
		return 0
	}
	return st.Blocks * 512
}

// preallocate allocates size bytes at path. It writes zeros if fallocate is unsupported.
func preallocate(path string, size int64) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	err = unix.Fallocate(int(f.Fd()), 0, 0, size)
	if errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.ENOSYS) {
		err = writeZeros(f, size)
	}
	return errors.Join(err, f.Close())
}

func writeZeros(f *os.File, size int64) error {
	block := make([]byte, 64<<10)
	for offset := int64(0); offset < size; offset += int64(len(block)) {
		if _, err := f.WriteAt(block[:min(int64(len(block)), size-offset)], offset); err != nil {
			return err
		}
	}
	return f.Sync()
}
