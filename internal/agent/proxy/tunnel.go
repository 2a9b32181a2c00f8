package proxy

import (
	"context"
	"net"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// furtherPorts describes the ports of an instance that a client can ask for in its handshake. The zero value has none.
type furtherPorts struct {
	fleet.Tunnel
	application string
	attached    time.Time
}

// allows reports whether a client may connect to a port, given that the service's policy lets it call. policy is the
// published list of the service's callers.
func (f furtherPorts) allows(client identity.Peer, port int, policy []string) bool {
	if !f.All && !slices.Contains(f.Ports, uint32(port)) {
		return false
	}
	switch client.ID.Role {
	case identity.Control, identity.Operator: // the API has authorized a user's port forward
		return true
	case identity.Gateway, identity.Prober: // no policy limits them, and they need only the main port
		return false
	}
	// A policy that allows everyone does not stand for a choice to open ports that nobody declared.
	return !f.All || !authz.IsOpen(policy) || f.isPeer(client)
}

// isPeer reports whether a client is one of the application's workloads that may use all ports.
func (f furtherPorts) isPeer(client identity.Peer) bool {
	if f.application == "" || client.Application != f.application {
		return false
	}
	return len(f.Callers) == 0 || slices.Contains(f.Callers, client.ID.Name)
}

// startTime is how long an instance may take to open a further port, for which nothing checks its readiness.
const startTime = 30 * time.Second

// dialFurtherPort connects to a further port. While the instance is starting, it waits for it to listen.
func (in *inbound) dialFurtherPort(ctx context.Context, port int) (net.Conn, error) {
	for {
		conn, err := in.dial(ctx, port)
		starting := err != nil && time.Since(in.further.attached) < startTime
		if !starting || !retry.Sleep(ctx, 50*time.Millisecond) {
			return conn, err
		}
	}
}
