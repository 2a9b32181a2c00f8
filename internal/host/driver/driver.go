// Package driver defines how a host runs instances. Packages process, container and kube implement
// [Driver], and package drivertest checks that they behave alike.
package driver

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"os"
	"regexp"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/internal/host/instancenet"
	"github.com/fairlead-platform/fairlead/internal/host/shim"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// Driver starts instances that outlive the host process. It is safe for concurrent use.
//
// Errors caused by the template, rather than by the host, have the code errcode.Invalid.
type Driver interface {
	// Prepare checks that the template can run on this host, and downloads what it needs.
	Prepare(ctx context.Context, t workload.Template) error
	// Start starts an instance, whether or not Prepare was called. On error, nothing is left running.
	// ctx does not limit the instance's lifetime.
	Start(ctx context.Context, spec Spec) (Instance, error)
	// Adopt returns an instance that an earlier host process started or tried to start. If it is no
	// longer running, its PID is zero and Wait reports how it ended.
	Adopt(ref Ref) (Instance, error)
	// Cleanup releases what an exited instance or a failed Start left behind. It is idempotent. The
	// caller then removes the directories in ref.
	Cleanup(ref Ref) error
}

// Instance is a main process and its descendants. It is safe for concurrent use.
type Instance interface {
	// PID returns the ID of the main process in the host's PID namespace.
	PID() int
	// Processes returns the IDs of the workload's processes, and the CPU time of those and of all that have exited.
	Processes() (pids []int, cpuTime time.Duration)
	// Wait blocks until all of the instance's processes have exited. It must be called exactly once.
	// It fails only if ctx is done first, which leaves the instance running for a later Adopt.
	Wait(ctx context.Context) (Exit, error)
	// Terminate signals the application, even behind a shell. The instance is killed if it outlasts
	// the template's grace period, even if the host is down by then. Further calls have no effect.
	Terminate() error
	// Kill sends SIGKILL to all of the instance's processes.
	Kill() error
	// CheckListening reports whether one of the instance's own processes listens on its port. With
	// diagnose, it runs a slower search to explain a failure.
	CheckListening(diagnose bool) SocketState
	// Exec runs a command with the instance's user, environment, files and limits, and kills it when
	// ctx is done, if it can. A nonzero exit code is not an error.
	Exec(ctx context.Context, cmd Command) (ExecResult, error)
}

// Ref is the part of a [Spec] that the host stores, and so still has after a restart.
type Ref struct {
	ID       string
	Template workload.Template
	// Container is set within a driver, if the other fields describe one of the instance's sidecars.
	Container string
	// Addr is where the instance accepts plaintext. Its port is zero if the instance serves nothing.
	Addr netip.AddrPort
	// Dir holds the instance's files. The host owns it, and other users can traverse it.
	Dir string
	// StateDir holds the driver's files for this instance. Only the host's user can access it.
	StateDir string
	// LogPath is the file for the instance's output; see [shim.LogFile].
	LogPath   string
	LogLimits shim.LogLimits
}

// Spec describes an instance to start. The caller creates Dir and StateDir.
type Spec struct {
	Ref
	// Workload and its Revision, or run, label the instance.
	Workload, Revision, RevisionUID string
	// UserNumber selects a container's user IDs on a root host.
	UserNumber workload.UserNumber
	// Env is the environment, including the template's. The driver adds defaults such as PATH and HOME,
	// and expands $(VAR) in the command. Values may be secret and must not be written to disk.
	Env map[string]string
	// User is the host account to run as. Nil means the host's own.
	User *User
	// WorkDir is a directory on the host that replaces the template's working directory, if set.
	WorkDir string
	// Mounts lists host files that the instance needs. A driver whose instances share the host's file
	// system leaves them at their source paths.
	Mounts []Mount
	// Volumes has an element for each of the template's volumes, unless it has an image.
	Volumes []Volume
	// Cgroups lists the cgroup directories that the workload joins before it runs any of its own code.
	Cgroups []string
	// Sidecars has an entry for each of the template's sidecars, by name.
	Sidecars map[string]Sidecar
	// Record is opaque data that the instance's shim keeps in memory, as a backup for the host.
	Record []byte
	// Network describes the instance's own network. The driver sets the fields that follow from this Spec.
	Network instancenet.Config
	// Unpublished keeps Addr closed on the machine, so that only the host and its agent reach the main port.
	Unpublished bool
	// Streams, if set, attaches a user to the main process, whose output is then not logged. Such an instance
	// does not outlive the host process, or a canceled Wait.
	Streams *Streams
}

// EnvInstance is the environment variable that holds the instance's ID. [Spec.Env] must include it,
// because it identifies the processes of an instance whose shim was killed.
const EnvInstance = "FAIRLEAD_INSTANCE"

// User is an account on the host.
type User struct {
	Name       string
	Home       string // empty if the account has no home directory
	Credential *syscall.Credential
}

// Mount exposes the host's file or directory Source at Target, read-only.
type Mount struct {
	Source, Target string
	Executable     bool
	Access         workload.FileAccess // of a single file
}

// Volume is where a process finds one of its volumes.
type Volume struct {
	Path string
	// Mount, if set, is a mount that is not attached anywhere. The process alone sees it at Path.
	Mount *os.File
}

// CloseVolumes closes the mounts of s.Volumes. A process that has started keeps them.
func (s *Spec) CloseVolumes() {
	for _, v := range s.Volumes {
		if v.Mount != nil {
			v.Mount.Close()
		}
	}
}

// SocketState describes whether an instance is listening on its assigned address.
type SocketState struct {
	Listening bool
	Detail    string // why the instance cannot serve; may be empty if no diagnosis was requested
	Unknown   bool   // the sockets could not be listed
	Suspended bool   // the listening process is paused by SIGSTOP or a debugger
	// OtherListener is an address on which the instance listens, if it uses only other ports.
	OtherListener netip.AddrPort
}

// ExecResult is the result of [Instance.Exec].
type ExecResult struct {
	Code   int    // the exit code, or 128 plus the number of the fatal signal
	Output []byte // the first 4 KiB of standard output and standard error, unless the command had Streams
}

// Exit describes how an instance ended.
type Exit struct {
	Code   int            // the main process's exit code, if Signal is zero
	Signal syscall.Signal // the signal that ended the main process
	// GraceExpired is set if processes were killed because they outlasted the grace period.
	GraceExpired bool
	// OutOfMemory is set by the owner of the instance's cgroups if it exceeded its memory limit.
	OutOfMemory bool
	// Unknown is set if no status was recorded, because the shim was killed or the machine restarted.
	Unknown bool
	// Disrupted is set if a cluster evicted, deleted or lost the instance. The exit status then means nothing.
	Disrupted bool
	// Reason is set if a cluster stopped the instance for failing a probe.
	Reason fleet.ExitReason
	// Detail optionally explains the exit, for display.
	Detail string
	// Container names the sidecar or init container whose failure ended the instance. Code and Signal are then
	// that container's, and are not both zero.
	Container string
}

// String returns a short status such as "exit status 7".
func (e Exit) String() string {
	switch {
	case e.OutOfMemory:
		return "out of memory"
	case e.Disrupted:
		return "stopped by Kubernetes"
	case e.Unknown:
		return "unknown (" + cmp.Or(e.Detail, "the shim was killed") + ")"
	case e.GraceExpired:
		return "killed after the grace period"
	case e.Signal != 0:
		return "signal: " + e.Signal.String()
	default:
		return fmt.Sprintf("exit status %d", e.Code)
	}
}

// ExpandVars replaces $(VAR) with values from env, following the Kubernetes rules for container commands:
// unknown variables are left unchanged, and $$ is a literal $.
func ExpandVars(s string, env map[string]string) string {
	return varReference.ReplaceAllStringFunc(s, func(ref string) string {
		if ref == "$$" {
			return "$"
		}
		if value, ok := env[ref[2:len(ref)-1]]; ok {
			return value
		}
		return ref
	})
}

var varReference = regexp.MustCompile(`\$\$|\$\([^)]*\)`)
