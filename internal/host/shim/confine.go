package shim

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"runtime"
	"syscall"
	"time"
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
// [Command.PrivateTemp] and [Network.Process]. The shim's other threads keep the host's view of the machine.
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

// newConfinedThread applies temp, mounts and ports unless temp is empty, and n unless it is nil.
func newConfinedThread(temp string, mounts []Mount, ports *Ports, n *network) (confinedThread, error) {
	t := make(confinedThread)
	go func() {
		runtime.LockOSThread()
		for f := range t {
			f()
		}
	}()
	var err error
	t.run(func() {
		replacesFile := n != nil && n.ResolvConf != ""
		if temp != "" || replacesFile {
			err = unshareMounts()
		}
		if err == nil && replacesFile { // a mount's source must be in the same namespace, and may be hidden next
			n.resolvConf, err = os.Create(n.ResolvConf)
		}
		if err == nil && temp != "" {
			err = confineThread(temp, mounts)
		}
		if err == nil && temp != "" { // last, because the thread can then no longer reach the host's descriptors
			err = ports.enforce()
		}
	})
	if err != nil {
		return nil, fmt.Errorf("cannot isolate the process (the host needs CAP_SYS_ADMIN, or --no-isolate): %w", err)
	}
	if n != nil {
		if err := t.serveNames(n); err != nil {
			return nil, fmt.Errorf("cannot set up calls by name (to go without, start the host with --no-intercept): %w", err)
		}
	}
	return t, nil
}

const (
	resolvConf = "/etc/resolv.conf"
	// resolvConfInterval is the time between checks of the mount over it, if no event would report its loss.
	resolvConfInterval = 2 * time.Second
	resolvConfSettle   = 100 * time.Millisecond // for a program that removes the file, and then writes a new one
	pollPriority       = 2                      // POLLPRI
)

// serveNames gives the thread's children their name server, and intercepts their connections.
func (t confinedThread) serveNames(n *network) (err error) {
	if n.ResolvConf != "" {
		var mounts int // after an error it is -1, for which poll waits out its timeout
		t.run(func() { mounts, _ = syscall.Open("/proc/thread-self/mountinfo", syscall.O_RDONLY|syscall.O_CLOEXEC, 0) })
		if err := t.mountResolvConf(n); err != nil {
			return err
		}
		go t.keepResolvConf(n, mounts)
	}
	var listener int
	t.run(func() {
		listener, err = installFilter(n.InboundPort != 0, n.lookupPort != dnsPort && n.ResolvConf != "")
		// The shim of a rootless host has capabilities in its user namespace, which the workload must not.
		_, _, _ = syscall.RawSyscall6(syscall.SYS_PRCTL, prCapAmbient, prCapAmbientClearAll, 0, 0, 0, 0)
	})
	if err == nil {
		go n.intercept(listener)
	}
	return err
}

// keepResolvConf mounts the file again whenever the machine's is replaced, which removes the mount over it.
// mounts is the thread's mountinfo file, which signals each change of a mount; see proc_pid_mounts(5).
func (t confinedThread) keepResolvConf(n *network, mounts int) {
	for mounted := true; ; mounted = t.mountResolvConf(n) == nil {
		wait := resolvConfInterval
		// The mount is over the target of a symbolic link, so it stays if the link is replaced.
		if info, err := os.Lstat(resolvConf); err == nil && info.Mode().IsRegular() && mounted && mounts >= 0 {
			wait = time.Minute
		}
		if poll(uintptr(mounts), pollPriority, wait) != 0 {
			time.Sleep(resolvConfSettle)
		}
	}
}

// mountResolvConf replaces /etc/resolv.conf for the thread, unless it has been replaced.
func (t confinedThread) mountResolvConf(n *network) (err error) {
	var seen os.FileInfo
	t.run(func() { seen, _ = os.Stat(resolvConf) })
	if own, err := n.resolvConf.Stat(); err == nil && seen != nil && os.SameFile(own, seen) {
		return nil
	}
	machine, _ := os.ReadFile(resolvConf) // if it is missing, the mount fails
	content := ResolvConf(n.listenerAddr.Addr, machine)
	if n.lookupPort != dnsPort {
		content = append(content, "options use-vc\n"...) // older versions of glibc reject replies from another port
	}
	_, err = n.resolvConf.WriteAt(content, 0) // its path changes if the data directory is moved
	if err := cmp.Or(err, n.resolvConf.Truncate(int64(len(content))), n.resolvConf.Chmod(0o644)); err != nil {
		return err
	}
	t.run(func() {
		err = syscall.Mount(fmt.Sprint("/proc/self/fd/", n.resolvConf.Fd()), resolvConf, "", syscall.MS_BIND, "")
	})
	return os.NewSyscallError("mount "+resolvConf, err)
}

// Support is the output of a shim that is started with the argument [ArgCheck]. Each field is empty if the
// feature works, and otherwise says why not.
type Support struct{ Interception, ResolvConf string }

// ArgCheck makes a shim print [Support] as JSON, and exit. argPause makes it wait to be killed.
const ArgCheck, argPause = "--check", "--pause"

func printSupport() error {
	runtime.LockOSThread()
	var s Support
	if err := checkInterception(); err != nil {
		s.Interception = err.Error()
	}
	if err := unshareMounts(); err != nil {
		s.ResolvConf = err.Error()
	} else if err := syscall.Mount(resolvConf, resolvConf, "", syscall.MS_BIND, ""); err != nil {
		s.ResolvConf = "mount " + resolvConf + ": " + err.Error()
	}
	return json.NewEncoder(os.Stdout).Encode(s)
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
