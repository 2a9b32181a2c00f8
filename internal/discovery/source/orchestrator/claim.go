package orchestrator

import (
	"errors"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// maxClaimsPerCommit limits how many service names one transaction claims.
const maxClaimsPerCommit = 50

// claim binds a service's name to the first origin that reported it, where the service's list of sources
// leaves that open. An origin is written SOURCE or SOURCE/NAMESPACE. Only an operator changes a binding:
// an object that is missing may be about to be recreated.
type claim struct {
	Service string `json:"service"`
	// Source has the name of a service that lists no sources. The ownership record exists with it.
	Source string `json:"source,omitempty"`
	// Namespaces holds the bound namespaces, by source. A source that is listed without a namespace keeps
	// those that it has, or gets the first one that declares the service.
	Namespaces map[string][]string `json:"namespaces,omitempty"`
	// FormerOwner is the kind of workload, such as ownership.Lease, that has or had the name. No source
	// inherits the name when that workload is gone.
	FormerOwner string `json:"formerOwner,omitempty"`
}

// isVacant reports whether a claim keeps no source from the name.
func isVacant(c table.Row[claim]) bool {
	return c.Value.Source == "" && c.Value.FormerOwner == "" && c.Err == nil
}

// origins returns the sorted origins that may provide the instances of a service that has the given list.
func (c claim) origins(listed policy.Sources) (out []string) {
	if !listed.Declared() {
		listed.List = []policy.Source{{Orchestrator: c.Source}}
	}
	for _, x := range listed.List {
		if x.Namespace != "" {
			out = append(out, x.Orchestrator+"/"+x.Namespace)
		} else if x.Orchestrator != "" {
			out = append(out, originsOf(x.Orchestrator, c.Namespaces[x.Orchestrator])...)
		}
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

// withList returns the claim of a service that now has the given list. It remembers the namespaces that
// the list names, so that a later list which omits them does not pass the name to another.
func (c claim) withList(service string, next policy.Sources) claim {
	if c.Service, c.Source = service, ""; isOrchestrated(next) {
		c.FormerOwner = ""
	}
	named := map[string][]string{}
	for _, x := range next.List {
		named[x.Orchestrator] = append(named[x.Orchestrator], x.Namespace)
	}
	for name, namespaces := range named {
		if !slices.Contains(namespaces, "") {
			c = c.withNamespaces(name, sortedSet(namespaces))
		}
	}
	return c
}

func isOrchestrated(s policy.Sources) bool { return s.Has(policy.KubernetesSource, policy.AWSSource) }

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

// updateClaims binds the free names that sources report. It reports whether it committed anything.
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
	planned := map[string]bool{}
	mayPlan := func(service string) bool { return !planned[service] && len(planned) < maxClaimsPerCommit }
	put := func(service string, c claim) {
		planned[service], c.Service = true, service
		records.Put(&tx, kindClaim, service, t.claims[service].Version, c)
	}
	for _, name := range slices.Sorted(maps.Keys(t.watchers)) {
		w := t.watchers[name]
		for service, sc := range w.scopes {
			if !mayPlan(service) || !t.needsClaim(w, sc) {
				continue
			}
			c := t.claims[service].Value
			owner, owned := t.owners[service]
			if !owned {
				c = claim{Service: service, Source: name}
			} else if !t.allows(w, service) {
				c.FormerOwner = owner.Value.Source
				put(service, c)
				continue
			}
			if namespaces := sc.report.Namespaces; len(namespaces) > 0 {
				c = c.withNamespaces(name, namespaces[:1])
			}
			if owned {
				put(service, c)
			} else {
				planned[service] = true
				free = append(free, table.Row[claim]{Value: c, Version: t.claims[service].Version})
			}
		}
	}
	for service, owner := range t.owners {
		// Nobody deletes a registered service. Its ownership record only lapses while it has no instances.
		if owner.Value.Source == ownership.Lease && isVacant(t.claims[service]) && mayPlan(service) {
			put(service, claim{FormerOwner: ownership.Lease})
		}
	}
	return tx, free
}

// needsClaim reports whether a source declares a name that has no claim, or one that lacks a namespace.
func (t *term) needsClaim(w *watcher, sc *scope) bool {
	c := t.claims[sc.service]
	switch {
	case !sc.isAnnotated() || !t.isAdopted(sc.service):
		return false
	case !t.allows(w, sc.service):
		return isVacant(c) && !isOrchestrated(t.declared.Sources[sc.service])
	}
	open := slices.ContainsFunc(w.selections.Of(sc.service).Sources, func(x policy.Source) bool { return x.Namespace == "" })
	return open && len(sc.report.Namespaces) > 0 && len(c.Value.Namespaces[w.name]) == 0
}

// allows reports whether a source may provide a service's instances.
func (t *term) allows(w *watcher, service string) bool {
	if t.declared.Sources[service].Declared() {
		return len(w.selections[service].Sources) > 0
	}
	return t.claims[service].Value.Source == w.name
}

// isAdopted reports whether the term follows the stored list of a service's sources. Until the next tick
// makes it do so, the service's claim belongs to another list, and must not be applied.
func (t *term) isAdopted(service string) bool {
	return t.loaded && !t.declared.Unreadable[service] &&
		reflect.DeepEqual(table.Get(t.snapshot, policy.KindSources, service).Value, t.declared.Sources[service])
}
