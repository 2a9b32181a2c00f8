// Package source defines how discovery learns which instances exist. Each subdirectory implements
// [Source] for one system. To add one, pass the suite in sourcetest and list it in the daemon.
//
// A source divides its instances into scopes, such as one per host. A listing covers one scope and
// cannot affect another. The cost of a change grows with the size of its scope.
package source

import (
	"context"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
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
	// Deployed means that Fairlead deploys the instances. The controller supplies their routes, plans
	// their stops and can exclude a revoked or retired host.
	Deployed bool
	// OutcomesOnly means that the instances are not probed and send no self-reports.
	OutcomesOnly bool
	// Renewed means that the source sends no listings. It adds each instance with Sink.Create and
	// confirms it with Sink.Report.
	Renewed bool
	// MaxLag is the age at which a scope's data counts as stale. The default is 10s.
	MaxLag time.Duration
}

// Sink receives one source's reports of which instances exist. A scope is a part of the source, such
// as one host, and a listing is a scope's full list of instances. Listings are applied once per
// second, at each tick. A Sink is safe for concurrent use.
type Sink interface {
	// Start unblocks discovery, which waits for it. A non-nil refresh is called before listings are
	// read: sequentially before each tick, and at any other time with tick false. It delays the caller,
	// so a source must query remote systems from its own goroutine instead.
	Start(refresh func(tick bool))
	// Instances returns the source's registered instances, including those of earlier terms.
	Instances() []registry.Instance
	// List replaces the listings of some scopes. They take effect at the next tick.
	List(...Listing)
	// Wake publishes the exits of listed instances without waiting for the next tick.
	Wake()
	// Update applies an event, and amends the listing of its scope if there is one.
	Update(Event)
	// Report submits readiness evidence once.
	Report(scope, id string, r Readiness)
	// Fail reports that a scope cannot be read. Its instances stay registered.
	Fail(scope string, err error)
	// Forget discards the listing of a scope. Its instances stay registered.
	Forget(scope string)

	Registrar
}

// Registrar is the part of Sink that serves instances that register themselves.
type Registrar interface {
	// Conflict returns an error if the address belongs to another source.
	Conflict(address string) error
	// Create adds an instance and claims its service name, unless another source has the name or
	// the address. When it returns nil, the instance is on disk.
	Create(ctx context.Context, x registry.Instance) error
	// PortEvidence reports whether probers and clients recently reached the instance or were refused.
	PortEvidence(id string) (reached, refused bool)
	// CountUnauthorized counts a request that was made for another identity's instance.
	CountUnauthorized()
}

// Instance is an instance as its source reports it. Discovery fills in the Source and Handle fields.
type Instance struct {
	registry.Instance
	// RevisionUID distinguishes revisions that have had the same name.
	RevisionUID string
	Readiness   Readiness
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
	// Verified means that the source has checked that a removed instance no longer serves, so
	// clients may drop it even if it is one of many.
	Verified bool
}

// Listing holds all instances in one part (scope) of a source, such as a host. Registered instances
// that it omits are removed. If it omits more than half of a service's instances in the scope without
// explanation, they are kept until a second listing confirms the removal.
type Listing struct {
	Scope string
	// Instances must not be modified afterwards. Passing the same slice again costs nothing.
	Instances []Instance
	// Partial marks an incomplete listing. It is ignored, except for instances marked Gone.
	Partial bool
	// Serial differs for each independent read. Repeating a listing does not confirm a removal.
	Serial uint64
	// Watching means that the source would learn of any change, so a listing that is unchanged for
	// ConfirmTicks confirms itself.
	Watching bool
	// Explains reports whether the source knows why an instance is omitted. It may be nil, and
	// must not block.
	Explains func(registry.Instance) bool
	// ReadinessCurrent means that the instances' Readiness counts as fresh evidence every second.
	ReadinessCurrent bool
	// Age is the time since the source last had contact with the scope.
	Age time.Duration
}

// ConfirmTicks is how many seconds a continuously watched instance list (Listing.Watching) must stay
// unchanged to confirm that the instances it omits are gone.
const ConfirmTicks = 10

// AllScopes tells Sink.Fail that the whole source is unreadable, not just one part such as a host.
const AllScopes = ""
