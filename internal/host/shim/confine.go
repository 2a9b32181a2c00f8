package shim

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"syscall"
)

const (
	prSetNoNewPrivs          = 38 // see prctl(2)
	keyctlJoinSessionKeyring = 1  // see keyctl(2)
)

// TempDirs lists the directories that [Command.PrivateTemp] replaces.
var TempDirs = []string{"/tmp", "/var/tmp"}

// confinedThread runs functions on a thread whose child processes are confined as described at
// [Command.PrivateTemp]. The shim's other threads keep the host's view of the machine. The thread never
// exits, because that would kill its children.
type confinedThread chan func()

func newConfinedThread(temp string) (confinedThread, error) {
	t, ready := make(confinedThread), make(chan error)
	go func() {
		runtime.LockOSThread()
		err := confineThread(temp)
		if ready <- err; err != nil {
			return
		}
		for f := range t {
			f()
		}
	}()
	if err := <-ready; err != nil {
		return nil, fmt.Errorf("cannot isolate the process (the host needs CAP_SYS_ADMIN, or --no-isolate): %w", err)
	}
	return t, nil
}

// run returns once f has run.
func (t confinedThread) run(f func()) {
	done := make(chan struct{})
	t <- func() {
		defer close(done)
		f()
	}
	<-done
}

func confineThread(temp string) error {
	const restricted = syscall.MS_NOSUID | syscall.MS_NODEV
	if err := syscall.Unshare(syscall.CLONE_NEWNS); err != nil {
		return os.NewSyscallError("unshare", err)
	}
	// The host's later mounts still appear here, but not the reverse.
	if err := syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_SLAVE, ""); err != nil {
		return os.NewSyscallError("mount", err)
	}
	var errs []error
	mount := func(source, target, kind string, flags uintptr, options string) {
		if err := syscall.Mount(source, target, kind, flags, options); err != nil && !errors.Is(err, syscall.ENOENT) {
			errs = append(errs, &os.PathError{Op: "mount", Path: target, Err: err})
		}
	}
	mount("proc", "/proc", "proc", restricted|syscall.MS_NOEXEC, "hidepid=invisible")
	mount("shm", "/dev/shm", "tmpfs", restricted, "mode=1777")
	for _, dir := range TempDirs {
		mount(temp, dir, "", syscall.MS_BIND, "")
	}
	// Leave the host's keyring. If the call is unavailable, so are the keys.
	_, _, _ = syscall.RawSyscall(syscall.SYS_KEYCTL, keyctlJoinSessionKeyring, 0, 0)
	if _, _, errno := syscall.RawSyscall6(syscall.SYS_PRCTL, prSetNoNewPrivs, 1, 0, 0, 0, 0); errno != 0 {
		errs = append(errs, os.NewSyscallError("prctl", errno))
	}
	return errors.Join(errs...)
}
