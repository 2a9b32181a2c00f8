package sqlite

import (
	"errors"
	"os"
	"path/filepath"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// reserveHeadroomBytes is the disk space that must remain free after allocating a diskReserve.
const reserveHeadroomBytes = 1 << 20

// diskReserve is a ballast file that holds disk space for emergencies. It shrinks when the disk is
// full, and grows back once there is space. With size zero, it only tracks whether the disk is full.
type diskReserve struct {
	path     string
	size     int64
	diskFull atomic.Bool // set only by the writer goroutine
}

func newDiskReserve(o Options) *diskReserve {
	return &diskReserve{path: o.Path + ".ballast", size: o.ReserveBytes}
}

// releaseMost marks the disk full and frees most of the reserve. It reports whether it freed any.
func (r *diskReserve) releaseMost() bool {
	r.diskFull.Store(true)
	// Keep one eighth, because SQLite needs some space to open a database.
	return r.allocatedBytes() > r.size/8 && os.Truncate(r.path, r.size/8) == nil
}

// releaseAll marks the disk full, frees all reserved space and reports whether there was any.
func (r *diskReserve) releaseAll() bool {
	r.diskFull.Store(true)
	return r.allocatedBytes() > 0 && os.Remove(r.path) == nil
}

// restore tries to reserve disk space again after the disk was full, and reports whether it did.
func (r *diskReserve) restore() bool {
	return r.diskFull.Load() && r.allocate() == nil
}

// allocate grows the reserve to its full size, and sets diskFull according to whether that failed.
func (r *diskReserve) allocate() error {
	err := r.growFile()
	r.diskFull.Store(err != nil)
	return err
}

// growFile extends the reserve's file to its full size, or returns ENOSPC if the disk lacks space.
func (r *diskReserve) growFile() error {
	allocated := r.allocatedBytes()
	if allocated >= r.size && r.size > 0 {
		return nil
	}
	var fs unix.Statfs_t
	if err := unix.Statfs(filepath.Dir(r.path), &fs); err != nil {
		return err
	}
	if int64(fs.Bavail)*fs.Bsize < r.size-allocated+reserveHeadroomBytes {
		return unix.ENOSPC
	}
	if r.size == 0 {
		return nil
	}
	err := preallocate(r.path, r.size)
	if err != nil {
		return errors.Join(err, os.Truncate(r.path, allocated))
	}
	return nil
}

// allocatedBytes returns the disk space that the file occupies.
func (r *diskReserve) allocatedBytes() int64 {
	var st unix.Stat_t
	if unix.Stat(r.path, &st) != nil {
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
