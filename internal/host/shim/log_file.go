package shim

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// LogLimits bounds the disk space that the writer of one log uses, even while no host process runs.
type LogLimits struct {
	FileBytes int64 // the size at which the file is rotated
	// Backlog is the number of rotated files above which the oldest is deleted. The newest always stays.
	Backlog  int
	KeepFree int64 // bytes of the disk that output must leave free
}

// LogFile appends to the file at Path, and rotates it between lines. Rotated files are numbered consecutively, so a
// reader can tell if one is missing. The next number follows from the newest file, which a reader must not delete.
type LogFile struct {
	Path   string
	Limits LogLimits

	file    *os.File // nil until the next write
	size    int64
	midLine bool // the file does not end with a newline
}

// RotatedPath returns the name of a log's rotated file.
func RotatedPath(path string, number int) string { return fmt.Sprintf("%s.%06d", path, number) }

// RotatedNumbers returns the numbers of a log's rotated files, in ascending order.
func RotatedNumbers(path string) (numbers []int, _ error) {
	entries, err := os.ReadDir(filepath.Dir(path))
	name := filepath.Base(path)
	for _, e := range entries {
		suffix, _ := strings.CutPrefix(e.Name(), name+".")
		if n, err := strconv.Atoi(suffix); err == nil && e.Name() == RotatedPath(name, n) {
			numbers = append(numbers, n)
		}
	}
	slices.Sort(numbers)
	return numbers, err
}

// CheckSpace returns an error if more output would take the space that must stay free.
func (f *LogFile) CheckSpace() error {
	var fs syscall.Statfs_t
	known := syscall.Statfs(filepath.Dir(f.Path), &fs) == nil && fs.Blocks > 0
	if known && int64(fs.Bavail)*int64(fs.Bsize) < f.Limits.KeepFree {
		return fmt.Errorf("the host's disk has less than %d MiB free", f.Limits.KeepFree>>20)
	}
	return nil
}

// Append writes all of data or nothing, after rotating a file that is full.
func (f *LogFile) Append(data []byte) (err error) {
	if f.file != nil && f.size >= f.Limits.FileBytes && !f.midLine {
		if err := f.rotate(); err != nil {
			return err
		}
	}
	if f.file == nil {
		if f.file, err = os.OpenFile(f.Path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600); err != nil {
			return err
		}
		f.size, _ = f.file.Seek(0, io.SeekEnd) // it is a regular file
	}
	if _, err := f.file.Write(data); err != nil {
		_ = f.file.Truncate(f.size) // otherwise the next line continues a damaged one
		return err
	}
	f.size, f.midLine = f.size+int64(len(data)), data[len(data)-1] != '\n'
	return nil
}

func (f *LogFile) rotate() error {
	numbers, err := RotatedNumbers(f.Path)
	if err != nil {
		return err
	}
	next := 1
	if len(numbers) > 0 {
		next = numbers[len(numbers)-1] + 1
	}
	if err := os.Rename(f.Path, RotatedPath(f.Path, next)); err != nil && !os.IsNotExist(err) {
		return err
	}
	f.Close()
	for _, n := range numbers[:max(len(numbers)+1-max(f.Limits.Backlog, 1), 0)] {
		_ = os.Remove(RotatedPath(f.Path, n)) // the host may just have done so
	}
	return nil
}

// Close closes the file. The next write opens it again.
func (f *LogFile) Close() {
	_ = f.file.Close() // it may be nil
	f.file, f.size = nil, 0
}
