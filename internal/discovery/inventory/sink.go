package inventory

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/ownership"
)

// sink receives the instance reports of one source and applies them to the inventory.
type sink struct {
	in      *Inventory
	name    registry.Source
	traits  source.Traits
	refresh func(tick bool) // set before started is closed
	started chan struct{}
	scopes  map[string]*scope // those with a listing, by name
}

// lock locks the inventory and returns the lock, for the caller to release.
func (s *sink) lock() sync.Locker {
	s.in.cfg.Lock.Lock()
	return s.in.cfg.Lock
}

// excluded reports whether the scope is a revoked or retired host.
func (s *sink) excluded(scope string) bool {
	return s.traits.Deployed && s.in.cfg.Deployments.Excluded(scope)
}

// Start marks the source as started. The inventory will call refresh to ask for up-to-date instance
// lists, with tick set to true on its regular once-per-second call.
func (s *sink) Start(refresh func(tick bool)) {
	s.refresh = refresh
	close(s.started)
}

// Wake requests that instance exits be published without waiting for the once-per-second update.
func (s *sink) Wake() { s.in.cfg.Wake() }

// CountUnauthorized counts a request that was rejected because of its sender's identity.
func (s *sink) CountUnauthorized() { s.in.cfg.Ingest.Discard(evidence.IdentityMismatch, 1) }

func (s *sink) Instances() (out []registry.Instance) {
	defer s.lock().Unlock()
	for name := range s.in.reg.Scopes(s.name) {
		out = append(out, s.in.running(scopeID{s.name, name})...)
	}
	return out
}

// List replaces the instance lists of some scopes, such as hosts. They apply within a second.
func (s *sink) List(listings ...source.Listing) {
	defer s.lock().Unlock()
	for _, l := range listings {
		if s.excluded(l.Scope) {
			delete(s.scopes, l.Scope)
			continue
		}
		sc := s.scopes[l.Scope]
		if sc == nil {
			sc = &scope{scopeID: scopeID{s.name, l.Scope}, deployed: s.traits.Deployed}
			s.scopes[l.Scope] = sc
		}
		if !sameListing(sc.listing, l) {
			sc.synced = nil
		}
		sc.listing, sc.events, sc.failingSince = l, nil, time.Time{}
	}
}

func (s *sink) Update(e source.Event) {
	defer s.lock().Unlock()
	id := scopeID{s.name, e.Scope}
	if sc := s.scopes[e.Scope]; sc != nil {
		sc.events, sc.synced = append(sc.events, e.Instance), nil
	}
	if !s.in.accepts(id, e.Instance) {
		return
	}
	s.in.put(s.in.entry(id, s.traits.Deployed, e.Instance))
	if e.Verified {
		s.in.cfg.Eval.ConfirmRemoval(e.Service)
	}
}

func (s *sink) Report(scope, id string, r source.Readiness) {
	defer s.lock().Unlock()
	s.in.report(scopeID{s.name, scope}, id, r)
}

// Fail records that a scope, such as a host, cannot list its instances. They stay registered.
func (s *sink) Fail(scope string, err error) {
	s.in.cfg.Log.Warn("cannot list instances; keeping those already registered",
		"source", s.name, "scope", scope, "error", err)
	defer s.lock().Unlock()
	for name, sc := range s.scopes {
		if (scope == source.AllScopes || scope == name) && sc.failingSince.IsZero() {
			sc.failingSince, sc.synced = time.Now(), nil
			sc.listing.Watching, sc.listing.ReadinessCurrent = false, false
		}
	}
}

// Forget discards the instance list of a scope, such as a host. Its instances stay registered.
func (s *sink) Forget(scope string) {
	defer s.lock().Unlock()
	delete(s.scopes, scope)
}

// PortEvidence reports whether probers or clients recently reached an instance, or were refused.
func (s *sink) PortEvidence(id string) (reached, refused bool) {
	defer s.lock().Unlock()
	handle, _ := s.in.reg.Handle(id)
	return s.in.cfg.Eval.PortEvidence(handle)
}

func (s *sink) Create(ctx context.Context, x registry.Instance) error {
	x.Source = s.name
	lock := s.lock()
	if err := s.conflict(x.Address); err != nil {
		lock.Unlock()
		return err
	}
	x, _ = s.in.reg.Put(x) // assigns the handle
	s.in.state(x.ID).renewedAt = s.in.cfg.Eval.Now()
	lock.Unlock()
	err := s.in.cfg.Persist(ctx, x)
	defer s.lock().Unlock()
	if err != nil {
		s.in.reg.Remove(x.ID)
		delete(s.in.instances, x.ID)
		if errors.Is(err, ownership.ErrTaken) {
			return err
		}
		return errcode.New(errcode.Unavailable, "register again", "cannot store the registration: %w", err)
	}
	s.in.put(x)
	return nil
}

// Conflict returns an error if an instance of another source has the address.
func (s *sink) Conflict(address string) error {
	defer s.lock().Unlock()
	return s.conflict(address)
}

func (s *sink) conflict(address string) error {
	for x := range s.in.reg.All() {
		if x.Address == address && !x.Gone && x.Source != s.name {
			return errcode.New(errcode.Invalid, "use another address",
				"address %s (instance %s of %s) is already registered as a %s endpoint", address, x.ID, x.Service, x.Source)
		}
	}
	return nil
}
