// Package shim implements the small process that supervises one instance and outlives the host. It
// starts the workload, writes its log, reaps and finally kills its descendants, and records its exit.
// Package process is its client.
//
// Any program that imports this package becomes a shim when it is run under the name [Name]. That
// happens during package initialization, which Go orders by dependencies and then by import path. To
// run before the program's large packages allocate memory, this package imports only basic parts of
// the standard library, and package instancenet.
//
// A shim inherits the pipe for the instance's output and a listening Unix socket. Connections carry
// [Request] messages and their replies, as JSON. The first connection begins with the [Spec] instead,
// which is answered like [OpWatch]. Secret values are thus never on disk or in the shim's arguments.
package shim

import (
	"os"
	"syscall"
	"time"
)

// Name is the shim's argv[0].
const Name = "fairlead-shim"

// MainPID is replaced by the main process's ID in the arguments of the steps that follow it.
const MainPID = "{main-pid}"

// Spec describes the instance that a shim runs.
type Spec struct {
	// Steps run in order. Exactly one has the role [Main]. If one fails, all processes are killed.
	Steps       []Step
	GracePeriod time.Duration
	LogPath     string
	LogLimits   LogLimits
	ExitPath    string // the file that receives the [Exit]
	Record      []byte // returned in [Status]
	Workload    string
	Network     *Network // nil if the commands have the machine's, or get their own
	// Transient kills the instance when the first connection closes, so that it does not outlive its host.
	Transient bool
}

// Command describes a process, which runs in a new Unix session.
type Command struct {
	Path       string
	Args       []string // includes argv[0]
	Env        [][]byte // KEY=VALUE; not strings, which JSON restricts to UTF-8
	Dir        string
	Credential *syscall.Credential
	// PrivateTemp, if set, is an existing directory that replaces [TempDirs]. The process then also has its
	// own /dev/shm, sees no other user's processes, and cannot gain privileges. This needs root, and must
	// be the same for all commands of a shim that set it.
	PrivateTemp string
	// Mounts accompanies PrivateTemp. Those of the shim's first such command apply to all.
	Mounts []Mount `json:",omitempty"`
	// Cgroups lists cgroup directories that the process joins before its first instruction.
	Cgroups []string
	// Input, if set, can be read once from a pipe at file descriptor 4.
	Input []byte
	// Stdio, if set, has the paths of the FIFOs or the terminal for standard input, output and error.
	Stdio []string
	// Terminal means that Stdio is a terminal, which then controls the process.
	Terminal bool

	stdio []*os.File // at Stdio
}

// ThisProgram is a path to the running version of the program, even after its file is replaced or
// deleted.
const ThisProgram = "/proc/self/exe"

// name identifies the command in messages.
func (c Command) name() string {
	if c.Path == ThisProgram {
		return c.Args[0]
	}
	return c.Path
}

// HelperReady and FinishSignal are described at [Helper].
const (
	HelperReady  = "ready"
	FinishSignal = syscall.SIGUSR1
)

// Role is the purpose of a [Step].
type Role int

const (
	// Main is the workload. The instance ends when it exits.
	Main Role = iota
	// Setup must exit successfully before the next step starts.
	Setup
	// Helper runs alongside the workload. The next step waits until it has written [HelperReady], or else an error, to
	// file descriptor 3, and closed that. If it exits, the instance is killed. It gets [FinishSignal] after the workload.
	Helper
	// Sidecar is a container that is stopped after the workload. If it exits, the instance is stopped and fails.
	Sidecar
	// TaskSidecar is like Sidecar, but may exit successfully.
	TaskSidecar
	// InitContainer is like TaskSidecar, and [OpStart] waits for its exit.
	InitContainer
)

// Step is a command that is part of starting an instance. Its output goes to the instance's log.
type Step struct {
	Command
	Role Role
	// PIDFile, if set, means that the command exits successfully after writing the ID of a descendant
	// to this file. Role and Cgroups then apply to that descendant. The command can write
	// [Failure.Report] to file descriptor 3; a failure is reported once that is closed.
	PIDFile string
	// StopSignal replaces SIGTERM, if set.
	StopSignal syscall.Signal
	// Init means that the [Main] process is the first in a PID namespace. The stop signal then goes
	// to the outermost processes that handle it, instead of to the process group.
	Init bool
	// Name identifies a step with one of the sidecar roles, which also needs PIDFile, StopSignal and Start.
	Name string
	// Start, if set, means that the process does not run its program until [OpStart] has run this command.
	Start *Command
}

// Op is the operation of a [Request].
type Op string

// Operations. A shim may be older than its host, so their meaning must not change.
const (
	OpWatch     Op = "watch"     // replies with a Status, and later with an Exit
	OpTerminate Op = "terminate" // starts the grace period; no reply
	OpKill      Op = "kill"      // no reply
	OpExec      Op = "exec"      // replies with an ExecResult; disconnecting kills the command
	// OpAttach runs a command that has [Command.Stdio]. It replies with an ExecResult when the command has started
	// or failed to, and with another when it has exited. Its Unix session is killed then, or on disconnection.
	OpAttach Op = "attach"
	// OpSignal signals the command of the connection's OpAttach, or else the main process; no reply.
	OpSignal Op = "signal"
	// OpStart runs the [Step.Start] of the named step, unless it has been run, and replies with an ExecResult.
	OpStart Op = "start"
	// OpExpose applies an [Exposure] until the instance exits, and replies with an ExecResult. It is idempotent.
	OpExpose Op = "expose"
)

// Request is a message from the host.
type Request struct {
	Op      Op
	Command Command        `json:",omitzero"` // for OpExec and OpAttach
	PIDFile string         `json:",omitzero"` // for OpAttach; see [Step.PIDFile]
	Signal  syscall.Signal `json:",omitzero"` // for OpSignal
	Name    string         `json:",omitzero"` // for OpStart; empty for the main step
	Expose  Exposure       `json:",omitzero"` // for OpExpose
	// Delivered means that the main process's terminal has already sent Signal.
	Delivered bool `json:",omitzero"`
}

// Status describes a running instance, or why it could not start.
type Status struct {
	ShimPID, PID int
	Helpers      []int   // process IDs
	Main         Command // the command of the main step
	Sidecars     []SidecarStatus
	Started      []string // the names for which OpStart has been received
	Record       []byte
	Failure      *Failure
}

// SidecarStatus describes a step with one of the sidecar roles.
type SidecarStatus struct {
	Name  string
	PID   int // it may have exited
	Input []byte
}

// Failure is an error in a reply.
type Failure struct {
	Message string
	// BadCommand is set if the command is at fault, rather than the machine.
	BadCommand bool
	// Report is what a failed step with a PIDFile wrote to file descriptor 3.
	Report []byte
}

func (f *Failure) Error() string { return f.Message }

// Exit describes how an instance ended.
type Exit struct {
	Status       syscall.WaitStatus // of the main process
	GraceExpired bool
	Detail       string // optional explanation, for display
	// Container names the sidecar that ended the instance, if any. Status is then that container's, or 1 instead of 0.
	Container string
}

// ExecResult is the reply to [OpExec].
type ExecResult struct {
	Status  syscall.WaitStatus
	Output  []byte
	Failure *Failure
}
