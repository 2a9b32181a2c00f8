// Package logs stores and rotates the output of instances, retains the output of failed revisions,
// and streams both to the control plane.
package logs

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"syscall"

	"github.com/fairlead-platform/fairlead/internal/deploy/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/platform/fsutil"
)

// File is an instance's log: the current file and one rotated file. Rotation copies and truncates,
// because the instance keeps the current file open.
type File struct {
	Path    string
	MaxSize int64

	mu        sync.Mutex
	rotations int
	skipped   int64 // leading bytes that the last rotation discarded
}

// position is a read offset in a File. It remains valid across rotations.
type position struct {
	rotations int   // number of rotations before the read
	off       int64 // bytes from the start of the file
}

func (lf *File) rotatedPath() string { return lf.Path + ".1" }

// Open opens the log for appending, for use as the process's stdout and stderr.
func (lf *File) Open() (*os.File, error) {
	f, err := os.OpenFile(lf.Path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return nil, fmt.Errorf("cannot open the instance's log: %w", err)
	}
	return f, nil
}

// Rotate rotates the log if it exceeds MaxSize. Output written between the copy and the truncation is
// lost. If the disk is full, Rotate discards the log to free space and returns an error.
func (lf *File) Rotate() error {
	st, err := os.Stat(lf.Path)
	if err != nil || st.Size() <= lf.MaxSize {
		return fsutil.IgnoreNotExist(err)
	}
	lf.mu.Lock()
	defer lf.mu.Unlock()
	cut := st.Size() - lf.MaxSize
	if err := statedir.CopyFile(lf.Path, lf.rotatedPath()+".new", cut); err != nil {
		if errors.Is(err, syscall.ENOSPC) {
			return fmt.Errorf("discarded the log because the disk is full: %w", errors.Join(err, lf.discard(st.Size())))
		}
		return fmt.Errorf("cannot rotate the log: %w", err)
	}
	if err := os.Rename(lf.rotatedPath()+".new", lf.rotatedPath()); err != nil {
		return fmt.Errorf("cannot rotate the log: %w", err)
	}
	if err := os.Truncate(lf.Path, 0); err != nil {
		return fmt.Errorf("cannot rotate the log: %w", err)
	}
	lf.rotations++
	lf.skipped = cut
	return nil
}

// Inherit makes the previous process's log the rotated file of this log, and appends exitStatus to
// it. The logs of a crash-looping instance thus show why it last failed.
func (lf *File) Inherit(previous *File, exitStatus string) error {
	previous.mu.Lock()
	defer previous.mu.Unlock()
	last, _, err := readEnd(previous.Path, 1)
	if err != nil {
		return fmt.Errorf("cannot read the previous log: %w", err)
	}
	line := "[fairlead] previous process exited: " + exitStatus + "\n"
	if len(last) > 0 && last[0] != '\n' {
		line = "\n" + line
	}
	f, err := previous.Open()
	if err != nil {
		return err
	}
	_, err = f.WriteString(line)
	if err = errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("cannot append to the previous log: %w", err)
	}
	lf.mu.Lock()
	defer lf.mu.Unlock()
	if err := os.Rename(previous.Path, lf.rotatedPath()); err != nil {
		return fmt.Errorf("cannot rename the previous log: %w", err)
	}
	return nil
}

// discard empties the log, whose current file has size bytes. Readers resume with new output.
func (lf *File) discard(size int64) error {
	err := errors.Join(fsutil.IgnoreNotExist(os.Remove(lf.rotatedPath()+".new")), fsutil.IgnoreNotExist(os.Remove(lf.rotatedPath())), os.Truncate(lf.Path, 0))
	lf.rotations++
	lf.skipped = size
	return err
}

// read fills buf starting at pos, and returns the byte count and the next position. The count is zero
// at the end of the log. Output that has been rotated away is skipped.
func (lf *File) read(pos position, buf []byte) (int, position, error) {
	lf.mu.Lock()
	defer lf.mu.Unlock()
	if pos.rotations == lf.rotations-1 {
		n, err := readAt(lf.rotatedPath(), max(pos.off-lf.skipped, 0), buf)
		if n > 0 || err != nil {
			return n, position{pos.rotations, max(pos.off, lf.skipped) + int64(n)}, err
		}
	}
	if pos.rotations != lf.rotations {
		pos = position{rotations: lf.rotations}
	}
	n, err := readAt(lf.Path, pos.off, buf)
	return n, position{pos.rotations, pos.off + int64(n)}, err
}

func readAt(path string, off int64, buf []byte) (int, error) {
	f, err := os.Open(path)
	if err != nil {
		return 0, fsutil.IgnoreNotExist(err)
	}
	defer f.Close()
	n, err := f.ReadAt(buf, off)
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return n, err
}

const maxTailBytes = 256 << 10

// tail returns the last n complete lines, without newlines, and the position after them.
func (lf *File) tail(n int) ([][]byte, position, error) {
	lf.mu.Lock()
	defer lf.mu.Unlock()
	data, size, err := readEnd(lf.Path, maxTailBytes)
	if err != nil {
		return nil, position{}, err
	}
	end := bytes.LastIndexByte(data, '\n') + 1
	m := position{lf.rotations, size - int64(len(data)-end)}
	if bytes.Count(data, []byte{'\n'}) < n && size <= maxTailBytes {
		previous, _, err := readEnd(lf.rotatedPath(), maxTailBytes)
		if err != nil {
			return nil, position{}, err
		}
		data, end = append(previous, data...), end+len(previous)
	}
	lines := bytes.Split(bytes.TrimSuffix(data[:end], []byte{'\n'}), []byte{'\n'})
	if end == 0 || n <= 0 {
		return nil, m, nil
	}
	return lines[max(len(lines)-n, 0):], m, nil
}

// LastLines returns up to n final lines for display, including an unterminated one. Each is truncated
// to 400 bytes.
func (lf *File) LastLines(n int) []string {
	b, _, err := readEnd(lf.Path, 16<<10)
	if err != nil || len(b) == 0 {
		return nil
	}
	lines := bytes.Split(bytes.TrimSuffix(b, []byte{'\n'}), []byte{'\n'})
	var out []string
	for _, lf := range lines[max(len(lines)-n, 0):] {
		out = append(out, string(bytes.ToValidUTF8(lf[:min(len(lf), 400)], []byte("?"))))
	}
	return out
}

// readEnd returns up to limit bytes from the end of a file, and the file's size.
func readEnd(path string, limit int64) ([]byte, int64, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, 0, fsutil.IgnoreNotExist(err)
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return nil, 0, err
	}
	off := max(st.Size()-limit, 0)
	b, err := io.ReadAll(io.NewSectionReader(f, off, st.Size()-off))
	return b, off + int64(len(b)), err
}

// Remove deletes both the current log file and the rotated one.
func (lf *File) Remove() error {
	return errors.Join(fsutil.IgnoreNotExist(os.Remove(lf.Path)), fsutil.IgnoreNotExist(os.Remove(lf.rotatedPath())))
}
