package container

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"syscall"

	"github.com/moby/profiles/seccomp"
	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/host/container/userns"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/shim"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// The shim runs this program under creatorName, in the bundle directory, with a [bundle] at
// inputFD. That process calls create in new namespaces and exits, which leaves the container as a
// child of the shim.
const (
	creatorName = "fairlead-container"
	reportFD    = 3
	inputFD     = 4
)

// bundle is everything needed to create a container. It may contain secrets, and so is never on disk.
type bundle struct {
	ID           string
	Name         string   // of a sidecar
	Runc         []string // the program and its global options
	Spec         specs.Spec
	Layers       []string   // topmost first
	ImplicitDirs [][]string // by layer; see restoreImplicitDirs
	User         string     // USER[:GROUP], to look up in the image
	RunAsNonRoot bool
	EmptyDirs    int
	Tmpfs        map[int]string // mount options, by index of the empty directory
	Mounts       []driver.Mount
	Volumes      []workload.VolumeMount
	VolumeDirs   map[string]string // by volume name
	ManagedDir   ManagedVolumes
	Network      network
	StopSignal   syscall.Signal
	Init         string // the path of the executable that serves as init, if the container has one
	IDs          userns.Mapping
	Block        userns.Block
	Attachment   attachment // zero unless a user is attached to the container

	shifter *userns.Shifter // set by mountRoot if Block is not zero
}

var create = userns.DefineAction("fairlead-container-create", (*bundle).create)

func init() {
	if args := os.Args; len(args) == 1 && args[0] == creatorName || len(args) == 3 && args[1] == stageJoin {
		syscall.Exit(runCreator()) // os.Exit sleeps under the race detector
	}
}

// runCreator returns the creator's exit code. It writes any error to reportFD.
func runCreator() int {
	syscall.CloseOnExec(reportFD)
	var b bundle
	input := os.NewFile(inputFD, "bundle")
	err := cmp.Or(json.NewDecoder(input).Decode(&b), input.Close())
	if err == nil {
		ids := b.IDs
		if b.Name != "" {
			b.join(os.Args[2])
			ids = userns.Mapping{} // without root, this process has already entered a user namespace
		}
		_, err = create.Call(context.Background(), ids, &b, userns.Stdio{Out: os.Stdout, Err: os.Stderr})
	}
	if err == nil {
		return 0
	}
	report := errcode.Error{Code: errcode.CodeOf(err), Message: workload.InContainer(b.Name, err).Error()}
	if json.NewEncoder(os.NewFile(reportFD, "report")).Encode(report) != nil {
		fmt.Fprintln(os.Stderr, err)
	}
	return 1
}

// create mounts the image and creates the container, which then waits for `runc start`. The mounts
// disappear with the container, because they exist only in its namespace.
func (b *bundle) create() error {
	if err := b.mountRoot(); err != nil {
		return err
	}
	if err := cmp.Or(b.restoreImplicitDirs(), b.writeFiles(), b.makeSharedDirs()); err != nil {
		return err
	}
	if err := cmp.Or(checkAccountFiles(), b.checkMountTargets(), b.setUser(), b.checkProgram(), b.setSeccomp()); err != nil {
		return err
	}
	owner := fileOwnerIDs{b.Block, b.Spec.Process.User}
	for _, m := range b.Mounts {
		if err := cmp.Or(grantFiles(m.Source, owner), b.applyAccess(m), b.keepNoExec(m.Source)); err != nil {
			return err
		}
	}
	if err := b.mountVolumes(); err != nil {
		return err
	}
	forExec := *b.Spec.Process
	forExec.Args, forExec.Env = nil, nil
	if err := cmp.Or(writeJSON(fileProcess, forExec), writeJSON(fileOwner, owner), b.exposeRoot()); err != nil {
		return err
	}
	b.addInit()
	if err := b.withStandIn(b.runcCreate); err != nil {
		return err
	}
	return b.checkMounted()
}

func (b *bundle) writeFiles() error {
	var errs []error
	for name, content := range b.Network.files(b.Spec.Hostname) {
		errs = append(errs, os.WriteFile(name, []byte(content), 0o644), b.Block.Chown(name, 0, 0))
	}
	for i := range b.EmptyDirs {
		errs = append(errs, fsutil.MkdirExact(emptyDirName(i), 0o777), b.Block.Chown(emptyDirName(i), 0, 0), b.mountTmpfs(i), b.keepNoExec(emptyDirName(i)))
	}
	return cmp.Or(errs...)
}

func (b *bundle) setUser() error {
	u, err := lookupUser(b.User)
	switch {
	case err != nil:
		return err
	case b.RunAsNonRoot && u.UID == 0:
		return errcode.New(errcode.Invalid, "", "runAsNonRoot is set, but the container would run as root; set a user")
	case !b.IDs.Rootless && !b.IDs.Contains(int(u.UID), int(u.GID)):
		return errcode.New(errcode.Invalid, "", "cannot run as user %d:%d; set a user whose IDs are below %d",
			u.UID, u.GID, userns.BlockSize)
	case !b.IDs.SingleID():
		if !b.IDs.Contains(int(u.UID), int(u.GID)) {
			return errcode.New(errcode.Invalid, "", "user %d:%d is beyond the host's subordinate IDs; "+
				"choose lower IDs, or extend /etc/subuid and /etc/subgid", u.UID, u.GID)
		}
		b.Spec.Process.User = u
	case u.UID != 0:
		fmt.Fprintf(os.Stderr, "fairlead: the host's user has no subordinate IDs, so the container runs as "+
			"user 0 without capabilities, instead of as user %d\n", u.UID)
		b.Spec.Process.Capabilities = &specs.LinuxCapabilities{}
	}
	return nil
}

// identityCalls are the system calls that change the owner of a process or file.
var identityCalls = []string{
	"chown", "fchown", "fchownat", "lchown", "setgid", "setgroups", "setregid", "setresgid", "setresuid", "setreuid", "setuid",
}

// setSeccomp applies Docker's default profile. With a single ID, identityCalls succeed without effect,
// because many images would not start if they failed.
func (b *bundle) setSeccomp() error {
	profile, err := seccomp.GetDefaultProfile(&b.Spec)
	if err != nil {
		return fmt.Errorf("cannot build the seccomp profile: %w", err)
	}
	if b.IDs.SingleID() {
		for i, rule := range profile.Syscalls {
			profile.Syscalls[i].Names = slices.DeleteFunc(rule.Names, func(n string) bool { return slices.Contains(identityCalls, n) })
		}
		profile.Syscalls = append(profile.Syscalls, specs.LinuxSyscall{Names: identityCalls, Action: specs.ActErrno, ErrnoRet: new(uint)})
	}
	b.Spec.Linux.Seccomp = profile
	return nil
}

// runcCreate passes the configuration to runc in memory, through a link to an inherited descriptor.
// The log is also in memory, so that the cause of a failure is known on a full disk.
func (b *bundle) runcCreate() error {
	config, err := newMemoryFile("config.json")
	if err != nil {
		return err
	}
	defer config.Close()
	log, err := newMemoryFile("runc.log")
	if err != nil {
		return err
	}
	defer log.Close()
	if err := cmp.Or(json.NewEncoder(config).Encode(b.Spec), os.Symlink("/proc/self/fd/3", "config.json")); err != nil {
		return err
	}
	args := slices.Concat(b.Runc, []string{
		"--log", "/proc/self/fd/4", "--log-format", "json", "create", "--no-new-keyring", "--pid-file", filePID,
	}, b.Attachment.Flags, []string{b.ID})
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = os.Stdout, os.Stderr, []*os.File{config, log}
	stdio, closeStdio, err := shim.OpenStdio(b.Attachment.Stdio, false)
	if err != nil {
		return err
	}
	defer closeStdio()
	if len(stdio) > 0 {
		cmd.Stdin, cmd.Stdout, cmd.Stderr = stdio[0], stdio[1], stdio[2]
	}
	if err := cmd.Run(); err != nil {
		message := cmp.Or(lastRuncMessage(log), err.Error())
		if settingsError.MatchString(message) {
			return errcode.New(errcode.Invalid, "", "cannot create the container: %s", message)
		}
		return fmt.Errorf("cannot create the container: %s", message)
	}
	return nil
}

// settingsError matches the messages of runc that blame a container's mount points, directory or environment, and not
// the host. runc has no error codes.
var settingsError = regexp.MustCompile(`during container init: .*(cannot be mounted because|can't contain null|invalid environment variable|` +
	`: (not a directory|file exists|read-only file system))`)

func newMemoryFile(name string) (*os.File, error) {
	fd, err := unix.MemfdCreate(name, unix.MFD_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("memfd_create", err)
	}
	return os.NewFile(uintptr(fd), name), nil
}

// lastRuncMessage returns the last message in runc's log, or "" if there is none.
func lastRuncMessage(r io.Reader) string {
	log, _ := io.ReadAll(r)
	var entry struct{ Msg string }
	for line := range bytes.Lines(log) {
		_ = json.Unmarshal(line, &entry) // a malformed line leaves the previous message
	}
	return entry.Msg
}

func writeJSON(path string, v any) error {
	data, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return os.WriteFile(path, data, 0o600)
}
