package process

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync/atomic"
	"syscall"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/host/container/userns"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/instancenet"
	"github.com/fairlead-platform/fairlead/internal/host/shim"
	"github.com/fairlead-platform/fairlead/internal/host/sockdiag"
)

// This file is the host's side of an instance's network. An instance may have none: a process on a host with
// --shared-network, or an instance that a host of an earlier version started.

// fileNetwork is the [instancenet.Config.ControlSocket] in an instance's state directory.
const fileNetwork = "relay.sock"

// NetworkSocket returns the path of the control socket of an instance's network.
func NetworkSocket(stateDir string) string { return filepath.Join(stateDir, fileNetwork) }

// NetworkConfig completes the description of the network of an instance whose program listens at target.
func NetworkConfig(spec driver.Spec, target netip.AddrPort) instancenet.Config {
	cfg := spec.Network
	cfg.Workload, cfg.ControlSocket = spec.Workload, NetworkSocket(spec.StateDir)
	if spec.Addr.Port() == 0 {
		return cfg
	}
	cfg.Target = target
	if !spec.Unpublished {
		cfg.Public = spec.Addr
	}
	return cfg
}

// canCreateNetworks records only success, so that a host notices when its machine has been put right.
var canCreateNetworks atomic.Bool

// CheckNetworks returns the reason why this process cannot give instances networks of their own, if any.
func CheckNetworks() error {
	if canCreateNetworks.Load() {
		return nil
	}
	check := exec.Cmd{Path: shim.ThisProgram, Args: []string{shim.Name, shim.ArgCheck}, SysProcAttr: shimAttributes(true)}
	problem, err := check.Output()
	if err != nil {
		return fmt.Errorf("cannot create a user namespace: %w", cmp.Or(errors.Unwrap(err), err))
	} else if len(problem) > 0 {
		return errors.New(string(problem))
	}
	canCreateNetworks.Store(true)
	return nil
}

// checkNetwork returns an error if the driver cannot give a process the network that it should have.
func (d *Driver) checkNetwork(needsInbound bool) error {
	if d.SharedNetwork && needsInbound {
		return errcode.New(errcode.Invalid, "", "cannot use mutual TLS on a host with --shared-network, "+
			"because the program's own port would stay open; deploy a container instead")
	} else if d.SharedNetwork {
		return nil
	}
	if err := CheckNetworks(); err != nil {
		return errcode.New(errcode.Invalid, "", "cannot give the process a network of its own: %w; %s, or start it with --shared-network, "+
			"which leaves a program's ports open to all who can reach the machine", err, userns.Advice())
	}
	return nil
}

// network returns the network of a new process, or nil if it shares the machine's.
func (d *Driver) network(spec driver.Spec) *shim.Network {
	if d.SharedNetwork {
		return nil
	}
	return &shim.Network{Config: NetworkConfig(spec, spec.Addr), ResolvConf: filepath.Join(spec.StateDir, "resolv.conf")}
}

// HasNetwork reports whether the instance has a network of package instancenet.
func (inst *Instance) HasNetwork() bool {
	_, err := os.Lstat(NetworkSocket(inst.ref.StateDir))
	return err == nil
}

// ListensOnMachine reports whether the program itself listens at one of the machine's addresses.
func (inst *Instance) ListensOnMachine(addr netip.AddrPort) bool {
	return !inst.HasNetwork() && inst.CheckSocket(addr, false).Listening
}

// DialPort connects the host to a port of an instance that has a network. Port 0 stands for its main port.
func (inst *Instance) DialPort(ctx context.Context, port uint16) (net.Conn, error) {
	return instancenet.Probe(ctx, NetworkSocket(inst.ref.StateDir), port)
}

// Disconnect resets the connections of the clients of an instance that has a network.
func (inst *Instance) Disconnect() error {
	ctx, cancel := context.WithTimeout(context.Background(), publishTimeout)
	defer cancel()
	return instancenet.Disconnect(ctx, NetworkSocket(inst.ref.StateDir))
}

// Publish opens the instance's port on the machine, which must be done before anyone is told that it listens.
func (inst *Instance) Publish() error {
	if !inst.HasNetwork() {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), publishTimeout)
	defer cancel()
	return instancenet.Publish(ctx, NetworkSocket(inst.ref.StateDir))
}

// acceptsClients reports whether a connection to the instance's main port succeeds. addr is that port in the main
// process's network.
func (inst *Instance) acceptsClients(addr netip.AddrPort) bool {
	if !inst.HasNetwork() {
		return !sharesNetwork(inst.PID()) || canDial(addr) // another namespace cannot be dialed
	}
	ctx, cancel := context.WithTimeout(context.Background(), publishTimeout)
	defer cancel()
	conn, err := inst.DialPort(ctx, 0)
	if err == nil {
		conn.Close()
	}
	return !errors.Is(err, syscall.ECONNREFUSED)
}

// HasLocalClient implements [driver.Networked].
func (inst *Instance) HasLocalClient(state sockdiag.State) bool {
	return inst.HasClientAt(inst.ref.Addr, state)
}

// HasClientAt is like HasLocalClient, for an address in the main process's network.
func (inst *Instance) HasClientAt(addr netip.AddrPort, state sockdiag.State) bool {
	sockets, _ := readSockets(inst.PID(), state) // it fails once the process has exited
	return slices.ContainsFunc(sockets, func(s sockdiag.Socket) bool { return s.Addr == addr })
}
