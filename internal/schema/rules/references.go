package rules

import (
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// References returns the sorted names of the set's parents, back ends, mirrors and authentication services.
func (s *Set) References() []string {
	names := slices.Clone(s.Services)
	for i := range s.Rules {
		for b := range s.Rules[i].Destinations() {
			names = append(names, b.Service)
		}
		if p := s.Rules[i].Protection; p != nil && p.ForwardAuth != nil && p.ForwardAuth.Service != "" {
			names = append(names, p.ForwardAuth.Service)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// CallerHosts returns the names to which the callers of s.Services limit the set, or nil for any name. If gateways
// apply the set too, its host names are theirs, and callers do not use them.
func (s *Set) CallerHosts() []string {
	if len(s.Listeners) > 0 {
		return nil
	}
	return s.Hosts
}

// Covers reports whether s has all of next's listeners, and matches every request that next does. It does not compare
// host names. It can return false for conditions that are equivalent but written differently.
func (s *Set) Covers(next *Set) bool {
	for i := range next.Rules {
		for _, m := range next.Rules[i].Matches {
			covers := func(r Rule) bool { return slices.ContainsFunc(r.Matches, m.coveredBy) }
			if !slices.ContainsFunc(s.Rules, covers) {
				return false
			}
		}
	}
	return !slices.ContainsFunc(next.Listeners, func(l Listener) bool { return !slices.Contains(s.Listeners, l) })
}

func (m Match) coveredBy(wider Match) bool {
	prefix := strings.TrimRight(wider.Path, "/")
	below := wider.PathType == Prefix && (prefix == "" || m.PathType != Regexp && strings.HasPrefix(m.Path+"/", prefix+"/"))
	return (below || m.PathType == wider.PathType && m.Path == wider.Path) && (wider.Method == "" || wider.Method == m.Method) &&
		containsFields(m.Headers, wider.Headers) && containsFields(m.Query, wider.Query)
}

func containsFields(all, some []Field) bool {
	for _, f := range some {
		if !slices.ContainsFunc(all, func(g Field) bool { return f.Name == g.Name && f.Value == g.Value && f.Regexp == g.Regexp }) {
			return false
		}
	}
	return true
}

// Forget removes a service and its default host name from s, which must not be shared, so that the name's next owner
// gets none of its requests or rules. A rule that the service authenticated then admits nobody. Forget reports
// whether s has changed.
func (s *Set) Forget(service string) (changed bool) {
	changed = slices.Contains(s.References(), service)
	if i := slices.Index(s.Hosts, naming.LocalHost(service)); i >= 0 && len(s.Listeners) > 0 {
		if s.Hosts, changed = slices.Delete(s.Hosts, i, i+1), true; len(s.Hosts) == 0 { // that would mean any host
			s.Listeners = nil
		}
	}
	s.Services = slices.DeleteFunc(s.Services, func(name string) bool { return name == service })
	for i := range s.Rules {
		r := &s.Rules[i]
		r.Backends = slices.DeleteFunc(r.Backends, func(b Backend) bool { return b.Service == service })
		r.Mirrors = slices.DeleteFunc(r.Mirrors, func(m Mirror) bool { return m.Service == service })
		if p := r.Protection; p != nil && p.ForwardAuth != nil && p.ForwardAuth.Service == service {
			p.ForwardAuth.Service = ""
		}
	}
	return changed
}
