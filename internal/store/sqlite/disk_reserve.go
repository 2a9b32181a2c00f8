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
// full, in favor of the database's files, and grows back once there is space. With size zero, it only
// tracks whether the disk is full.
type diskReserve struct {
	path     string
	size     int64
	diskFull atomic.Bool // set only by the writer goroutine
	usedUp   atomic.Bool // there is no space even for essential writes; set only by the writer goroutine
}

// transferStepBytes is the most space that another program can take from a diskReserve at once.
const transferStepBytes = 256 << 10

// transfer marks the disk full and moves most of the reserve to the ends of the files, in equal parts.
// Free space would go to whichever program filled the disk. It reports whether the files got any space.
func (r *diskReserve) transfer(files ...*os.File) (moved bool) {
	r.diskFull.Store(true)
	keep := r.keptBytes()
	ends := make([]int64, len(files))
	for i, f := range files {
		if st, err := f.Stat(); err == nil {
			ends[i] = st.Size()
		}
	}
	for step := range (r.size - keep) / transferStepBytes {
		left := r.allocatedBytes()
		freed := left > keep && os.Truncate(r.path, max(keep, left-transferStepBytes)) == nil
		// After a restart, the reserve is the free space that the previous log left.
		if free, _ := r.freeBytes(); !freed && free < reserveHeadroomBytes+transferStepBytes {
			break
		}
		i := int(step) % len(files)
		err := unix.Fallocate(int(files[i].Fd()), unix.FALLOC_FL_KEEP_SIZE, ends[i], transferStepBytes)
		if err == nil {
			ends[i] += transferStepBytes
		}
		// Without fallocate, the space is merely free.
		moved = moved || err == nil || freed && !errors.Is(err, unix.ENOSPC)
	}
	return moved
}

// useReserve gives the reserve to the database and its write-ahead log.
func (s *Store) useReserve() {
	files := []*os.File{s.files.database}
	// Unlike the database file, the log has no locks that closing it would drop.
	if wal, err := os.OpenFile(s.options.Path+"-wal", os.O_WRONLY, 0); err == nil {
		defer wal.Close()
		files = []*os.File{wal, s.files.database}
	}
	s.reserve.usedUp.Store(!s.reserve.transfer(files...))
}

// releaseMost marks the disk full and frees most of the reserve.
func (r *diskReserve) releaseMost() {
	r.diskFull.Store(true)
	if keep := r.keptBytes(); r.allocatedBytes() > keep {
		_ = os.Truncate(r.path, keep) // the next write reports that there is no space
	}
}

// keptBytes is the part of the reserve that SQLite needs to open the database after a restart.
func (r *diskReserve) keptBytes() int64 { return r.size / 8 }

// releaseAll marks the disk full, frees all reserved space and reports whether there was any.
func (r *diskReserve) releaseAll() bool {
	r.diskFull.Store(true)
	return r.allocatedBytes() > 0 && os.Remove(r.path) == nil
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
	if free, err := r.freeBytes(); err != nil {
		return err
	} else if free < r.size-allocated+reserveHeadroomBytes {
		return unix.ENOSPC
	}
	if r.size == 0 {
		return nil
	}
	if err := preallocate(r.path, r.size); err != nil {
		return errors.Join(err, os.Truncate(r.path, allocated))
	}
	return nil
}

func (r *diskReserve) freeBytes() (int64, error) {
	var fs unix.Statfs_t
	err := unix.Statfs(filepath.Dir(r.path), &fs)
	return int64(fs.Bavail) * fs.Bsize, err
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
