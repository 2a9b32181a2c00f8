package inventory

import (
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
)

// sourceSink implements [source.Sink]. It applies one source's instance reports to the inventory.
type sourceSink struct {
	inv     *Inventory
	name    registry.Source
	traits  source.Traits
	refresh func(periodic bool) // polls the source; set before started is closed
	started chan struct{}
	scopes  map[string]*scope // groups of instances reported together, such as a host's, by name
}

// lock locks the inventory and returns the lock, for the caller to release.
func (s *sourceSink) lock() sync.Locker {
	s.inv.cfg.Lock.Lock()
	return s.inv.cfg.Lock
}

// isExcludedHost reports whether name is a revoked or retired host.
func (s *sourceSink) isExcludedHost(name string) bool {
	return s.traits.Deployed && s.inv.cfg.Deployments.IsHostExcluded(name)
}

// Start marks the source as started. The inventory will call refresh to ask for current instance
// lists. periodic is true for the regular once-per-second call.
func (s *sourceSink) Start(refresh func(periodic bool)) {
	s.refresh = refresh
	close(s.started)
}

// PublishExitsNow requests that instance exits be published before the next tick.
func (s *sourceSink) PublishExitsNow() { s.inv.cfg.Wake(s.traits.Deployed) }

// CountUnauthorized counts a request that was rejected because of its sender's identity.
func (s *sourceSink) CountUnauthorized() {
	s.inv.cfg.Ingest.CountDiscarded(evidence.IdentityMismatch, 1)
}

func (s *sourceSink) Instances() (out []registry.Instance) {
	defer s.lock().Unlock()
	for name := range s.inv.reg.Scopes(s.name) {
		out = append(out, s.inv.runningInstances(scopeID{s.name, name})...)
	}
	return out
}

func (s *sourceSink) Declarations() *source.Declarations { return s.inv.cfg.Declarations() }

func (s *sourceSink) Registered(scope string) int {
	defer s.lock().Unlock()
	return s.inv.reg.CountInScope(s.name, scope)
}

// SetListings replaces the instance lists of the given hosts or other groups. The next tick updates
// the registry.
func (s *sourceSink) SetListings(listings ...source.Listing) {
	defer s.lock().Unlock()
	for _, l := range listings {
		if s.isExcludedHost(l.Scope) {
			delete(s.scopes, l.Scope)
			continue
		}
		sc := s.scopes[l.Scope]
		if sc == nil {
			sc = &scope{scopeID: scopeID{s.name, l.Scope}, deployed: s.traits.Deployed}
			s.scopes[l.Scope] = sc
		}
		if !sameMetadata(sc.listing, l) {
			sc.summary = nil
		}
		if !sameSlice(sc.listing.Instances, l.Instances) {
			sc.changed = true
			if !sc.unchecked {
				sc.unchecked, s.inv.unchecked = true, append(s.inv.unchecked, sc)
			}
		}
		sc.listing, sc.pendingUpdates, sc.failingSince = l, nil, time.Time{}
	}
}

// Update adds or changes one instance in the registry, or marks it as gone.
func (s *sourceSink) Update(e source.Event) {
	defer s.lock().Unlock()
	id := scopeID{s.name, e.Scope}
	if sc := s.scopes[e.Scope]; sc != nil {
		sc.pendingUpdates, sc.summary = append(sc.pendingUpdates, e.Instance), nil
	}
	if !s.inv.mayUpdate(id, e.Instance) {
		return
	}
	s.inv.put(s.inv.toRegistryInstance(id, s.traits.Deployed, e.Instance))
	if e.Verified || e.Terminating && !s.traits.Deployed {
		s.inv.cfg.Eval.ConfirmRemoval(e.Service)
	}
}

// ReportReadiness records an instance's readiness as evidence. scope names the reporter, such as a host.
func (s *sourceSink) ReportReadiness(scope, instanceID string, r source.Readiness) {
	defer s.lock().Unlock()
	s.inv.readiness.submit(scopeID{s.name, scope}, instanceID, r)
}

// ReportError records that a scope, such as a host, cannot list its instances. They stay registered.
func (s *sourceSink) ReportError(scope string, err error) {
	s.inv.cfg.Log.Warn("cannot list instances; keeping those already registered",
		"source", s.name, "scope", scope, "error", err)
	defer s.lock().Unlock()
	for name, sc := range s.scopes {
		if (scope == source.AllScopes || scope == name) && sc.failingSince.IsZero() {
			sc.failingSince, sc.summary = time.Now(), nil
			sc.listing.Watching, sc.listing.ReadinessCurrent = false, false
		}
	}
}

// Forget discards the instance list of a scope, such as a host. Its instances stay registered.
func (s *sourceSink) Forget(scope string) {
	defer s.lock().Unlock()
	delete(s.scopes, scope)
}

// PortEvidence reports whether probers or clients recently reached an instance, or were refused.
func (s *sourceSink) PortEvidence(id string) (reached, refused bool) {
	defer s.lock().Unlock()
	numericID, _ := s.inv.reg.NumericID(id)
	if state := s.inv.cfg.Eval.State(numericID); state != nil {
		return state.RecentConnections(s.inv.cfg.Eval.Now())
	}
	return false, false
}

func (s *sourceSink) Serves(id string) bool {
	defer s.lock().Unlock()
	numericID, _ := s.inv.reg.NumericID(id)
	state := s.inv.cfg.Eval.State(numericID)
	if state == nil || !state.InRotation() {
		return false
	}
	reached, _ := state.RecentConnections(s.inv.cfg.Eval.Now())
	return reached
}

// Create adds an instance to the registry and waits until it is stored.
func (s *sourceSink) Create(ctx context.Context, x registry.Instance) error {
	x.Source = s.name
	lock := s.lock()
	if err := s.checkAddressConflictLocked(x.Address); err != nil {
		lock.Unlock()
		return err
	}
	x, _ = s.inv.reg.Put(s.inv.withGroup(x)) // assigns the numeric ID
	s.inv.instances.ensure(x.ID).renewedAt = s.inv.cfg.Eval.Now()
	lock.Unlock()
	err := s.inv.cfg.Persist(ctx, x)
	defer s.lock().Unlock()
	if err != nil {
		s.inv.reg.Remove(x.ID)
		delete(s.inv.instances, x.ID)
		if errors.Is(err, ownership.ErrTaken) {
			return err
		}
		return errcode.New(errcode.Unavailable, "register again", "cannot store the registration: %w", err)
	}
	s.inv.put(x)
	return nil
}

// Conflict returns an error if an instance of another source has the address.
func (s *sourceSink) Conflict(address string) error {
	defer s.lock().Unlock()
	return s.checkAddressConflictLocked(address)
}

// Deployed returns those of the addresses at which an instance on a Fairlead host, a pod or a task listens.
func (s *sourceSink) Deployed(addresses map[string]bool) map[string]bool {
	defer s.lock().Unlock()
	taken := map[string]bool{}
	for x := range s.inv.reg.All() {
		if (x.Source == registry.Host || x.Ephemeral) && x.Listening && !x.Gone && addresses[x.Address] {
			taken[x.Address] = true
		}
	}
	return taken
}

func (s *sourceSink) checkAddressConflictLocked(address string) error {
	for x := range s.inv.reg.All() {
		same := x.Address == address || x.Source == registry.Static && strings.Contains(x.Address, "://") && registry.HostPort(x.Address) == address
		if same && !x.Gone && x.Source != s.name {
			// The registrant may not be allowed to know which service has the address.
			return errcode.New(errcode.Invalid, "use another address",
				"address %s is already an endpoint of a %s service", address, ownership.DescribeSource(string(x.Source)))
		}
	}
	return nil
}
