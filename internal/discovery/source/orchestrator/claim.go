package orchestrator

import (
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// maxClaimsPerCommit limits how many service names one transaction claims or releases.
const maxClaimsPerCommit = 50

// claim binds a service's name to the origins that may provide its instances. An origin is written
// SOURCE or SOURCE/NAMESPACE. Only an operator changes a binding: an object that is missing may be
// about to be recreated.
//
// A claim with Sources exists together with the ownership record that reserves the name. One with
// neither Sources nor FormerOwner was released by an operator, and is deleted with the last instance.
type claim struct {
	Service string   `json:"service"`
	Sources []string `json:"sources"` // origins, sorted
	// Namespaces holds the bound namespaces, by source. A source that is listed without a namespace keeps
	// those that it has, or gets the first one that declares the service.
	Namespaces map[string][]string `json:"namespaces,omitempty"`
	// Declared is true if an operator set Sources. Otherwise the only source was the first to report the name.
	Declared bool `json:"declared,omitempty"`
	// FormerOwner is the kind of workload, such as ownership.Lease, that has or had the name. No source
	// inherits the name when that workload is gone.
	FormerOwner string `json:"formerOwner,omitempty"`
}

func (c claim) isReleased() bool {
	return c.Service != "" && len(c.Sources) == 0 && c.FormerOwner == ""
}

// hasSource reports whether the name is bound to the source, in any namespace.
func (c claim) hasSource(name string) bool {
	return slices.ContainsFunc(c.Sources, func(origin string) bool { return sourceOfOrigin(origin) == name })
}

// origins returns the sorted origins to which the name is bound, with their namespaces.
func (c claim) origins() (out []string) {
	for _, origin := range c.Sources {
		name := sourceOfOrigin(origin)
		out = append(out, originsOf(name, c.Namespaces[name])...)
	}
	return sortedSet(out)
}

// withNamespaces returns a copy of c that binds the given namespaces of a source.
func (c claim) withNamespaces(name string, namespaces []string) claim {
	all := map[string][]string{}
	maps.Copy(all, c.Namespaces)
	all[name], c.Namespaces = namespaces, all
	return c
}

func sourceOfOrigin(origin string) string {
	name, _, _ := strings.Cut(origin, "/")
	return name
}

func originsOf(name string, namespaces []string) (out []string) {
	if len(namespaces) == 0 {
		return []string{name}
	}
	for _, namespace := range namespaces {
		out = append(out, name+"/"+namespace)
	}
	return out
}

func sortedSet(s []string) []string { return slices.Compact(slices.Sorted(slices.Values(s))) }

// redeclare returns the claim that replaces old. providers are the origins that have instances now.
func redeclare(old claim, service string, origins, providers []string) (_ claim, changed bool, _ error) {
	next := claim{Service: service, Sources: sortedSet(origins), Namespaces: old.Namespaces, Declared: len(origins) > 0}
	if !next.Declared {
		next.Sources = providers
	}
	named := map[string][]string{}
	for _, origin := range next.Sources {
		if name, namespace, ok := strings.Cut(origin, "/"); ok {
			named[name] = append(named[name], namespace)
		}
	}
	for name, namespaces := range named {
		if slices.Contains(next.Sources, name) {
			namespaces = append(namespaces, old.Namespaces[name]...)
		}
		next = next.withNamespaces(name, sortedSet(namespaces))
	}
	bound := next.origins()
	remains := func(origin string) bool { return slices.Contains(bound, origin) }
	switch {
	case next.Declared && old.Declared && slices.Equal(old.Sources, next.Sources):
		return old, false, nil
	case !next.Declared && !old.Declared && (len(providers) > 0 || old.Service == "" || old.isReleased()):
		return old, false, nil
	case !next.Declared && len(providers) > 1:
		return old, false, errcode.New(errcode.Invalid, "first keep only one, with: fairlead set "+service+" sources=SOURCE",
			"%s has instances from several sources: %s", service, strings.Join(providers, ", "))
	case !next.Declared:
		return next, true, nil
	case len(providers) > 0 && !slices.ContainsFunc(providers, remains):
		return old, false, errcode.New(errcode.Invalid, "list both the old and the new sources until the new instances are healthy",
			"cannot remove all instances of %s, which come from %s", service, strings.Join(providers, ", "))
	}
	return next, true, nil
}

// updateClaims binds the free names that sources report, and deletes the claims that operators have
// released. It reports whether it committed anything.
func (t *term) updateClaims() bool {
	t.storeMu.Lock()
	defer t.storeMu.Unlock()
	tx, free := t.planClaims()
	for _, c := range free {
		if t.logFailure("cannot claim service names", t.claimFreeName(&tx, c)) {
			return false
		}
	}
	return len(tx.Writes) > 0 && !t.logFailure("cannot claim service names", t.leader.Commit(t.ctx, tx.Writes))
}

// claimFreeName adds to tx the first claim of a name or, if an earlier service's settings still hold the
// name, the record of that collision.
func (t *term) claimFreeName(tx *records.Tx, c table.Row[claim]) error {
	name := c.Value.Service
	err := ownership.Claim(t.ctx, t.cfg.Store, tx, name, ownership.Orchestrator)
	if errors.Is(err, ownership.ErrTaken) {
		c.Value = claim{Service: name}
		if c.Value.FormerOwner, err = ownership.FormerOwner(t.ctx, t.cfg.Store, name); c.Value.FormerOwner == "" {
			return err // it has just been claimed, which the next reload shows
		}
	}
	records.Put(tx, kindClaim, name, c.Version, c.Value)
	return err
}

// planClaims returns the changes to claims, and separately the claims of names that have no owner.
func (t *term) planClaims() (tx records.Tx, free []table.Row[claim]) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.loaded {
		return tx, nil
	}
	used, planned := map[string]bool{}, map[string]bool{}
	mayPlan := func(service string) bool { return !planned[service] && len(planned) < maxClaimsPerCommit }
	put := func(c claim) {
		planned[c.Service] = true
		records.Put(&tx, kindClaim, c.Service, t.claims[c.Service].Version, c)
	}
	for _, name := range slices.Sorted(maps.Keys(t.watchers)) {
		for service, sc := range t.watchers[name].scopes {
			used[service] = used[service] || sc.listed || sc.restored > 0
			if !mayPlan(service) || !t.needsClaim(name, sc) {
				continue
			}
			c := t.claims[service].Value
			owner, owned := t.owners[service]
			if !owned {
				c = claim{Service: service, Sources: []string{name}}
			} else if !c.hasSource(name) {
				put(claim{Service: service, FormerOwner: owner.Value.Source})
				continue
			}
			if namespaces := sc.report.Namespaces; len(namespaces) > 0 {
				c = c.withNamespaces(name, namespaces[:1])
			}
			if owned {
				put(c)
			} else {
				planned[service] = true
				free = append(free, table.Row[claim]{Value: c, Version: t.claims[service].Version})
			}
		}
	}
	for service, owner := range t.owners {
		// Nobody deletes a registered service. Its ownership record only lapses while it has no instances.
		if _, claimed := t.claims[service]; !claimed && owner.Value.Source == ownership.Lease && mayPlan(service) {
			put(claim{Service: service, FormerOwner: ownership.Lease})
		}
	}
	for service, c := range t.claims {
		if c.Value.isReleased() && !used[service] && mayPlan(service) {
			planned[service] = true
			tx.Delete(kindClaim, service, c.Version)
			tx.Add(ownership.Release(service), ownership.DeleteExport(service), ownership.DeleteOverrides(service))
		}
	}
	return tx, free
}

// needsClaim reports whether a source declares a name that has no claim, or one that lacks a namespace.
func (t *term) needsClaim(name string, sc *scope) bool {
	c, claimed := t.claims[sc.service]
	if !claimed {
		return sc.declared
	}
	return c.Value.hasSource(name) && len(sc.report.Namespaces) > 0 && len(c.Value.Namespaces[name]) == 0
}

// allows reports whether a source may provide a service's instances.
func (t *term) allows(name, service string) bool { return t.claims[service].Value.hasSource(name) }
