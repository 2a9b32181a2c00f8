// Package source defines how discovery learns which instances exist. Each subdirectory implements
// [Source] for one system. To add one, pass the suite in sourcetest and list it in the daemon.
//
// A source reports its instances in groups called scopes, such as one per host. A listing is the full
// list of a scope's instances. Discovery compares it with the previous one, and applies the differences.
package source

import (
	"context"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
)

// Source reports instances to the leader.
type Source interface {
	// Name identifies the source in stored instances, metrics and the API.
	Name() registry.Source
	Traits() Traits
	// Run reports to the sink for one leadership term, until ctx ends. It must call Sink.Start
	// before it waits for anything.
	Run(ctx context.Context, sink Sink)
}

// Traits are the fixed properties of a source. The zero value suits an external orchestrator.
type Traits struct {
	// Deployed means that Fairlead itself starts and stops the instances, on its own hosts.
	Deployed bool
	// Declared means that the instances are addresses that an operator lists.
	Declared bool
	// LeaseBased means that instances register and renew individually, through Sink.Create and
	// Sink.ReportReadiness. The source never sends full instance lists.
	LeaseBased bool
	// MaxLag is the age at which the source's data counts as stale. The default is 10s.
	MaxLag time.Duration
}

// Orchestrated reports whether another system starts and stops the instances, and lists them.
func (t Traits) Orchestrated() bool { return !t.Deployed && !t.Declared && !t.LeaseBased }

// Sink receives one source's reports of which instances exist. A scope is a group of instances that
// are listed together, such as those on one host. A Sink is safe for concurrent use.
type Sink interface {
	// Start signals that the source is ready. Discovery then calls refresh, if not nil, once a second to ask for
	// current listings. refresh must not wait for remote systems.
	Start(refresh func())
	// Instances returns the source's running instances, including those from earlier leaders.
	Instances() []registry.Instance
	// Declarations returns what services declare about their sources. The pointer changes only just before a
	// call to refresh. A source must adopt a change in that call, and not earlier, so that one view
	// has both its instances' new groups and their new shares.
	Declarations() *Declarations
	// Registered counts a scope's instances, including exited ones that are not removed yet.
	Registered(scope string) int
	// SetListings replaces the instance lists of some scopes. Exits are published at once.
	SetListings(...Listing)
	// Update adds, changes or removes one instance.
	Update(Event)
	// ReportReadiness submits an instance's current readiness as evidence.
	ReportReadiness(scope, id string, r Readiness)
	// Forget discards the listing of a scope. Its instances stay registered.
	Forget(scope string)

	Registrar
}

// Declarations holds the services' sources and policies, by service. It is immutable.
type Declarations struct {
	Sources  map[string]policy.Sources
	Policies map[string]policy.Policy // with the ports
	// Unreadable has the services whose list of sources is corrupt. Their instances must stay as they are.
	Unreadable map[string]bool
}

// Registrar is the part of Sink that serves instances that register themselves.
type Registrar interface {
	// Conflict returns an error if the address belongs to another source.
	Conflict(address string) error
	// Deployed returns those of the addresses at which an instance on a Fairlead host, a pod or a task listens.
	Deployed(addresses map[string]bool) map[string]bool
	// Create durably adds an instance and claims its service name. It fails if another source has the
	// name or the address.
	Create(ctx context.Context, x registry.Instance) error
	// PortEvidence reports whether probers and clients recently reached the instance or were refused.
	PortEvidence(id string) (reached, refused bool)
	// Serves reports whether the instance's verdict keeps it in rotation, and it was recently reached.
	Serves(id string) bool
	// CountUnauthorized counts a request that was made for another identity's instance.
	CountUnauthorized()
}

// Instance is an instance as its source reports it. Discovery fills in the Source and NumericID.
type Instance struct {
	registry.Instance
	Readiness Readiness
}

// Readiness is a source's report of whether an instance can serve. It affects whether the instance
// receives traffic, but never deregisters it.
type Readiness struct {
	State      fleet.InstanceState
	SelfReport fleet.SelfReport
	Detail     string // why a starting instance is not ready
}

// Event adds or changes an instance, or removes it if Gone is set.
type Event struct {
	Instance
	// Verified means that the source has checked that a removed instance no longer serves. Clients then
	// skip their protection against losing too many endpoints at once.
	Verified bool
}

// Listing is the full list of instances in one scope, such as a host. Discovery removes registered
// instances that the list omits.
//
// If most of a service's instances vanish unexpectedly, discovery first waits for confirmation: a
// list with a new Serial or, if Watching is set, a delay of ConfirmTicks.
type Listing struct {
	Scope string
	// Instances must not be modified once passed to SetListings. Reusing an unchanged slice is cheap.
	Instances []Instance
	// Delta, if set, replaces Instances. It suits a source that would otherwise keep a copy of its instances only
	// for discovery. Either all of a scope's listings have one, or none.
	Delta *Delta
	// Partial means that the list is incomplete. Only its instances with Gone set are applied.
	Partial bool
	// ScaledToZero means that the list is empty on purpose.
	ScaledToZero bool
	// Serial changes whenever the source fetches the whole list again.
	Serial uint64
	// Watching means that the source is notified of every change to the list.
	Watching bool
	// ExitExpected reports whether an omitted instance is known to have stopped. It may be nil, and
	// must not block.
	ExitExpected func(registry.Instance) bool
	// ReadinessCurrent means that each instance's Readiness is up to date, and so usable as evidence.
	ReadinessCurrent bool
	// Confirm, if not nil, is called when a removal needs a list with a new Serial. It must not block.
	Confirm func()
	// Unresolved has an error for each of the scope's DNS names whose last lookup failed.
	Unresolved []error
	// Age is the time since the source last had contact with the scope. MaxLag overrides Traits.MaxLag.
	Age, MaxLag time.Duration
}

// ConfirmTicks is how many seconds a watched instance list must stay unchanged before the instances
// missing from it count as gone. See Listing.Watching.
const ConfirmTicks = 10

// Delta describes a listing by how it differs from the scope's previous one.
type Delta struct {
	Changed []Instance // new or different
	Omitted []Instance // no longer listed
	// All returns the whole list. It may be called later, from any goroutine.
	All func() []Instance
}

// All returns the listed instances, which must not be modified.
func (l *Listing) All() []Instance {
	if l.Delta != nil {
		return l.Delta.All()
	}
	return l.Instances
}

// Diff returns the elements of current that are new or differ from those of old with the same ID, and the elements
// of old whose IDs current lacks. It is fastest if both have the same order.
func Diff[T any](old, current []T, id func(*T) string, equal func(a, b *T) bool) (changed, omitted []T) {
	same := func(a, b *T) bool { return a == b || id(a) == id(b) && equal(a, b) }
	if len(old) == len(current) && (len(old) == 0 || &old[0] == &current[0]) {
		return nil, nil
	}
	for len(old) > 0 && len(current) > 0 && same(&old[0], &current[0]) {
		old, current = old[1:], current[1:]
	}
	for len(old) > 0 && len(current) > 0 && same(&old[len(old)-1], &current[len(current)-1]) {
		old, current = old[:len(old)-1], current[:len(current)-1]
	}
	before := make(map[string]*T, len(old))
	for i := range old {
		before[id(&old[i])] = &old[i]
	}
	for i := range current {
		x := &current[i]
		if was := before[id(x)]; was == nil || !equal(was, x) {
			changed = append(changed, *x)
		}
		delete(before, id(x))
	}
	for i := range old {
		if before[id(&old[i])] != nil {
			omitted = append(omitted, old[i])
		}
	}
	return changed, omitted
}
