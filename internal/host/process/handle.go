package process

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// Handle refers to a process by pidfd, which is safe against PID reuse.
type Handle struct {
	pid  int
	file *os.File // the pidfd
}

// openHandle opens a pidfd for a process. A nonzero startTime guards against PID reuse: the call
// fails with os.ErrNotExist if the process is a zombie or started at another time.
func openHandle(pid int, startTime uint64) (*Handle, error) {
	fd, err := unix.PidfdOpen(pid, unix.PIDFD_NONBLOCK)
	if err != nil {
		return nil, fmt.Errorf("cannot open process %d: %w", pid, err)
	}
	h := &Handle{pid: pid, file: os.NewFile(uintptr(fd), "pidfd")}
	p, err := Stat(pid) // after opening the pidfd, to detect PID reuse
	if err == nil && (startTime != 0 && p.Start != startTime || p.Exited() && startTime != 0) {
		err = os.ErrNotExist
	}
	if err != nil {
		h.Close()
		return nil, fmt.Errorf("cannot open process %d: %w", pid, err)
	}
	return h, nil
}

// wait blocks until the process exits. It returns an error if the handle is closed first.
func (h *Handle) wait() error {
	conn, err := h.file.SyscallConn()
	if err != nil {
		return err
	}
	return conn.Read(func(fd uintptr) bool { return readable(int(fd)) })
}

func readable(fd int) bool {
	fds := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
	n, err := unix.Poll(fds, 0)
	return err == nil && n == 1
}

// signal sends sig. It returns nil if the process has already exited.
func (h *Handle) signal(sig unix.Signal) error {
	conn, err := h.file.SyscallConn()
	if err != nil {
		return err
	}
	var serr error
	if err := conn.Control(func(fd uintptr) { serr = unix.PidfdSendSignal(int(fd), sig, nil, 0) }); err != nil {
		return err
	}
	if serr != nil && !errors.Is(serr, unix.ESRCH) {
		return fmt.Errorf("cannot send %v to process %d: %w", sig, h.pid, serr)
	}
	return nil
}

// Close releases the handle without affecting the process.
func (h *Handle) Close() { _ = h.file.Close() } // a pidfd has nothing to flush

// Kill sends SIGKILL unless the PID has been reused, and waits for the exit until the deadline.
func (i Info) Kill(deadline time.Time) error {
	h, err := openHandle(i.PID, i.Start)
	if err != nil {
		return nil // already exited
	}
	defer h.Close()
	if err := h.signal(unix.SIGKILL); err != nil {
		return err
	}
	_ = h.file.SetReadDeadline(deadline) // callers that depend on the exit check again
	_ = h.wait()
	return nil
}

// Wait blocks until the process exits. It returns false if the handle is closed first, which
// cancelling ctx also does.
func (h *Handle) Wait(ctx context.Context) bool {
	stop := context.AfterFunc(ctx, h.Close)
	err := h.wait()
	return stop() && err == nil
}

// OpenPeer opens the process that a peer, such as a gateway, reports as its own, so that its exit can
// be awaited. It returns nil if the process is on another machine, in another PID namespace, or gone.
// PID reuse is harmless, because it means that the peer has already exited.
func OpenPeer(bootID, pidNamespace string, pid int) *Handle {
	boot, bootErr := BootID()
	namespace, err := os.Readlink("/proc/self/ns/pid")
	if bootErr != nil || err != nil || pid <= 0 || boot != bootID || namespace != pidNamespace {
		return nil
	}
	h, _ := openHandle(pid, 0) // nil on failure
	return h
}
