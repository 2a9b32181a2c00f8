package shim

import (
	"io"
	"os"
	"syscall"
	"time"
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
