package shim

import (
	"context"
	"fmt"
	"os"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/internal/host/instancenet"
)

// Network gives a shim's commands a network of their own. A container has a [Helper] for that instead.
type Network struct {
	instancenet.Config
	// ResolvConf is a file to create, which replaces /etc/resolv.conf for the commands if they have Names.
	ResolvConf string
}

// ArgCheck makes a shim print why it cannot create a [Network], if it cannot, and exit.
const ArgCheck = "--check"

// A relay may still hold data when its program exits. These limit the wait for the peers to take it. That of a
// program that failed is short, because its successor is waiting.
const drainAfterSuccess, drainAfterFailure = 10 * time.Second, time.Second / 2

// network is a running [Network].
type network struct {
	*instancenet.Network
	namespace  *instancenet.Namespace
	resolvConf *resolvConf // nil unless the commands have Names
}

// startNetwork returns nil if cfg is.
func startNetwork(cfg *Network) (_ *network, err error) {
	if cfg == nil {
		return nil, nil
	}
	n := new(network)
	if cfg.Names {
		n.resolvConf = &resolvConf{path: cfg.ResolvConf}
	}
	if n.namespace, err = instancenet.NewNamespace(); err != nil {
		return nil, err
	}
	n.Network, err = instancenet.Start(n.namespace, cfg.Config, instanceOutput{})
	return n, err
}

// enter moves the confined thread into the network.
func (n *network) enter() error {
	if n.resolvConf != nil {
		if err := n.resolvConf.create(); err != nil {
			return err
		}
	}
	return n.namespace.Enter()
}

// instanceOutput writes to the instance's log, in order with what the program writes.
type instanceOutput struct{}

func (instanceOutput) Write(p []byte) (int, error) { return syscall.Write(outputWriteFD, p) }

func printNetworkProblem() error {
	err := instancenet.Check()
	if err == nil {
		_, err = newConfinedThread("", nil, nil) // it has a mount namespace
	}
	if err != nil {
		_, err = fmt.Fprint(os.Stdout, err)
	}
	return err
}

// drainContext limits the time in which relays may deliver what the workload sent before it exited.
func drainContext(exit Exit) (context.Context, context.CancelFunc) {
	if exit.Status == 0 {
		return context.WithTimeout(context.Background(), drainAfterSuccess)
	}
	return context.WithTimeout(context.Background(), drainAfterFailure)
}
