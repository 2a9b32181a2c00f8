package statedir

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

const (
	// minFreeInodes is the number of files that must fit on a disk for it to have any free space.
	minFreeInodes = 2 * spareFiles

	ballastSize = 1 << 20  // bytes of disk space to reserve for when the disk fills up
	ballastStep = 64 << 10 // bytes freed per failed write; small, as other programs may take them

	// spareFiles empty files reserve inodes. Each failed write frees an equal part of them.
	spareFiles   = 128
	filesPerStep = spareFiles / (ballastSize / ballastStep)
)

// Ballast is a file that reserves disk space, beside a directory that reserves inodes. It shrinks when the disk is full, so that the host can
// still record stops and restarts.
type Ballast struct {
	path      string
	log       *slog.Logger
	FreeSpace func(*os.File) (int64, error) // returns the free bytes on a file's disk

	mu      sync.Mutex
	fillErr error // why the ballast is below its full size, or nil
}

// ErrDiskFull marks an error as caused by a full disk, even if it came from another process and so
// has no error number.
var ErrDiskFull = errors.New("the disk is full")

// IsDiskFull reports whether err was caused by a full disk or an exceeded quota.
func IsDiskFull(err error) bool {
	return errors.Is(err, ErrDiskFull) || errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT)
}

// retryWhileFull calls write. Each time the disk is full, it frees some reserved space and retries.
func (b *Ballast) retryWhileFull(write func() error) error {
	for {
		err := write()
		if !IsDiskFull(err) || !b.Shrink(err) {
			return err
		}
	}
}

// Shrink frees some reserved disk space and reports whether it did. cause is the disk-full error.
func (b *Ballast) Shrink(cause error) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.fillErr == nil {
		b.log.Error("disk is full; using the space reserved for host state", "ballast", b.path, "error", cause)
	}
	b.fillErr = cause
	st, err := os.Stat(b.path)
	if err != nil || st.Size() == 0 {
		return false
	}
	for i := range int64(filesPerStep) {
		_ = os.Remove(b.spareFile((st.Size()-1)/ballastStep*filesPerStep + i)) // it may not have been created
	}
	if err := os.Truncate(b.path, max(st.Size()-ballastStep, 0)); err != nil {
		b.log.Error("cannot release reserved disk space", "ballast", b.path, "error", err)
		return false
	}
	return true
}

// Refill restores the reserve of disk space, provided that at least twice that amount is free.
func (b *Ballast) Refill() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.fillErr != nil {
		b.fillLocked()
	}
}

// fillLocked tries to reserve the disk space, and records and logs a failure or recovery.
func (b *Ballast) fillLocked() {
	err := b.reserve()
	switch {
	case err == nil && b.fillErr != nil:
		b.log.Info("disk space is available again", "ballast", b.path)
	case err != nil && b.fillErr == nil:
		b.log.Error("cannot reserve disk space for host state", "ballast", b.path, "error", err)
	}
	b.fillErr = err
}

// reserve grows the file that reserves disk space to its full size, unless the disk is nearly full.
func (b *Ballast) reserve() error {
	f, err := os.OpenFile(b.path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	var st unix.Stat_t
	free, rerr := b.FreeSpace(f)
	err = errors.Join(rerr, unix.Fstat(int(f.Fd()), &st))
	switch {
	case err != nil || st.Size == ballastSize && st.Blocks*512 >= ballastSize:
	case free < 2*ballastSize:
		err = fmt.Errorf("too few bytes or inodes are free: %w", unix.ENOSPC)
	default:
		err = errors.Join(preallocate(f), b.reserveInodes())
	}
	return errors.Join(err, f.Close())
}

func (b *Ballast) spareFile(i int64) string { return fmt.Sprintf("%s.d/%d", b.path, i) }

func (b *Ballast) reserveInodes() error {
	err := os.MkdirAll(b.path+".d", 0o700)
	for i := int64(0); i < spareFiles && err == nil; i++ {
		err = os.WriteFile(b.spareFile(i), nil, 0o600)
	}
	return err
}

func freeDiskBytes(f *os.File) (int64, error) {
	var fs unix.Statfs_t
	err := unix.Fstatfs(int(f.Fd()), &fs)
	if fs.Files > 0 && fs.Ffree < minFreeInodes { // some file systems do not count inodes
		return 0, err
	}
	return int64(fs.Bavail) * int64(fs.Bsize), err
}

// preallocate reserves disk blocks for f. It writes random data if fallocate is unsupported.
func preallocate(f *os.File) error {
	err := unix.Fallocate(int(f.Fd()), 0, 0, ballastSize)
	if !errors.Is(err, unix.EOPNOTSUPP) && !errors.Is(err, unix.ENOSYS) {
		return err
	}
	if _, err := io.Copy(io.NewOffsetWriter(f, 0), io.LimitReader(rand.Reader, ballastSize)); err != nil {
		return err
	}
	return f.Sync()
}

// Health returns [errcode.Exhausted] while the disk is full or not [Dir.Writable]. Instances keep running.
// On a full disk, the host uses space that it reserved earlier to record stops and restarts.
func (d *Dir) Health() error {
	if err := d.Writable(); err != nil {
		return err
	}
	b := d.Ballast
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.fillErr == nil {
		return nil
	}
	return errcode.New(errcode.Exhausted, "free up disk space for "+d.Root,
		"the host's disk is full: %w", b.fillErr)
}
