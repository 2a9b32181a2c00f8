package process

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/pause"
	"github.com/fairlead-platform/fairlead/internal/host/shim"
)

// Files in an instance's state directory.
const (
	fileSocket = "shim.sock"
	fileExit   = "exit.json"
	filePipe   = "output-pipe" // see pipeID
	fileSteps  = "steps"       // see recordSteps
)

// shimTimeout is how long a reply may be overdue before the shim is treated as dead.
const shimTimeout = shim.KillTimeout + 20*time.Second

// publishTimeout limits the wait for an instance's network to open its port.
const publishTimeout = 5 * time.Second

// Instance is the host's handle on an instance that runs under a shim. It implements
// [driver.Instance].
type Instance struct {
	ref    driver.Ref
	status shim.Status
	conn   *shimConn   // nil if the shim had exited before Attach
	child  *os.Process // the shim; nil if it is not a child of this process
	pipes  *Pipes      // nil unless a user is attached to the main process

	mu              sync.Mutex
	socket          *instanceSocket // nil unless the last check found it
	suspendedChecks int             // consecutive checks that found the socket's process paused
}

// Launch starts a shim and waits until it has run the steps, in network unless that is nil. On error,
// nothing is left running.
func Launch(ctx context.Context, spec driver.Spec, network *shim.Network, steps ...shim.Step) (*Instance, error) {
	child, conn, err := startShim(spec.Ref, network != nil)
	if err != nil {
		return nil, fmt.Errorf("cannot start the instance's shim: %w", err)
	}
	inst := &Instance{ref: spec.Ref, conn: conn, child: child}
	ctx, cancel := context.WithTimeout(ctx, shim.StartTimeout+shimTimeout)
	defer cancel()
	err = conn.call(ctx, shim.Spec{
		Steps: steps, GracePeriod: spec.Template.GracePeriodOrDefault(), Record: spec.Record, Workload: spec.Workload, Network: network,
		LogPath: spec.LogPath, LogLimits: spec.LogLimits, ExitPath: filepath.Join(spec.StateDir, fileExit),
		Transient: spec.Streams != nil,
	}, &inst.status)
	switch failure := inst.status.Failure; {
	case err != nil:
		err = errors.Join(fmt.Errorf("cannot start the instance's shim: %w", err), inst.killOrphans())
	case failure == nil:
		inst.recordSteps()
		return inst, nil
	case failure.BadCommand:
		err = errcode.Wrap(errcode.Invalid, "", failure)
	default:
		err = failure
	}
	inst.release()
	return nil, err
}

// Attach connects to the shim of an instance that an earlier host process launched. See
// [driver.Driver.Adopt].
func Attach(ref driver.Ref) (*Instance, error) {
	conn, err := dialShim(ref.StateDir)
	if isShimGone(err) {
		return &Instance{ref: ref}, nil
	} else if err != nil {
		return nil, fmt.Errorf("cannot connect to the shim of instance %s: %w", ref.ID, err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), shimTimeout)
	defer cancel()
	inst := &Instance{ref: ref, conn: conn}
	if conn.call(ctx, shim.Request{Op: shim.OpWatch}, &inst.status) != nil {
		conn.Close()
		return &Instance{ref: ref}, nil
	}
	// If an earlier host in this process started the shim, no other process can reap it.
	if p, err := Stat(inst.status.ShimPID); err == nil && p.Parent == os.Getpid() {
		inst.child, _ = os.FindProcess(p.PID) // never fails on Unix
	}
	return inst, nil
}

// ReadRecord returns the [driver.Spec.Record] of the instance with the given state directory, or nil
// if it is not running.
func ReadRecord(stateDir string) ([]byte, error) {
	inst, err := Attach(driver.Ref{ID: filepath.Base(stateDir), StateDir: stateDir})
	if err != nil || inst.conn == nil {
		return nil, err
	}
	defer inst.conn.Close()
	return inst.status.Record, nil
}

// PID implements [driver.Instance].
func (inst *Instance) PID() int { return inst.status.PID }

// Tree returns the workload's processes, including those of its sidecars.
func (inst *Instance) Tree() pause.Tree {
	return pause.Tree{Root: inst.status.ShimPID, Except: inst.status.Helpers}
}

// MainInput returns the input of the main step, which the shim keeps in memory.
func (inst *Instance) MainInput() []byte { return inst.status.Main.Input }

// Wait implements [driver.Instance]. If the shim was killed, it kills the instance's processes.
func (inst *Instance) Wait(ctx context.Context) (driver.Exit, error) {
	defer inst.pipes.Close()
	var exit shim.Exit
	err := os.ErrProcessDone
	if inst.conn != nil {
		if err = inst.conn.receive(ctx, &exit); err != nil && ctx.Err() != nil {
			inst.conn.Close()
			return driver.Exit{}, ctx.Err()
		}
	}
	defer inst.release()
	if err != nil {
		exit, err = shim.ReadExit(filepath.Join(inst.ref.StateDir, fileExit))
	}
	result := driver.Exit{GraceExpired: exit.GraceExpired, Detail: exit.Detail, Container: exit.Container, Unknown: err != nil}
	switch {
	case result.Unknown:
		if err := inst.killOrphans(); err != nil {
			result.Detail = err.Error()
		}
	case exit.Status.Signaled():
		result.Signal = exit.Status.Signal()
	default:
		result.Code = exit.Status.ExitStatus()
	}
	return result, nil
}

// release disconnects from the shim. If it is a child, it must have finished its work, and is reaped.
func (inst *Instance) release() {
	if inst.conn != nil {
		inst.conn.Close()
	}
	if inst.child != nil {
		_ = inst.child.Kill() // it has normally exited
		_, _ = inst.child.Wait()
	}
}

// Expose relays connections from addr to the same port at target, for as long as the instance runs. It is idempotent.
func (inst *Instance) Expose(addr netip.AddrPort, target netip.Addr) error {
	ctx, cancel := context.WithTimeout(context.Background(), shimTimeout)
	defer cancel()
	e := shim.Exposure{IP: addr.Addr().AsSlice(), TargetIP: target.AsSlice(), Port: int(addr.Port())}
	return inst.request(ctx, shim.Request{Op: shim.OpExpose, Expose: e})
}

// Terminate implements [driver.Instance].
func (inst *Instance) Terminate() error {
	return inst.stop(shim.OpTerminate, inst.ref.Template.GracePeriodOrDefault())
}

// Kill implements [driver.Instance].
func (inst *Instance) Kill() error { return inst.stop(shim.OpKill, 0) }

// stop sends op, and makes Wait give up on a shim that does not act on it.
func (inst *Instance) stop(op shim.Op, grace time.Duration) error {
	if inst.conn == nil {
		return nil
	}
	err := cmp.Or(inst.conn.SetDeadline(time.Now().Add(grace+shimTimeout)), inst.conn.send(shim.Request{Op: op}))
	if isShimGone(err) {
		return nil
	}
	_ = syscall.Kill(inst.status.ShimPID, syscall.SIGCONT) // in case it was suspended
	return err
}

// Exec implements [driver.Instance]. It starts the command like that of the main step.
func (inst *Instance) Exec(ctx context.Context, c driver.Command) (_ driver.ExecResult, err error) {
	if len(c.Args) == 0 {
		return driver.ExecResult{}, errEmptyCommand
	}
	cmd, env := inst.status.Main, map[string]string{}
	for _, v := range cmd.Env {
		name, value, _ := strings.Cut(string(v), "=")
		env[name] = value
	}
	maps.Copy(env, c.Env)
	cmd.Args, cmd.Env, cmd.Stdio, cmd.Terminal = c.Args, FormatEnv(env), nil, false
	if c.Streams == nil {
		if cmd.Path, err = FindCommand(c.Args[0], cmd.Dir, env["PATH"], cmd.Credential); err != nil {
			return driver.ExecResult{}, err
		}
		return inst.Run(ctx, cmd)
	}
	switch t := inst.ref.Template; {
	case t.Artifact != "" && filepath.Base(c.Args[0]) == filepath.Base(t.Command[0]): // the uploaded program
	case strings.Contains(c.Args[0], "/"):
		cmd.Path = c.Args[0] // the host does not see the instance's /tmp
	default:
		err = asUser(cmd.Credential, func() (err error) {
			cmd.Path, err = FindCommand(c.Args[0], cmd.Dir, env["PATH"], cmd.Credential)
			return err
		})
	}
	if err != nil {
		return driver.ExecResult{}, err
	}
	pipes, err := connect(&cmd, c.Streams, inst.ref.StateDir)
	if err != nil {
		return driver.ExecResult{}, err
	}
	return inst.RunAttached(ctx, cmd, "", pipes)
}

// Run runs a command as a child of the shim. It is killed when ctx is done or the instance exits.
func (inst *Instance) Run(ctx context.Context, cmd shim.Command) (driver.ExecResult, error) {
	conn, err := dialShim(inst.ref.StateDir)
	if err != nil {
		return driver.ExecResult{}, fmt.Errorf("cannot run %s: %w", cmd.Path, err)
	}
	defer conn.Close()
	var result shim.ExecResult
	if err := conn.call(ctx, shim.Request{Op: shim.OpExec, Command: cmd}, &result); err != nil {
		return driver.ExecResult{}, fmt.Errorf("cannot run %s: %w", cmd.Path, err)
	}
	if result.Failure != nil {
		return driver.ExecResult{}, result.Failure
	}
	return driver.ExecResult{Code: shim.Code(result.Status), Output: result.Output}, nil
}
