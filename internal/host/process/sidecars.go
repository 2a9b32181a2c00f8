package process

import (
	"context"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/host/shim"
)

// Sidecars returns the sidecars that the shim has created.
func (inst *Instance) Sidecars() []shim.SidecarStatus { return inst.status.Sidecars }

func (inst *Instance) isSidecar(pid int) bool {
	return slices.ContainsFunc(inst.status.Sidecars, func(s shim.SidecarStatus) bool { return s.PID == pid })
}

// WasStarted implements [driver.Group].
func (inst *Instance) WasStarted(name string) bool { return slices.Contains(inst.status.Started, name) }

// StartContainer implements [driver.Group].
func (inst *Instance) StartContainer(ctx context.Context, name string) error {
	return inst.request(ctx, shim.Request{Op: shim.OpStart, Name: name})
}

// request sends an operation whose reply has only a failure, if any.
func (inst *Instance) request(ctx context.Context, req shim.Request) error {
	conn, err := dialShim(inst.ref.StateDir)
	if err != nil {
		return err
	}
	defer conn.Close()
	var result shim.ExecResult
	if err := conn.call(ctx, req, &result); err != nil || result.Failure == nil {
		return err
	}
	return result.Failure
}
