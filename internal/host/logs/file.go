// Package logs reads the logs that the shims of instances write, retains those of failed processes
// and revisions, and streams them to the control plane.
package logs

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/host/shim"
)

const (
	maxInheritedBytes = 1 << 20
	maxDisplayedBytes = 400 // per line
)

// File is an instance's log. It consists of up to three files: the end of the log of the failed
// process that the instance replaced, a rotated file, and the current one at Path.
type File struct{ Path string }

func (lf *File) previousPath() string { return lf.Path + ".previous" }

// ownPaths returns the files with the instance's own output, oldest first.
func (lf *File) ownPaths() []string { return []string{lf.Path + shim.RotatedExt, lf.Path} }

func (lf *File) allPaths() []string { return append([]string{lf.previousPath()}, lf.ownPaths()...) }

// Inherit copies the end of the previous process's log, and adds its exit status at the given time.
// The logs of a crash-looping instance thus show why it last failed.
func (lf *File) Inherit(previous *File, exitStatus string, at time.Time) error {
	text, err := readEnd(previous.ownPaths(), maxInheritedBytes)
	if err != nil {
		return fmt.Errorf("cannot read the previous log: %w", err)
	}
	if len(text) > 0 && text[len(text)-1] != '\n' {
		text = append(text, '\n')
	}
	text = fmt.Appendf(text, "%s [fairlead] previous process exited: %s\n", at.UTC().Format(shim.TimeLayout), exitStatus)
	return os.WriteFile(lf.previousPath(), text, 0o600)
}

// LastLines returns up to n of the instance's final lines, shortened for display. It includes an
// unterminated line.
func (lf *File) LastLines(n int) []string {
	b, _ := readEnd(lf.ownPaths(), 16<<10) // an unreadable log has nothing to display
	var out []string
	for raw := range bytes.Lines(b) {
		text := parseLine(raw).text
		out = append(out, string(bytes.ToValidUTF8(text[:min(len(text), maxDisplayedBytes)], []byte("?"))))
	}
	return out[max(len(out)-n, 0):]
}

// Remove deletes the log's files.
func (lf *File) Remove() (err error) {
	for _, path := range lf.allPaths() {
		err = errors.Join(err, fsutil.IgnoreNotExist(os.Remove(path)))
	}
	return err
}

// redacted applies log.Redact, if any, to the contents of one of the log's files. It keeps the times.
func (log InstanceLog) redacted(contents []byte) (out []byte) {
	if log.Redact == nil {
		return contents
	}
	for raw := range bytes.Lines(contents) {
		raw = bytes.TrimSuffix(raw, []byte{'\n'})
		text := parseLine(raw).text
		out = fmt.Appendf(out, "%s%s\n", raw[:len(raw)-len(text)], log.Redact(string(text)))
	}
	return out
}

// readEnd returns up to limit bytes from the end of the concatenated files. If possible, the result
// begins at the start of a line.
func readEnd(paths []string, limit int64) ([]byte, error) {
	segments, err := openSegments(paths)
	if err != nil {
		return nil, err
	}
	defer closeSegments(segments)
	var text []byte
	for _, s := range slices.Backward(segments) {
		size := min(s.info.Size(), limit-int64(len(text)))
		part, err := io.ReadAll(io.NewSectionReader(s, s.info.Size()-size, size))
		if err != nil {
			return nil, err
		}
		text = append(part, text...)
	}
	if _, rest, _ := bytes.Cut(text, []byte{'\n'}); int64(len(text)) == limit && len(rest) > 0 {
		return rest, nil
	}
	return text, nil
}
