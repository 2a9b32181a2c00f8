package restore

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/view"
)

// Gateways are believed for a limited time, because a compromised one could otherwise close any service whenever it likes.
const (
	restoreTrust = 30 * 24 * time.Hour // after a restore
	copyTrust    = 24 * time.Hour      // after an election, about a store that was replaced with an earlier copy
)

// Phase is the part of a restore that needs a leader. It is a component of the control plane.
type Phase struct {
	DB      *table.DB
	Elector *leader.Elector

	term     leader.Local[term]
	amending sync.Mutex
}

type term struct {
	*leader.Term
	start time.Time
}

// Lead implements [leader.Component].
func (p *Phase) Lead(t *leader.Term) { p.term.Set(t, &term{t, time.Now()}) }

// standing says what a gateway's route table can tell about the store.
type standing int

const (
	known   standing = iota // the store has everything that the table has
	foreign                 // it comes from another store, and tells only who had which address
	equal                   // it has no change since the backup, and vouches for what it serves
	ahead                   // it has changes that the store has lost
)

// witness is a gateway's standing, and the point at which the store's present history began.
type witness struct {
	standing standing
	commit   uint64
	since    time.Time
}

// leadership is the state of a term against which gateways are judged.
type leadership struct {
	epoch       view.Epoch
	firstCommit uint64
	start       time.Time
}

// judge returns what a connecting gateway knows.
func judge(g routing.GatewayState, l leadership, s survey, now time.Time) witness {
	v, epoch := g.Serving, l.epoch
	order := g.Epoch.Compare(epoch)
	precedesRestore := v.Epoch >= s.Backup.Epoch && v.Epoch <= s.AskThrough && now.Sub(s.At) < restoreTrust
	ofOtherLeader := v.Epoch != epoch.Number || order == view.Conflicting
	beyondStore := order == view.Newer || ofOtherLeader && v.Counter >= l.firstCommit
	switch {
	case v.IsZero():
		return witness{standing: known}
	case v.Incarnation != epoch.Incarnation:
		return witness{standing: foreign}
	case precedesRestore && v.Epoch == s.Backup.Epoch && v.Counter <= s.Backup.Counter:
		return witness{equal, s.Backup.Counter, s.At}
	case precedesRestore:
		return witness{ahead, s.Backup.Counter, s.At}
	case v.Epoch <= s.Epoch: // the restore has accounted for it
		return witness{standing: known}
	case beyondStore && now.Sub(l.start) < copyTrust:
		return witness{ahead, l.firstCommit, l.start}
	}
	return witness{standing: known}
}

// Inspect amends the store with the routes that a connecting gateway serves, if those may have changes that the store has
// lost. The gateway must get no route table until it has succeeded. Nothing is taken from a gateway but restrictions,
// and its word that what the backup allows still applies.
func (p *Phase) Inspect(ctx context.Context, g routing.GatewayState, served func() ([]routing.Route, error)) error {
	t, err := p.term.Await(ctx, p.Elector)
	if err != nil {
		return err
	}
	w := judge(g, leadership{t.Epoch(), t.FirstCommit, t.start}, table.Get(t.Snapshot(), kindSurvey, apikind.Singleton).Value, time.Now())
	if w.standing == known {
		return nil
	}
	routes, err := served()
	if err != nil || len(routes) == 0 {
		return err
	}
	p.amending.Lock()
	defer p.amending.Unlock()
	for {
		err := t.amend(ctx, w, routes)
		if err == nil {
			return nil
		}
		if store.AsConflict(err) == nil {
			return fmt.Errorf("cannot keep the restrictions that gateway %s has: %w", g.Name, err)
		}
	}
}

// amend commits the changes that a gateway's routes call for, and waits until the route table has them.
func (t *term) amend(ctx context.Context, w witness, routes []routing.Route) error {
	stored := documents{}
	for _, k := range reachKinds {
		docs, _, err := t.Reader().List(ctx, store.Query{Kind: k.String()})
		if err != nil {
			return err
		}
		for _, d := range docs {
			stored.add(d)
		}
	}
	a := &amendment{docs: stored.clone(), now: time.Now()}
	a.followGateway(w, routes)
	if writes := a.docs.writesSince(stored); len(writes) > 0 {
		if err := t.Commit(ctx, writes); err != nil {
			return err
		}
	}
	_, sequence, err := t.Reader().List(ctx, store.Query{Kind: kindSurvey.Name})
	if err != nil {
		return err
	}
	return t.WaitIndexed(ctx, sequence)
}

// followGateway applies the routes that a gateway serves.
func (a *amendment) followGateway(w witness, routes []routing.Route) {
	services := map[string]reach{}
	var sets []*rules.Set
	for _, r := range routes {
		decoded, _ := rules.Decode(r.Rules) // an invalid one has no sets
		switch {
		case r.Rules == "" && !r.Deleted:
			services[r.Service] = reachOfRoute(r)
			if w.standing == ahead {
				a.keepPaths(w, r)
			}
		case len(decoded) == 1 && decoded[0].Name == r.Service && (holder{name: r.Service}).isRoute():
			sets = append(sets, decoded[0])
			if w.standing == ahead {
				a.keepStricterRules(w, r, decoded[0])
			}
		}
	}
	holders := holdersOf(services, sets)
	if w.standing == foreign {
		a.reserve(holders)
		return
	}
	unchanged := func(name string) bool { // since the restore
		d, _ := get(a.docs, service.KindDesired, name)
		return !d.At.After(w.since) && a.docs.version(policy.KindExposure, name) <= w.commit
	}
	if w.standing == ahead {
		a.narrowServices(reachOfServices(a.docs), services, holders, unchanged)
		a.removeDeletedRoutes(w, sets, services)
		a.reserve(holders)
	}
	now := reachOfServices(a.docs)
	edit(a.docs, policy.KindHold, apikind.Singleton, func(h *policy.Hold) {
		h.Services = slices.DeleteFunc(h.Services, func(name string) bool { return services[name].public || !now[name].public })
	})
	if len(a.kept) > 0 {
		s, _ := get(a.docs, kindSurvey, apikind.Singleton)
		s.Kept, s.KeptAt = append(s.Kept, a.kept...), a.now
		put(a.docs, kindSurvey, apikind.Singleton, s)
	}
}

// removeDeletedRoutes removes the restored routes that a gateway no longer serves, if that is stricter.
func (a *amendment) removeDeletedRoutes(w witness, served []*rules.Set, services map[string]reach) {
	deleted := &rules.Set{}
	for _, restored := range storedRules(a.docs) {
		isServed := slices.ContainsFunc(served, func(s *rules.Set) bool { return s.Name == restored.Name && len(s.Rules) > 0 })
		if isServed || restored.Lost != "" || a.docs.version(rules.Kind, restored.Name) > w.commit {
			continue
		}
		if laterRouteWins(restored, deleted) && !deletedWithItsServices(restored, deleted, services) {
			a.takeRoute(documents{}, restored.Name)
		}
	}
}

// keepStricterRules sets [rules.Set.Lost] if a gateway's version of a route is stricter than the store's, unless an
// operator has written the route since, or another gateway had a later version.
func (a *amendment) keepStricterRules(w witness, r routing.Route, served *rules.Set) {
	stored, _ := get(a.docs, rules.Kind, r.Service)
	written := a.docs.version(rules.Kind, r.Service) > w.commit
	answered := written && stored.Written >= w.since.UnixNano()
	outdated := stored.Lost != "" && r.Sequence <= rules.KeptSequence(stored.Lost)
	narrower := !written && len(served.Rules) > 0 && laterRouteWins(&stored, served)
	if answered || outdated || keepsProtection(served, &stored) && !narrower {
		return
	}
	served.Kept = r.Sequence
	withoutProtection := rules.Encode(&rules.Set{Name: r.Service, Kept: r.Sequence})
	stored.Name, stored.Lost = r.Service, cmp.Or(rules.DenyProtected(rules.Encode(served)), withoutProtection)
	put(a.docs, rules.Kind, r.Service, stored)
}

// keepPaths gives a service the paths that a gateway enforces, unless its policy has been written since. They cannot replace
// the store's, because a gateway may only restrict. If both have some, the service becomes private instead.
func (a *amendment) keepPaths(w witness, r routing.Route) {
	p, readable := get(a.docs, policy.Kind, r.Service)
	corrupt := !readable && a.docs.has(policy.Kind, r.Service)
	written := a.docs.version(policy.Kind, r.Service) > w.commit
	if corrupt || written || !losesPaths(p, r) {
		return
	}
	hadPaths := len(p.Paths) > 0
	if p.Paths = rules.DecodePaths(r.Paths); hadPaths || p.Validate() != nil {
		a.makePrivate(r.Service)
		return
	}
	put(a.docs, policy.Kind, r.Service, p)
	a.keep("service/"+r.Service, "keeps its later paths")
}

func losesPaths(p policy.Policy, served routing.Route) bool {
	return served.Paths != "" && served.Paths != p.Paths.Encode()
}
