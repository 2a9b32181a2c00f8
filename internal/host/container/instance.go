package container

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/process"
	"github.com/fairlead-platform/fairlead/internal/host/shim"
	"github.com/fairlead-platform/fairlead/internal/host/sockdiag"
)

// instance implements [driver.Instance] for a container.
type instance struct {
	*process.Instance
	ref      driver.Ref
	bundle   bundle            // empty if the container exited before it was adopted
	sidecars map[string]bundle // by name
}

func (inst *instance) Wait(ctx context.Context) (driver.Exit, error) {
	exit, err := inst.Instance.Wait(ctx)
	if exit.Unknown { // the container may have outlived its shim
		if err := deleteContainers(inst.ref); err != nil {
			exit.Detail = err.Error()
		}
	}
	return exit, err
}

// CheckListening checks the container's own socket, and never the relay's.
func (inst *instance) CheckListening(diagnose bool) driver.SocketState {
	addr := inst.bundle.Network.address()
	state := inst.CheckSocket(addr, diagnose)
	if !state.Listening && inst.bundle.IDs.Rootless && inst.HasHiddenSocket(addr) {
		if err := inst.Publish(); err != nil {
			return driver.SocketState{Detail: err.Error()}
		}
		return driver.SocketState{Listening: true}
	}
	if state.Listening {
		return state
	}
	// The advice in state.Detail is meant for programs that run on the host.
	switch network := inst.bundle.Network; {
	case state.OtherListener.IsValid():
		state.Detail = wrongPortMessage(state.OtherListener, int(addr.Port()))
	case diagnose:
		listeners := slices.DeleteFunc(inst.NamespaceListeners(), func(a netip.AddrPort) bool {
			return len(inst.sidecars) > 0 && a.Port() != addr.Port() // it may be a sidecar's
		})
		state.Detail = cmp.Or(network.diagnose(listeners), state.Detail)
	case !state.Unknown:
		state.Detail = "" // the caller keeps the last diagnosis
	}
	return state
}

// HasLocalClient implements [driver.Networked].
func (inst *instance) HasLocalClient(state sockdiag.State) bool {
	return inst.HasClientAt(inst.bundle.Network.address(), state)
}

func (inst *instance) Exec(ctx context.Context, c driver.Command) (_ driver.ExecResult, err error) {
	if inst.PID() == 0 {
		return driver.ExecResult{}, os.ErrProcessDone
	}
	if c.Container != "" {
		inst = inst.sidecar(c.Container)
	}
	var p specs.Process
	if err := fsutil.ReadJSON(bundlePath(inst.ref.StateDir, fileProcess), &p); err != nil {
		return driver.ExecResult{}, err
	}
	p.Args, p.Env, p.Terminal = c.Args, slices.Clone(inst.bundle.Spec.Process.Env), false
	for name, value := range c.Env {
		p.Env = append(slices.DeleteFunc(p.Env, func(v string) bool { return strings.HasPrefix(v, name+"=") }), name+"="+value)
	}
	pidFile := bundlePath(inst.ref.StateDir, "exec-"+rand.Text())
	if c.Streams != nil {
		return inst.execAttached(ctx, p, pidFile, c.Streams)
	}
	defer os.Remove(pidFile)
	cmd := inst.execCommand(pidFile, nil, nil)
	if cmd.Input, err = json.Marshal(p); err != nil {
		return driver.ExecResult{}, err
	}
	// Stopping runc would leave the command running, so ctx kills the command and runc exits by itself.
	runcCtx, stopRunc := context.WithCancel(context.WithoutCancel(ctx))
	defer stopRunc()
	defer context.AfterFunc(ctx, func() {
		time.AfterFunc(shim.KillTimeout, stopRunc)
		killOnceStarted(runcCtx, pidFile)
	})()
	result, err := inst.Run(runcCtx, cmd)
	if _, notStarted := os.Stat(pidFile); err == nil && result.Code != 0 && notStarted != nil {
		if failure := process.RuncFailure(result.Output); errors.Is(failure, errcode.Exhausted) {
			result, err = driver.ExecResult{}, failure
		}
	}
	return result, cmp.Or(ctx.Err(), err)
}

// PortNotOnLocalhost implements [probes.Container].
func (inst *instance) PortNotOnLocalhost() uint16 {
	listeners := inst.NamespaceListeners()
	for _, l := range listeners {
		onLocalhost := func(o netip.AddrPort) bool {
			return o.Port() == l.Port() && (o.Addr().IsLoopback() || o.Addr().IsUnspecified())
		}
		if !slices.ContainsFunc(listeners, onLocalhost) {
			return l.Port()
		}
	}
	return 0
}

// execCommand returns a `runc exec` that reads the process's settings from its input.
func (inst *instance) execCommand(pidFile string, globalFlags, flags []string) shim.Command {
	args := slices.Concat(runcCommand(inst.ref, globalFlags...), []string{"exec"}, flags,
		[]string{"--process", fmt.Sprint("/proc/self/fd/", inputFD), "--pid-file", pidFile, inst.bundle.ID})
	if inst.bundle.IDs.Rootless {
		args = append(nsenterCommand(inst.bundle.IDs, strconv.Itoa(inst.PID())), args...)
	}
	return hostCommand(inst.ref, args...)
}

// killOnceStarted waits until pidFile exists, and then kills the group of the process that it names.
func killOnceStarted(ctx context.Context, pidFile string) {
	var pid int
	for fsutil.ReadJSON(pidFile, &pid) != nil || pid <= 1 {
		if !retry.Sleep(ctx, 10*time.Millisecond) {
			return
		}
	}
	_ = syscall.Kill(-pid, syscall.SIGKILL) // it may have exited
}
