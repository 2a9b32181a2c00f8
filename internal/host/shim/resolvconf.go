package shim

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/host/instancenet"
)

// This file sends a process's lookups to the agent, with mounts that only the process sees.

const (
	resolvConfPath = "/etc/resolv.conf"
	// resolvConfInterval is the time between checks of the mount over it, if no event would report its loss.
	resolvConfInterval = 2 * time.Second
	resolvConfSettle   = 100 * time.Millisecond // for a program that removes the file, and then writes a new one
)

// machineResolvers are the sockets through which glibc would ask the machine instead of reading resolv.conf.
var machineResolvers = []string{"/var/run/nscd/socket", "/run/systemd/resolve/io.systemd.Resolve"}

// resolvConf is the file that replaces the machine's.
type resolvConf struct {
	path string
	file *os.File
}

// create must run on the confined thread, because a mount's source must be in the same namespace. It must do so before
// other mounts hide the directory.
func (r *resolvConf) create() (err error) {
	r.file, err = os.Create(r.path)
	return err
}

// install mounts the file for the children of t, and keeps it mounted.
func (r *resolvConf) install(t confinedThread) error {
	var mounts int // after an error it is -1, for which poll waits out its timeout
	t.run(func() { mounts, _ = syscall.Open("/proc/thread-self/mountinfo", syscall.O_RDONLY|syscall.O_CLOEXEC, 0) })
	if err := r.mount(t); err != nil {
		return err
	}
	go r.keep(t, mounts)
	return nil
}

// keep mounts again whenever one of the machine's files is replaced, which removes the mount over it. mounts is the
// thread's mountinfo file, which signals each change of a mount; see proc_pid_mounts(5).
func (r *resolvConf) keep(t confinedThread, mounts int) {
	for mounted := true; ; mounted = r.mount(t) == nil {
		wait := resolvConfInterval
		if mounted && mounts >= 0 && isRegularFile(resolvConfPath) {
			wait = time.Minute
		}
		if n, _ := unix.Poll([]unix.PollFd{{Fd: int32(mounts), Events: unix.POLLPRI}}, int(wait.Milliseconds())); n > 0 {
			time.Sleep(resolvConfSettle)
		}
	}
}

// isRegularFile is false for a symbolic link. A mount is over the link's target, so it stays if the link is replaced.
func isRegularFile(path string) bool {
	info, err := os.Lstat(path)
	return err == nil && info.Mode().IsRegular()
}

// mount replaces /etc/resolv.conf for the thread, unless it has been replaced, and hides machineResolvers.
func (r *resolvConf) mount(t confinedThread) (err error) {
	var seen os.FileInfo
	t.run(func() {
		seen, _ = os.Stat(resolvConfPath)
		err = hideMachineResolvers()
	})
	if own, _ := r.file.Stat(); err != nil || os.SameFile(own, seen) {
		return err
	}
	machine, _ := os.ReadFile(resolvConfPath) // if it is missing, the mount fails
	content := instancenet.ResolvConf(machine)
	_, err = r.file.WriteAt(content, 0) // its path changes if the data directory is moved
	if err := cmp.Or(err, r.file.Truncate(int64(len(content))), r.file.Chmod(0o644)); err != nil {
		return err
	}
	t.run(func() {
		err = syscall.Mount(fmt.Sprint("/proc/self/fd/", r.file.Fd()), resolvConfPath, "", syscall.MS_BIND, "")
	})
	return os.NewSyscallError("mount "+resolvConfPath, err)
}

func hideMachineResolvers() error {
	var errs []error
	for _, path := range machineResolvers {
		if info, err := os.Stat(path); err == nil && info.Mode().Type() == os.ModeSocket {
			errs = append(errs, os.NewSyscallError("mount "+path, syscall.Mount(os.DevNull, path, "", syscall.MS_BIND, "")))
		}
	}
	return errors.Join(errs...)
}
