package driver

import (
	"context"
	"net"
)

// Group is an [Instance] whose template has sidecars. [Driver.Start] only creates its containers, and the caller
// starts them in order. The instance ends if any of them fails. The sidecars stop after the main container.
type Group interface {
	// StartContainer starts the named container, unless it has been started. The main one has the name "". For an
	// init container, it returns nil only once that has succeeded.
	StartContainer(ctx context.Context, name string) error
	// WasStarted reports whether an earlier host process has started the named container.
	WasStarted(name string) bool
	// Dial connects to a port in the instance's network, for the probes of sidecars. It ignores the address's host.
	Dial(ctx context.Context, network, address string) (net.Conn, error)
}

// Sidecar holds the fields of a [Spec] that differ for each container.
type Sidecar struct {
	Env     map[string]string
	Mounts  []Mount
	Cgroups []string
	// SharedMounts repeats some of the main container's mounts, whose files belong to that container's user.
	SharedMounts []Mount
}
