package shim

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"runtime"
	"syscall"
	"unsafe"
)

const (
	prSetNoNewPrivs          = 38 // see prctl(2)
	prCapAmbient             = 47
	prCapAmbientClearAll     = 4
	keyctlJoinSessionKeyring = 1 // see keyctl(2)
)

// TempDirs lists the directories that [Command.PrivateTemp] replaces.
var TempDirs = []string{"/tmp", "/var/tmp"}

// confinedThread runs functions on a thread whose child processes are confined as described at
// [Command.PrivateTemp] and [Network]. The shim's other threads keep the host's view of the machine.
// The thread never exits, because that would kill its children.
type confinedThread chan func()

// Mount attaches a mount that is not attached anywhere at Target. Source is a link in /proc to its descriptor.
type Mount struct{ Source, Target string }

func (m Mount) attach() error {
	const sysMoveMount, followSourceLink = 429, 1 // see move_mount(2); all architectures use this number
	source, sourceErr := syscall.BytePtrFromString(m.Source)
	target, targetErr := syscall.BytePtrFromString(m.Target)
	if err := cmp.Or(sourceErr, targetErr); err != nil {
		return err
	}
	_, _, errno := syscall.Syscall6(sysMoveMount, 0, uintptr(unsafe.Pointer(source)), 0, uintptr(unsafe.Pointer(target)), followSourceLink, 0)
	if errno != 0 {
		return &os.PathError{Op: "move_mount", Path: m.Target, Err: errno}
	}
	return nil
}

// newConfinedThread gives the thread a mount namespace. It applies temp and mounts unless temp is empty, and n unless
// it is nil.
func newConfinedThread(temp string, mounts []Mount, n *network) (confinedThread, error) {
	t := make(confinedThread)
	go func() {
		runtime.LockOSThread()
		for f := range t {
			f()
		}
	}()
	var err error
	t.run(func() { err = confine(temp, mounts, n) })
	if err != nil && temp != "" {
		return nil, fmt.Errorf("cannot isolate the process (the host needs CAP_SYS_ADMIN, or --no-isolate): %w", err)
	} else if err != nil {
		return nil, fmt.Errorf("cannot create a mount namespace: %w", err)
	}
	if n != nil && n.resolvConf != nil {
		if err := n.resolvConf.install(t); err != nil {
			return nil, fmt.Errorf("cannot set up calls by name (to go without, start the host with --no-intercept): %w", err)
		}
	}
	return t, nil
}

func confine(temp string, mounts []Mount, n *network) error {
	if err := unshareMounts(); err != nil {
		return err
	}
	if n != nil {
		if err := n.enter(); err != nil {
			return err
		}
	}
	// The shim of a rootless host has capabilities in its user namespace, which the workload must not.
	_, _, _ = syscall.RawSyscall6(syscall.SYS_PRCTL, prCapAmbient, prCapAmbientClearAll, 0, 0, 0, 0)
	if temp == "" {
		return nil
	}
	return confineThread(temp, mounts)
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

func unshareMounts() error {
	if err := syscall.Unshare(syscall.CLONE_NEWNS); err != nil {
		return os.NewSyscallError("unshare", err)
	}
	// The host's later mounts still appear here, but not the reverse.
	return os.NewSyscallError("mount", syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_SLAVE, ""))
}

func confineThread(temp string, mounts []Mount) error {
	const restricted = syscall.MS_NOSUID | syscall.MS_NODEV
	var errs []error
	mount := func(source, target, kind string, flags uintptr, options string) {
		if err := syscall.Mount(source, target, kind, flags, options); err != nil && !errors.Is(err, syscall.ENOENT) {
			errs = append(errs, &os.PathError{Op: "mount", Path: target, Err: err})
		}
	}
	for _, m := range mounts {
		errs = append(errs, m.attach())
	}
	mount("proc", "/proc", "proc", restricted|syscall.MS_NOEXEC, "hidepid=invisible")
	mount("shm", "/dev/shm", "tmpfs", restricted, "mode=1777")
	for _, dir := range TempDirs {
		mount(temp, dir, "", syscall.MS_BIND, "")
	}
	// Leave the host's keyring. If the call is unavailable, so are the keys.
	_, _, _ = syscall.RawSyscall(syscall.SYS_KEYCTL, keyctlJoinSessionKeyring, 0, 0)
	return errors.Join(append(errs, forbidNewPrivileges())...)
}

func forbidNewPrivileges() error {
	if _, _, errno := syscall.RawSyscall6(syscall.SYS_PRCTL, prSetNoNewPrivs, 1, 0, 0, 0, 0); errno != 0 {
		return os.NewSyscallError("prctl", errno)
	}
	return nil
}
