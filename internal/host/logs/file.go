// Package logs keeps the output of a host's instances, searches it, and sends it to the control plane or a collector.
//
// An instance's shim, or a [Mirror], writes its log as a sequence of numbered files. The [Store] seals each: it
// replaces the file with a redacted and compressed copy, which outlives the instance. A cursor reads both kinds of
// segment in order, and marks the numbers that are missing.
package logs

import (
	"bytes"
	"errors"
	"io"
	"os"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/host/shim"
	"github.com/fairlead-platform/fairlead/internal/migrate/earlierlogs"
)

const maxDisplayedBytes = 400 // per line

// File is the unsealed part of an instance's log: the current file at Path, and those that were rotated.
type File struct{ Path string }

// LastLines returns up to n of the instance's final lines, shortened for display. It includes an
// unterminated line.
func (lf File) LastLines(n int) []string {
	var out []string
	for raw := range bytes.Lines(lf.readEnd(16 << 10)) {
		text := parseLine(raw).text
		out = append(out, string(bytes.ToValidUTF8(text[:min(len(text), maxDisplayedBytes)], []byte("?"))))
	}
	return out[max(len(out)-n, 0):]
}

// readEnd returns the last lines that can be read, of about limit bytes. They are whole, so that their secrets are.
func (lf File) readEnd(limit int64) (text []byte) {
	paths := lf.paths()
	for _, path := range slices.Backward(paths) {
		if int64(len(text)) < limit {
			text = append(readLastLines(path, limit-int64(len(text))), text...)
		}
	}
	return text
}

// readLastLines returns the lines that overlap the last n bytes of a file.
func readLastLines(path string, n int64) []byte {
	f, err := os.Open(path)
	if err != nil {
		return nil
	}
	defer f.Close()
	size, _ := f.Seek(0, io.SeekEnd) // it is a regular file
	for window := 2 * n; ; window *= 4 {
		start := max(size-window, 0)
		text, _ := io.ReadAll(io.NewSectionReader(f, start, size-start))
		if i := bytes.LastIndexByte(text[:max(int64(len(text))-n, 0)], '\n'); i >= 0 || start == 0 {
			return text[i+1:]
		}
	}
}

// paths returns the names that the log's files may have, oldest first.
func (lf File) paths() (paths []string) {
	numbers, _ := shim.RotatedNumbers(lf.Path) // the current file may still be accessible
	for _, n := range numbers {
		paths = append(paths, shim.RotatedPath(lf.Path, n))
	}
	return append(paths, earlierlogs.Rotated(lf.Path), lf.Path)
}

// Remove deletes the files.
func (lf File) Remove() (err error) {
	for _, path := range lf.paths() {
		err = errors.Join(err, fsutil.IgnoreNotExist(os.Remove(path)))
	}
	return errors.Join(err, earlierlogs.Predecessor(lf.Path).Remove())
}

type line struct {
	time time.Time // zero if the line is damaged, as by a full disk
	text []byte
}

func parseLine(raw []byte) line {
	raw = bytes.TrimSuffix(raw, []byte{'\n'})
	stamp, text, _ := bytes.Cut(raw, []byte{' '})
	at, err := time.Parse(time.RFC3339, string(stamp)) // accepts shim.TimeLayout, and is much faster
	if err != nil {
		return line{text: raw}
	}
	return line{at, text}
}

func (l line) isNote() bool { return bytes.HasPrefix(l.text, []byte(shim.NotePrefix)) }

func note(at time.Time, text string) line { return line{at, []byte(shim.NotePrefix + text)} }

// appendRedacted appends the lines to dst, with their times unchanged.
func appendRedacted(dst, lines []byte, redact func(string) string) []byte {
	for raw := range bytes.Lines(lines) {
		raw = bytes.TrimSuffix(raw, []byte{'\n'})
		text := parseLine(raw).text
		dst = append(dst, raw[:len(raw)-len(text)]...)
		dst = append(append(dst, redact(string(text))...), '\n')
	}
	return dst
}
