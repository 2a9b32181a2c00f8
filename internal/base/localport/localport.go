// Package localport lets a TCP server tell the other processes of its machine what it is. An instance's network uses
// that to decide whether the instance may connect. A gateway uses it to get a connection that leads straight into an
// instance's network, instead of through the relay at its port.
//
// An announcement is an abstract Unix socket that is named after the server's address. So it has the scope of the
// port, which is one network namespace, and ends with its process.
package localport

import (
	"context"
	"errors"
	"net"
)

// Server describes what listens at an address.
type Server struct {
	// Workload is the name of the workload whose instance listens. It is empty for a server of Fairlead's own that is
	// meant for operators.
	Workload string
	// Dial, if set, returns a connection that is equivalent to one to the address.
	Dial func(context.Context) (net.Conn, error)
}

// ErrUnannounced means that no server has announced an address, or that it offers this process no connections.
var ErrUnannounced = errors.New("the address is not announced")
