package controller

import (
	"cmp"
	"maps"
	"slices"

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
	guards    map[string][]string              // by set, the services whose built-in names it protects; see rules.Guards
	guarded   map[string]int                   // by service, the number of such sets
}

func newRuleSets() *ruleSets {
	return &ruleSets{
		entries: map[string]routing.Route{}, parents: map[string][]string{}, attached: map[string]map[string]*rules.Set{},
		published: map[string]string{}, guards: map[string][]string{}, guarded: map[string]int{},
	}
}

// load replaces the sets with those among all documents.
func (rs *ruleSets) load(documents []store.Document, stale *staleRoutes) {
	gone := maps.Clone(rs.parents)
	for _, d := range documents {
		if d.Kind == rules.Kind.Name {
			delete(gone, d.Name)
			rs.put(d, stale)
		}
	}
	for name := range gone {
		rs.remove(name, stale)
	}
}

// unreadableRules is not valid, so a gateway keeps the rules that it has. To omit the entry would end their
// protection.
const unreadableRules = "the stored record is corrupt"

// put adds or replaces a set. A corrupt record keeps its last valid value.
func (rs *ruleSets) put(d store.Document, stale *staleRoutes) {
	sets, err := rules.Decode("[" + string(d.Body) + "]")
	if err != nil || len(sets) != 1 || sets[0].Name != d.Name {
		if _, known := rs.parents[d.Name]; !known {
			rs.parents[d.Name], rs.entries[d.Name] = nil, routing.Route{Service: d.Name, Sequence: d.Version, Rules: unreadableRules}
			stale.gateways.add(d.Name)
		}
		return
	}
	rs.remove(d.Name, stale)
	s := *sets[0]
	rs.parents[s.Name] = s.Services
	if forGateways := s; len(s.Listeners) > 0 || len(s.Rules) == 0 { // an empty set replaces an orphan
		forGateways.Services = nil
		rs.entries[s.Name] = routing.Route{Service: s.Name, Sequence: d.Version, Rules: rules.Encode(&forGateways)}
		stale.gateways.add(s.Name)
	}
	if slices.Contains(s.Listeners, rules.HTTP) || slices.Contains(s.Listeners, rules.HTTPS) {
		for service := range rules.Guards(sets) {
			rs.guards[s.Name] = append(rs.guards[s.Name], service)
			rs.guarded[service]++
			stale.discovery.add(service)
		}
	}
	for _, service := range sets[0].Services {
		if s.Listeners, s.Services = nil, []string{service}; rs.attached[service] == nil {
			rs.attached[service] = map[string]*rules.Set{}
		}
		rs.attached[service][s.Name] = new(s)
		delete(rs.published, service)
		stale.discovery.add(service)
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
	for _, service := range rs.guards[name] {
		if rs.guarded[service]--; rs.guarded[service] == 0 {
			delete(rs.guarded, service)
		}
		stale.discovery.add(service)
	}
	delete(rs.guards, name)
	delete(rs.entries, name)
	delete(rs.parents, name)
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

// isGuarded reports whether the public listeners enforce a rule's protection on the service's built-in names.
func (sc *storeCache) isGuarded(service string) bool {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	return sc.rules.guarded[service] > 0
}
