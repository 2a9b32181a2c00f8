package restore

import (
	"path"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

// This file compares a setting of the backup with a later one. Each result allows nothing that the later one forbids.

// commonGrants returns what both lists allow, and whether that is less than restored.
func commonGrants(restored, later rbac.Grants) (both rbac.Grants, narrowed bool) {
	for _, g := range restored {
		if slices.ContainsFunc(later, func(other rbac.Grant) bool { return includes(other, g) }) {
			both = append(both, g)
			continue
		}
		narrowed = true
		for _, other := range later {
			part, exists := commonGrant(g, other)
			if exists && !slices.ContainsFunc(both, func(kept rbac.Grant) bool { return includes(kept, part) }) {
				both = append(both, part)
			}
		}
	}
	return both, narrowed
}

func includes(wider, g rbac.Grant) bool {
	part, exists := commonGrant(g, wider)
	return exists && part.String() == g.String()
}

func commonGrant(restored, later rbac.Grant) (both rbac.Grant, exists bool) {
	switch {
	case !later.Scoped():
		both = restored
	case !restored.Scoped():
		both = later
	default:
		both.Services = commonPatterns(restored.Services, later.Services, func(pattern, other string) bool {
			matched, _ := path.Match(pattern, other) // stored patterns are valid
			return matched
		})
		both.Owners = common(restored.Owners, later.Owners)
		both.Domains = common(restored.Domains, later.Domains)
		if len(both.Domains) == 0 { // that would allow every name that nobody has reserved
			both.Domains = later.Domains
		}
		if !both.Scoped() {
			return rbac.Grant{}, false
		}
	}
	rank := min(slices.Index(rbac.Roles(), restored.Role), slices.Index(rbac.Roles(), later.Role))
	if rank < 0 {
		return rbac.Grant{}, false
	}
	both.Role = rbac.Roles()[rank]
	if !both.Role.Has(rbac.DeployServices) {
		both.Domains = nil
	}
	return both, true
}

// commonPatterns returns the patterns of each list that the other list covers.
func commonPatterns(restored, later []string, covers func(pattern, other string) bool) (both []string) {
	covered := func(list []string, other string) bool {
		return slices.ContainsFunc(list, func(pattern string) bool { return covers(pattern, other) })
	}
	for _, pattern := range restored {
		if covered(later, pattern) {
			both = append(both, pattern)
		}
	}
	for _, pattern := range later {
		if covered(restored, pattern) && !covered(both, pattern) {
			both = append(both, pattern)
		}
	}
	return both
}

// stricterMode returns the mode that allows fewer callers.
func stricterMode(a, b authz.Mode) authz.Mode {
	order := []authz.Mode{authz.Allow, authz.Report, authz.Deny}
	if slices.Index(order, b) > slices.Index(order, a) {
		return b
	}
	return a
}

// commonCallers returns the allowed callers of a policy, for a region that will have the given mode.
func commonCallers(restored, later []string, mode authz.Mode) []string {
	switch {
	case mode == authz.Deny && (len(restored) == 0 || len(later) == 0):
		return nil
	case !authz.Restricts(later):
		return restored
	case !authz.Restricts(restored):
		return later
	}
	both := commonPatterns(restored, later, func(pattern, other string) bool {
		prefix, wildcard := strings.CutSuffix(pattern, "*")
		return pattern == other || wildcard && strings.HasPrefix(other, prefix) || strings.HasPrefix(other, pattern+"/")
	})
	if len(both) == 0 { // that would allow everyone
		return later
	}
	return both
}

// keepsProtection reports whether next protects the requests that previous does, in the same way.
func keepsProtection(previous, next *rules.Set) bool {
	return rules.KeepsProtection([]*rules.Set{previous}, []*rules.Set{next})
}

// laterRouteWins reports whether restored would admit requests at gateways that later does not. A narrower route does
// not win if it has lost protection, because that also covers the requests that take other ways.
func laterRouteWins(restored, later *rules.Set) bool {
	switch {
	case !keepsProtection(later, restored):
		return true
	case len(restored.Listeners) == 0 || !keepsProtection(restored, later):
		return false
	}
	keepsHosts := len(later.Hosts) == 0 || len(restored.Hosts) > 0 && len(common(restored.Hosts, later.Hosts)) == len(restored.Hosts)
	return !keepsHosts || !later.Covers(restored)
}
