package inventory

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
)

// sink implements [source.Sink] for one source.
type sink struct {
	feed    *Feed
	name    registry.Source
	traits  source.Traits
	refresh func() // set before started is closed
	started chan struct{}
}

func (s *sink) Start(refresh func()) {
	s.refresh = refresh
	close(s.started)
}

func (s *sink) CountUnauthorized() { s.feed.cfg.Discarded.Add(evidence.IdentityMismatch, 1) }

func (s *sink) Declarations() *source.Declarations { return s.feed.cfg.Declarations() }

// forRunning calls visit with each instance that is not gone, of the sources that match. The calls do not overlap.
func (s *sink) forRunning(match func(registry.Source) bool, visit func(*registry.Instance)) {
	for _, shard := range s.feed.cfg.Shards {
		shard.Do(func(inv *Inventory) {
			for _, sc := range inv.scopes {
				for i := 0; i < len(sc.instances) && match(sc.source); i++ {
					if !sc.instances[i].Gone {
						visit(sc.instances[i])
					}
				}
			}
		})
	}
}

func (s *sink) isOther(name registry.Source) bool { return name != s.name }

func (s *sink) Instances() (out []registry.Instance) {
	s.forRunning(func(name registry.Source) bool { return name == s.name }, func(x *registry.Instance) { out = append(out, *x) })
	slices.SortFunc(out, func(a, b registry.Instance) int { return cmp.Compare(a.ID, b.ID) })
	return out
}

func (s *sink) Registered(scope string) int {
	s.feed.mu.Lock()
	defer s.feed.mu.Unlock()
	return int(s.feed.scope(scopeID{s.name, scope}).registered.Load())
}

func (s *sink) SetListings(listings ...source.Listing) {
	s.feed.mu.Lock()
	defer s.feed.mu.Unlock()
	b := s.feed.newBatch()
	for _, l := range listings {
		b.addListing(s.feed.scope(scopeID{s.name, l.Scope}), &l)
	}
	b.post()
}

func (s *sink) Forget(scope string) {
	s.feed.mu.Lock()
	defer s.feed.mu.Unlock()
	s.feed.scope(scopeID{s.name, scope}).listing.Store(nil)
}

func (s *sink) Update(e source.Event) {
	if e.Source = s.name; !e.Gone {
		if e.NumericID = s.feed.cfg.Index.Claim(&e.Instance.Instance); e.NumericID == 0 {
			return
		}
	}
	f, shard := s.feed, s.feed.shardOf(e.Service)
	f.mu.Lock()
	sc := f.scope(scopeOf(&e.Instance.Instance))
	sc.diverged, sc.shards = true, sc.shards|1<<shard
	f.mu.Unlock()
	f.cfg.Shards[shard].Do(func(inv *Inventory) { inv.applyEvent(sc, e) })
}

// withInstance calls f on the shard that owns an instance, unless the instance is unknown.
func (s *sink) withInstance(id string, f func(*Inventory, *registry.Instance)) {
	if e, known := s.feed.cfg.Index.Get(id); known {
		s.feed.cfg.Shards[s.feed.shardOf(e.Service)].Do(func(inv *Inventory) {
			if x := inv.cfg.Eval.Instance(e.NumericID); x != nil {
				f(inv, x)
			}
		})
	}
}

func (s *sink) ReportReadiness(scope, id string, r source.Readiness) {
	s.withInstance(id, func(inv *Inventory, x *registry.Instance) {
		switch {
		case x.Gone:
		case scopeOf(x) != scopeID{s.name, scope}:
			s.CountUnauthorized()
		default:
			inv.setReadiness(x, r, nil)
		}
	})
}

func (s *sink) PortEvidence(id string) (reached, refused bool) {
	s.withInstance(id, func(inv *Inventory, x *registry.Instance) {
		reached, refused = inv.cfg.Eval.State(x.NumericID).RecentConnections(inv.cfg.Eval.Now())
	})
	return reached, refused
}

func (s *sink) Serves(id string) (serves bool) {
	s.withInstance(id, func(inv *Inventory, x *registry.Instance) {
		state := inv.cfg.Eval.State(x.NumericID)
		reached, _ := state.RecentConnections(inv.cfg.Eval.Now())
		serves = reached && state.InRotation()
	})
	return serves
}

func (s *sink) Create(ctx context.Context, x registry.Instance) error {
	if err := s.Conflict(x.Address); err != nil {
		return err
	}
	x.Source = s.name
	x = withGroup(x, s.Declarations())
	x.NumericID = s.feed.cfg.Index.Claim(&x)
	if err := s.feed.cfg.Persist(ctx, x); err != nil {
		if s.feed.cfg.Index.Remove(x.ID); errors.Is(err, ownership.ErrTaken) {
			return err
		}
		return errcode.New(errcode.Unavailable, "register again", "cannot store the registration: %w", err)
	}
	s.Update(source.Event{Instance: source.Instance{Instance: x}})
	return nil
}

func (s *sink) Conflict(address string) (err error) {
	s.forRunning(s.isOther, func(x *registry.Instance) {
		isURL := x.Source == registry.Static && strings.Contains(x.Address, "://")
		if x.Address == address || isURL && registry.HostPort(x.Address) == address {
			// The registrant may not be allowed to know which service has the address.
			err = errcode.New(errcode.Invalid, "use another address",
				"address %s is already an endpoint of a %s service", address, ownership.DescribeSource(string(x.Source)))
		}
	})
	return err
}

func (s *sink) Deployed(addresses map[string]bool) map[string]bool {
	taken := map[string]bool{}
	s.forRunning(s.isOther, func(x *registry.Instance) {
		if (x.Source == registry.Host || x.Ephemeral) && x.Listening && addresses[x.Address] {
			taken[x.Address] = true
		}
	})
	return taken
}
