package shim

import (
	"bytes"
	"fmt"
	"os"
	"sync"
	"time"
)

// Each line of a log consists of a time, a space and the text. Times strictly increase.
const (
	// TimeLayout is the format of the time, which is in UTC and has a fixed width.
	TimeLayout = "2006-01-02T15:04:05.000000000Z"
	// MaxLineLength is the number of bytes of text after which a line is cut off. The rest is dropped, because a
	// line of its own could begin within a secret, which would then not be recognized.
	MaxLineLength = 1 << 20
	// NotePrefix marks a line that is not the instance's output.
	NotePrefix = "[fairlead] "
	// CutNote follows a line that was cut off.
	CutNote = NotePrefix + "the rest of the previous line was dropped, because it is longer than 1 MiB"
)

// logWriter timestamps lines and appends them to a file. The start of a line is written without waiting for its
// end. Output that cannot be written is dropped, and both ends of the gap are marked if possible.
type logWriter struct {
	mu       sync.Mutex
	file     LogFile
	pending  []byte // formatted, but not yet written
	column   int    // bytes of text in the current line
	skipping bool   // the rest of the current line is dropped
	last     time.Time
	failure  error // why output is being dropped, or nil
}

// Write never fails.
func (w *logWriter) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := time.Now().UTC()
	if w.failure != nil && w.file.CheckSpace() == nil {
		w.endGap(now)
	}
	for rest := p; len(rest) > 0 && w.failure == nil; {
		rest = w.format(rest, now)
		if len(rest) == 0 || int64(len(w.pending)) >= min(copyBufferSize, w.file.Limits.FileBytes-w.file.size) {
			w.flush(now)
		}
	}
	if w.failure != nil {
		w.column, w.skipping = 0, !bytes.HasSuffix(p, []byte{'\n'})
	}
	return len(p), nil
}

// format adds the output up to the first newline to pending, and returns what follows.
func (w *logWriter) format(output []byte, now time.Time) (rest []byte) {
	text, rest, ended := bytes.Cut(output, []byte{'\n'})
	if w.skipping {
		w.skipping = !ended
		return rest
	}
	if w.column == 0 {
		w.pending = w.appendTime(w.pending, now)
	}
	switch room := MaxLineLength - w.column; {
	case len(text) > room:
		w.pending = append(append(w.pending, text[:room]...), '\n')
		w.pending = append(w.appendTime(w.pending, now), CutNote+"\n"...)
		w.column, w.skipping = 0, !ended
	case ended:
		w.pending, w.column = append(append(w.pending, text...), '\n'), 0
	default:
		w.pending, w.column = append(w.pending, text...), w.column+len(text)
	}
	return rest
}

func (w *logWriter) appendTime(b []byte, now time.Time) []byte {
	if !now.After(w.last) {
		now = w.last.Add(time.Nanosecond)
	}
	w.last = now
	return append(now.AppendFormat(b, TimeLayout), ' ')
}

// flush writes the pending output, or drops it and begins a gap.
func (w *logWriter) flush(now time.Time) {
	data := w.pending
	if w.pending = w.pending[:0]; len(data) == 0 {
		return
	}
	if w.failure = w.file.CheckSpace(); w.failure == nil {
		w.failure = w.file.Append(data)
	}
	if w.failure != nil {
		_ = w.note(now, "output is dropped from here on") // the end of the gap is marked too
	}
}

func (w *logWriter) endGap(now time.Time) {
	if w.note(now, "some output was dropped") == nil {
		w.failure = nil
	}
}

// note writes a line about the failure, even into the space that output must leave free.
func (w *logWriter) note(now time.Time, text string) error {
	var line []byte
	if w.file.midLine {
		line = []byte{'\n'}
	}
	return w.file.Append(fmt.Appendf(w.appendTime(line, now), "%s%s: %v\n", NotePrefix, text, w.failure))
}

// close marks the end of a gap that lasted until the instance exited.
func (w *logWriter) close() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.failure != nil {
		w.endGap(time.Now().UTC())
	}
	w.file.Close()
}

// copyLines copies the output of one of several containers to their log, until finish is called.
func copyLines(pipe *os.File, log *logWriter, prefix string) (finish func()) {
	lines := &prefixWriter{log: log, prefix: prefix}
	output := copyOutput(pipe, lines)
	return sync.OnceFunc(func() {
		output.finish()
		lines.flush()
	})
}

// prefixWriter logs whole lines, so that the output of another container cannot land inside one.
type prefixWriter struct {
	log     *logWriter
	prefix  string
	partial []byte // just long enough for the log to cut it off
}

func (w *prefixWriter) Write(p []byte) (int, error) {
	var lines []byte
	for line := range bytes.Lines(p) {
		text, ended := bytes.CutSuffix(line, []byte{'\n'})
		w.partial = append(w.partial, text[:min(len(text), MaxLineLength+1-len(w.partial))]...)
		if ended {
			lines, w.partial = fmt.Appendf(lines, "%s%s\n", w.prefix, w.partial), nil
		}
	}
	if len(lines) > 0 {
		_, _ = w.log.Write(lines)
	}
	return len(p), nil
}

// flush logs an unterminated line.
func (w *prefixWriter) flush() {
	if len(w.partial) > 0 {
		_, _ = w.Write([]byte{'\n'})
	}
}
