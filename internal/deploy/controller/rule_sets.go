package controller

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// ruleSets holds the compiled HTTPRoutes and GRPCRoutes in the forms in which they are published. It is guarded
// by storeCache.mu.
type ruleSets struct {
	entries   map[string]routing.Route         // of the route table, by set
	parents   map[string][]string              // by set
	attached  map[string]map[string]*rules.Set // by service and set
	published map[string]string                // view.Attributes.Rules, by service; filled on demand
	sticky    map[string][]string              // by set, the back ends of its rules with session affinity, if any
	deletedAt map[string]time.Time             // for the empty sets that stand for a deleted route
	// These tell which built-in names the public listeners may protect; see rules.Guards.
	public   map[string]*rules.Set      // by name
	backends map[string]map[string]bool // by service and public set, whether a rule with protection leads there
	closed   map[string]*rules.Set      // by name, the public sets that restrict clients
	// recompile is Config.RecompileRoute.
	recompile func(set string, documents []store.Document) *rules.Set
}

func newRuleSets() *ruleSets {
	return &ruleSets{
		entries: map[string]routing.Route{}, parents: map[string][]string{}, attached: map[string]map[string]*rules.Set{},
		published: map[string]string{}, public: map[string]*rules.Set{}, backends: map[string]map[string]bool{},
		closed: map[string]*rules.Set{}, sticky: map[string][]string{}, deletedAt: map[string]time.Time{},
	}
}

// load replaces the sets with those among all documents.
func (rs *ruleSets) load(documents []store.Document, stale *staleRoutes) {
	gone := maps.Clone(rs.parents)
	for _, d := range documents {
		if d.Kind == rules.Kind.Name {
			delete(gone, d.Name)
			if !rs.put(d, stale) && rs.entries[d.Name].Rules == unreadableRules && rs.recompile != nil {
				rs.describeUnreadable(d, rs.recompile(d.Name, documents))
			}
		}
	}
	for name := range gone {
		rs.remove(name, stale)
	}
}

// unreadableRules is not valid, so a gateway keeps the rules that it has. To omit the entry would end their
// protection.
const unreadableRules = "the stored record is corrupt"

// describeUnreadable adds what a corrupt record should hold, unless that is nil, to its entry. The entry stays invalid,
// but a gateway without previous rules can now refuse the requests that the set protects.
func (rs *ruleSets) describeUnreadable(d store.Document, s *rules.Set) {
	if s != nil {
		rs.entries[d.Name] = invalidEntry(d, rules.Encode(s), unreadableRules)
	}
}

// invalidEntry returns an entry with encoded rules that gateways reject, and whose error names the cause.
func invalidEntry(d store.Document, encoded, cause string) routing.Route {
	return routing.Route{Service: d.Name, Sequence: d.Version, Rules: strings.Replace(encoded, "{", `{"`+cause+`":true,`, 1)}
}

// deletedRulesRetention is how long a gateway can be absent and still learn that a route was deleted, and not
// lost in a restore.
const deletedRulesRetention = 30 * 24 * time.Hour

// forgetDeletedRules removes the records of routes that were deleted long ago.
func (m *membership) forgetDeletedRules(ctx context.Context) {
	if writes := m.cache.expiredRuleSets(); len(writes) > 0 {
		m.warn(ctx, ignoreError(m.writer.commit(ctx, writes...), saga.ErrStale), "cannot remove the records of deleted routes")
	}
}

// expiredRuleSets returns the deletions of up to maxBatchSize empty sets that are older than [deletedRulesRetention].
func (sc *storeCache) expiredRuleSets() (writes []any) {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	for name, at := range sc.rules.deletedAt {
		if time.Since(at) > deletedRulesRetention && len(writes) < maxBatchSize {
			writes = append(writes, deleteDoc(rules.Kind, name, sc.rules.entries[name].Sequence))
		}
	}
	return writes
}

// put adds or replaces a set, and reports whether it is valid. A corrupt record keeps its last valid value.
func (rs *ruleSets) put(d store.Document, stale *staleRoutes) bool {
	sets, err := rules.Decode("[" + string(d.Body) + "]")
	if err != nil || len(sets) != 1 || sets[0].Name != d.Name {
		if _, known := rs.parents[d.Name]; !known {
			rs.parents[d.Name], rs.entries[d.Name] = nil, routing.Route{Service: d.Name, Sequence: d.Version, Rules: unreadableRules}
			stale.gateways.add(d.Name)
		}
		return false
	}
	rs.remove(d.Name, stale)
	s := *sets[0]
	rs.parents[s.Name] = s.Services
	for _, r := range s.Rules {
		for i := 0; r.Affinity != nil && i < len(r.Backends); i++ {
			rs.sticky[s.Name] = append(rs.sticky[s.Name], r.Backends[i].Service)
		}
	}
	if len(s.Rules) == 0 && s.Lost == "" {
		rs.deletedAt[s.Name] = time.Unix(0, s.Created)
	}
	if s.Lost != "" { // the gateways that have the route keep it, and the others refuse what it protects
		rs.entries[s.Name] = invalidEntry(d, s.Lost, rules.LostMarker)
		stale.gateways.add(s.Name)
	} else if forGateways := s; len(s.Listeners) > 0 || len(s.Rules) == 0 { // an empty set replaces an orphan
		forGateways.Services = nil
		rs.entries[s.Name] = routing.Route{Service: s.Name, Sequence: d.Version, Rules: rules.Encode(&forGateways)}
		stale.gateways.add(s.Name)
	}
	if slices.Contains(s.Listeners, rules.HTTP) || slices.Contains(s.Listeners, rules.HTTPS) {
		rs.public[s.Name] = sets[0]
		rs.indexPublic(sets[0], 1, stale)
	}
	s.Hosts = s.CallerHosts()
	for _, service := range sets[0].Services {
		if s.Listeners, s.Services, s.Lost = nil, []string{service}, ""; rs.attached[service] == nil {
			rs.attached[service] = map[string]*rules.Set{}
		}
		rs.attached[service][s.Name] = new(s)
		delete(rs.published, service)
		stale.discovery.add(service)
	}
	return true
}

// indexPublic adds a set to rs.backends and rs.closed if delta is 1, and removes it if that is -1.
func (rs *ruleSets) indexPublic(s *rules.Set, delta int, stale *staleRoutes) {
	for i := range s.Rules {
		for b := range s.Rules[i].Destinations() {
			sets := rs.backends[b.Service]
			if sets == nil {
				sets = map[string]bool{}
			}
			if sets[s.Name] = sets[s.Name] || s.Rules[i].Protection != nil; delta < 0 {
				delete(sets, s.Name)
			}
			if rs.backends[b.Service] = sets; len(sets) == 0 {
				delete(rs.backends, b.Service)
			}
			stale.discovery.add(b.Service)
		}
	}
	if slices.ContainsFunc(s.Rules, func(r rules.Rule) bool { return r.Protection.Restricts() }) {
		if rs.closed[s.Name] = s; delta < 0 {
			delete(rs.closed, s.Name)
		}
		stale.discovery = nil // any service may share its host names
	}
}

func (rs *ruleSets) remove(name string, stale *staleRoutes) {
	if _, found := rs.entries[name]; found {
		stale.gateways.add(name)
	}
	for _, service := range rs.parents[name] {
		if delete(rs.attached[service], name); len(rs.attached[service]) == 0 {
			delete(rs.attached, service)
		}
		delete(rs.published, service)
		stale.discovery.add(service)
	}
	if s := rs.public[name]; s != nil {
		rs.indexPublic(s, -1, stale)
	}
	delete(rs.public, name)
	delete(rs.sticky, name)
	delete(rs.deletedAt, name)
	delete(rs.entries, name)
	delete(rs.parents, name)
}

// hasAffinity reports whether a rule with session affinity sends requests to the service.
func (rs *ruleSets) hasAffinity(service string) bool {
	for _, backends := range rs.sticky {
		if slices.Contains(backends, service) {
			return true
		}
	}
	return false
}

// attachedRules returns the encoded sets that a service's callers apply.
func (sc *storeCache) attachedRules(service string) string {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	rs := sc.rules
	if sets := rs.attached[service]; len(sets) > 0 && rs.published[service] == "" {
		rs.published[service] = rules.Encode(slices.SortedFunc(maps.Values(sets), func(a, b *rules.Set) int { return cmp.Compare(a.Name, b.Name) })...)
	}
	return rs.published[service]
}

// isGuarded reports whether the public listeners enforce a rule's protection on the built-in names of a service,
// given its own host names.
func (sc *storeCache) isGuarded(service string, hostNames []string) bool {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	rs := sc.rules
	var sets []*rules.Set
	for name, protected := range rs.backends[service] {
		if protected {
			return true
		} else if rs.closed[name] == nil {
			sets = append(sets, rs.public[name])
		}
	}
	for _, name := range hostNames {
		if host, path := naming.CutPath(name); path != "" {
			sets = append(sets, rules.PathSet(service, host, path))
		}
	}
	if len(rs.closed) == 0 || len(sets)+len(rs.backends[service]) == 0 {
		return false
	}
	return rules.Guards(slices.AppendSeq(sets, maps.Values(rs.closed)))[service] != nil
}
