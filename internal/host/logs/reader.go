package logs

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"os"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/host/shim"
)

type line struct {
	time time.Time // zero if the line is damaged, as by a full disk
	text []byte
}

func parseLine(raw []byte) line {
	raw = bytes.TrimSuffix(raw, []byte{'\n'})
	stamp, text, _ := bytes.Cut(raw, []byte{' '})
	at, err := time.Parse(shim.TimeLayout, string(stamp))
	if err != nil {
		return line{text: raw}
	}
	return line{at, text}
}

// segment is one open file of a log. It remains readable after it is rotated or removed.
type segment struct {
	*os.File
	info os.FileInfo // at the time of opening
}

func (s segment) sameFile(o segment) bool { return os.SameFile(s.info, o.info) }

// openSegments opens those of the files that exist. Both lists are ordered oldest first. It begins
// with the newest, so that a concurrent rotation cannot cause a gap.
func openSegments(paths []string) (segments []segment, err error) {
	for _, path := range slices.Backward(paths) {
		var s segment
		if s.File, err = os.Open(path); errors.Is(err, os.ErrNotExist) {
			continue
		} else if err == nil {
			s.info, err = s.Stat()
		}
		switch {
		case err != nil:
			closeSegments(append(segments, s))
			return nil, err
		case slices.ContainsFunc(segments, s.sameFile):
			s.Close()
		default:
			segments = slices.Insert(segments, 0, s)
		}
	}
	return segments, nil
}

func closeSegments(segments []segment) {
	for _, s := range segments {
		s.Close()
	}
}

// reader reads the lines that a log had at the last call to refresh, so that a process that writes
// quickly cannot keep it busy forever.
type reader struct {
	segments []segment // the one being read, and newer ones
	offset   int64     // in segments[0]
	buf      *bufio.Reader
	last     time.Time // of the last line read
}

// refresh makes the new output in the files available. Earlier output must have been read.
func (r *reader) refresh(paths []string) error {
	newer, err := openSegments(paths)
	if err != nil {
		return err
	}
	if len(r.segments) > 0 {
		current := &r.segments[0]
		seen := slices.IndexFunc(newer, current.sameFile) + 1
		closeSegments(newer[:seen])
		newer = newer[seen:]
		current.info, err = current.Stat()
	}
	r.segments, r.buf = append(r.segments, newer...), nil
	return err
}

// seekTail skips all but the last n complete lines.
func (r *reader) seekTail(n int) error {
	buf := make([]byte, 32<<10)
	for i, s := range slices.Backward(r.segments) {
		for end := s.info.Size(); end > 0; end -= int64(len(buf)) {
			start := max(end-int64(len(buf)), 0)
			block := buf[:end-start]
			if _, err := s.ReadAt(block, start); err != nil {
				return err
			}
			for at := bytes.LastIndexByte(block, '\n'); at >= 0; at = bytes.LastIndexByte(block[:at], '\n') {
				if n--; n < 0 {
					closeSegments(r.segments[:i])
					r.segments, r.offset = r.segments[i:], start+int64(at)+1
					return nil
				}
			}
		}
	}
	return nil
}

// next returns the next line, or io.EOF. It returns a last, unterminated line only if final is set.
func (r *reader) next(final bool) (line, error) {
	for len(r.segments) > 0 {
		s, newest := r.segments[0], len(r.segments) == 1
		if r.buf == nil {
			r.buf = bufio.NewReader(io.NewSectionReader(s, r.offset, max(s.info.Size()-r.offset, 0)))
		}
		raw, err := r.buf.ReadBytes('\n')
		atEnd := errors.Is(err, io.EOF)
		if err == nil || atEnd && len(raw) > 0 && (final || !newest) {
			r.offset += int64(len(raw))
			l := parseLine(raw)
			if !l.time.After(r.last) {
				l.time = r.last.Add(time.Nanosecond)
			}
			r.last = l.time
			return l, nil
		}
		if !atEnd || newest {
			return line{}, err
		}
		s.Close()
		r.segments, r.offset, r.buf = r.segments[1:], 0, nil
	}
	return line{}, io.EOF
}

func (r *reader) close() { closeSegments(r.segments) }
