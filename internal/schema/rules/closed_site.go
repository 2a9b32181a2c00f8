package rules

import "slices"

// ClosedSites returns the services for which a rule has an allow list or authentication on every path, each with the
// name of that rule's set.
func ClosedSites(sets []*Set) map[string]string {
	closed := map[string]string{}
	for s, r := range allRules(sets) {
		if !r.closesSite() {
			continue
		}
		for b := range r.Destinations() {
			closed[b.Service] = s.Name
		}
	}
	return closed
}

func (r *Rule) closesSite() bool {
	return r.Protection.Restricts() && slices.ContainsFunc(r.Matches, Match.takesEverything)
}

func (m Match) takesEverything() bool {
	hasConditions := m.Method != "" || len(m.Headers)+len(m.Query) > 0
	isRoot := m.Path == "" || m.Path == "/"
	return m.PathType == Prefix && isRoot && !hasConditions
}

// ClosesHost reports whether a rule has an allow list or authentication for every path of a host name.
func ClosesHost(sets []*Set, host string) bool {
	for s, r := range allRules(sets) {
		if r.closesSite() && s.covers(host) {
			return true
		}
	}
	return false
}

func (s *Set) covers(host string) bool {
	for pattern := range hostsCovering(host) {
		if slices.Contains(s.hostsOrAny(), pattern) {
			return true
		}
	}
	return false
}
