// Package controller reconciles services with their desired state and maintains the lists of hosts
// and gateways. It runs on the leader, with one worker per service. All its effects go through the
// store, [Hosts] and [Gateways], so that tests can simulate a crash at each one.
package controller

import (
	"context"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

// Hosts sends commands to hosts and reports their state. Commands are idempotent, and one that
// returns an error may still have taken effect. Each carries the leader's epoch. A host rejects
// epochs below the highest it has persisted, which locks out old leaders.
type Hosts interface {
	// ChangesSince returns the hosts whose state changed after version. For version zero, it returns
	// every host seen by this leader, including disconnected ones.
	ChangesSince(version uint64) fleet.HostChanges
	// Changed returns a channel that is closed when a host's state next changes.
	Changed() <-chan struct{}
	// Prepare fetches the artifact and checks that the command is executable and that the user and
	// working directory exist.
	Prepare(ctx context.Context, e view.Epoch, host, revision string, t workload.Template) error
	// Assign makes the host keep a slot running. It returns nil once the host has persisted the
	// assignment. A higher RestartGeneration replaces the process.
	Assign(ctx context.Context, e view.Epoch, host string, a workload.Assignment) error
	// Stop stops a slot. It returns nil once the host has persisted the command; the exit appears later
	// in its state. Stopping an unknown slot succeeds.
	Stop(ctx context.Context, e view.Epoch, host string, s workload.Stop) error
	// PermitExit lets a host that is shutting down exit. It has no effect on other hosts.
	PermitExit(ctx context.Context, e view.Epoch, host string, r workload.ExitPermission) error
}

// Gateways distributes route tables to gateways and reports their state.
type Gateways interface {
	// Offer sets the table to send to current and future gateways, without blocking. t carries the
	// leader's epoch. Repeating the call resends the whole table to gateways whose copy differs.
	Offer(t *routing.Table)
	// States returns every gateway seen by this leader, including disconnected ones, sorted by name.
	States() []routing.GatewayState
	// Changed returns a channel that is closed when States next changes.
	Changed() <-chan struct{}
}

// Verdicts provides discovery's health verdicts for instances.
type Verdicts interface {
	Lookup(service, instance string) Verdict
	// Changed returns a channel that is closed when any verdict next changes.
	Changed() <-chan struct{}
}

// Verdict reports whether an instance is healthy enough to receive traffic.
type Verdict struct {
	Ready bool
	// WasReady is true if the instance has ever been ready. Some operations accept that, because
	// clients route around instances that fail later.
	WasReady bool
	// NoEvidence is true if there is no health data for the instance. This does not clear Ready.
	NoEvidence bool
	// HalfOpen is true if the instance was ejected, and is Ready only for limited traffic that tests its recovery.
	HalfOpen bool
	// Overridden is true if an operator keeps the instance out of rotation. Ready is then false, but
	// that says nothing about its health, so no operation waits for it or fails because of it.
	Overridden bool
	// Standby is true if the instance is not ready, and its service's policy says that this is no failure.
	Standby bool
	Reason  string // why the instance is not known to be ready
}

// Callers tracks the clients that bypass gateways and pick instances from a service's view.
type Callers interface {
	// ViewReflects reports whether the service's published view includes the routes of the given commit
	// or a later one, and if not, why.
	ViewReflects(service string, commit uint64) (reason string, ok bool)
	// Withdraw removes instances from the view ahead of a planned stop.
	Withdraw(service string, instances []string)
	// Reinstate undoes Withdraw for one process of a slot that was never marked to stop. The instances of
	// a slot that becomes current again return to the view by themselves.
	Reinstate(service, instance string)
	// StaleCallers returns the callers whose cached views may still include any of the instances.
	StaleCallers(service string, instances []string) routing.StaleCallers
	// Changed returns a channel that is closed when the result of ViewReflects may have changed.
	Changed() <-chan struct{}
}
