package process

import (
	"context"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// Handle refers to a process by pidfd, which is safe against PID reuse.
type Handle struct {
	pidfd int
	file  *os.File // owns pidfd
}

// openHandle opens a pidfd for a process, and then describes the process, so that the caller can detect
// PID reuse. The handle is nil on failure.
func openHandle(pid int) (*Handle, Info) {
	fd, err := unix.PidfdOpen(pid, unix.PIDFD_NONBLOCK)
	if err != nil {
		return nil, Info{}
	}
	h := &Handle{pidfd: fd, file: os.NewFile(uintptr(fd), "pidfd")}
	p, err := Stat(pid)
	if err != nil {
		h.Close()
		return nil, Info{}
	}
	return h, p
}

// wait blocks until the process exits. It returns an error if the handle is closed first.
func (h *Handle) wait() error {
	conn, err := h.file.SyscallConn()
	if err != nil {
		return err
	}
	return conn.Read(func(fd uintptr) bool {
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
		return err == nil && n == 1
	})
}

// Close releases the handle without affecting the process.
func (h *Handle) Close() { _ = h.file.Close() } // a pidfd has nothing to flush

// kill sends SIGKILL unless the PID has been reused, and waits for the exit until the deadline. Callers
// that depend on the exit must check again.
func (i Info) kill(deadline time.Time) {
	h, current := openHandle(i.PID)
	if h == nil {
		return // already exited
	}
	defer h.Close()
	if current.Start == i.Start && !current.Exited() && unix.PidfdSendSignal(h.pidfd, unix.SIGKILL, nil, 0) == nil {
		_ = h.file.SetReadDeadline(deadline)
		_ = h.wait()
	}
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
	h, _ := openHandle(pid)
	return h
}
