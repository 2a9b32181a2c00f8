package driver

import (
	"context"
	"net"

	"github.com/fairlead-platform/fairlead/internal/host/sockdiag"
)

// Networked is an [Instance] on the host's own machine, which may have a network of package instancenet.
type Networked interface {
	// HasNetwork reports whether it has one. The other methods require that.
	HasNetwork() bool
	// DialPort connects to a port of the instance, whether or not that is open on the machine. Port 0 is its main port.
	DialPort(ctx context.Context, port uint16) (net.Conn, error)
	// Disconnect resets the connections that clients outside the instance have to any of its ports.
	Disconnect() error
	// HasLocalClient reports whether its main port has a connection in a state. Those of the machine's gateways and
	// agents are visible only in the instance's network.
	HasLocalClient(state sockdiag.State) bool
}

// NetworkOf returns inst if that has a network of its own, and otherwise nil.
func NetworkOf(inst Instance) Networked {
	if n, ok := inst.(Networked); ok && n.HasNetwork() {
		return n
	}
	return nil
}
