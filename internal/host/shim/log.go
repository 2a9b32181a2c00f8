package shim

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"sync"
	"syscall"
	"time"
)

// Each line of a log consists of a time, a space and the text. Times strictly increase.
const (
	// TimeLayout is the format of the time, which is in UTC and has a fixed width.
	TimeLayout = "2006-01-02T15:04:05.000000000Z"
	// MaxLineLength is the number of bytes of text after which a line is split.
	MaxLineLength = 64 << 10
	// RotatedExt is appended to a log's file name when it is rotated.
	RotatedExt = ".1"
)

const (
	copyBufferSize = 16 << 10
	maxPipeSize    = 1 << 20 // the kernel's default limit
)

// outputCopier copies from a pipe in the background. It ignores write errors, so that the processes
// that write to the pipe are never blocked by them.
type outputCopier struct {
	pipe *os.File
	done chan struct{}
}

func copyOutput(pipe *os.File, to io.Writer) *outputCopier {
	c := &outputCopier{pipe: pipe, done: make(chan struct{})}
	go func() {
		defer close(c.done)
		buf := make([]byte, copyBufferSize)
		for {
			n, err := pipe.Read(buf)
			if err != nil {
				break
			}
			_, _ = to.Write(buf[:n])
		}
		if raw, err := pipe.SyscallConn(); err == nil {
			_ = raw.Control(func(fd uintptr) { copyBuffered(int(fd), to, buf) })
		}
	}()
	return c
}

// copyBuffered copies what a non-blocking pipe already contains.
func copyBuffered(fd int, to io.Writer, buf []byte) {
	for range maxPipeSize / len(buf) {
		n, _ := syscall.Read(fd, buf)
		if n <= 0 {
			return
		}
		_, _ = to.Write(buf[:n])
	}
}

// finish copies the output written so far and stops, even if the pipe still has writers.
func (c *outputCopier) finish() {
	_ = c.pipe.SetReadDeadline(time.Now()) // pipes support deadlines
	<-c.done
}

// logWriter timestamps lines and appends them to a file, which it rotates between lines. The start of
// a line is written without waiting for its end. Output that cannot be written is dropped, and the
// gap is marked once writing succeeds again.
type logWriter struct {
	path    string
	maxSize int64

	mu      sync.Mutex
	file    *os.File // nil until the next flush
	size    int64    // bytes in file
	pending []byte   // formatted, but not yet written
	column  int      // bytes of text in the current line
	last    time.Time
	midLine bool  // the file does not end with a newline
	failure error // why output is being dropped, or nil
}

func (w *logWriter) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.writeLocked(p)
}

// writeLines writes whole lines, after ending one that Write has begun.
func (w *logWriter) writeLines(p []byte) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.column > 0 {
		p = append([]byte{'\n'}, p...)
	}
	_, _ = w.writeLocked(p) // the gap is marked
}

func (w *logWriter) writeLocked(p []byte) (int, error) {
	now := time.Now().UTC()
	if w.failure != nil {
		w.markGap(now)
	}
	for rest := p; len(rest) > 0 && w.failure == nil; {
		if w.column == 0 {
			w.startLine(now)
		}
		text, after, ended := bytes.Cut(rest, []byte{'\n'})
		if room := MaxLineLength - w.column; len(text) > room {
			text, after, ended = rest[:room], rest[room:], true
		}
		w.pending, w.column, rest = append(w.pending, text...), w.column+len(text), after
		if ended {
			w.pending, w.column = append(w.pending, '\n'), 0
		}
		if len(rest) == 0 || int64(len(w.pending)) >= min(copyBufferSize, w.maxSize-w.size) {
			w.failure = w.flush()
		}
	}
	return len(p), w.failure
}

func (w *logWriter) startLine(now time.Time) {
	if !now.After(w.last) {
		now = w.last.Add(time.Nanosecond)
	}
	w.last = now
	w.pending = append(now.AppendFormat(w.pending, TimeLayout), ' ')
}

func (w *logWriter) markGap(now time.Time) {
	if w.midLine {
		w.pending = append(w.pending, '\n')
	}
	w.startLine(now)
	w.pending = fmt.Appendf(w.pending, "[fairlead] some output was dropped: %v\n", w.failure)
	w.column, w.failure = 0, nil
}

// flush writes or drops the pending output, after rotating a file that is full.
func (w *logWriter) flush() (err error) {
	data := w.pending
	w.pending = w.pending[:0]
	if w.file != nil && w.size >= w.maxSize && !w.midLine {
		if err := os.Rename(w.path, w.path+RotatedExt); err != nil && !os.IsNotExist(err) {
			return err
		}
		w.file.Close()
		w.file, w.size = nil, 0
	}
	if w.file == nil {
		if w.file, err = os.OpenFile(w.path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600); err != nil {
			return err
		}
	}
	n, err := w.file.Write(data)
	if n > 0 {
		w.size, w.midLine = w.size+int64(n), data[n-1] != '\n'
	}
	return err
}
