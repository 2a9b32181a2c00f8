package rules

import (
	"maps"
	"slices"
	"strings"
)

// SelectsLike reports whether two sets match the same requests with the same precedence, and protect none. They may
// then differ only in what their rules do, such as the weights of their back ends.
func (s *Set) SelectsLike(other *Set) bool {
	selection := func(s *Set) string {
		stripped := *s
		stripped.Written, stripped.Rules = 0, make([]Rule, len(s.Rules))
		for i := range s.Rules {
			stripped.Rules[i].Matches = s.Rules[i].Matches
		}
		return Encode(&stripped)
	}
	isProtected := func(r Rule) bool { return r.Protection != nil }
	return !slices.ContainsFunc(s.Rules, isProtected) && !slices.ContainsFunc(other.Rules, isProtected) && selection(s) == selection(other)
}

// Replace returns a table that has next in place of old, which must be in t. It requires old.SelectsLike(next), and
// so needs no sorting. The result shares the indexes of all other host names with t.
func (t *Table) Replace(old, next *Set) *Table {
	successors := map[*Match]Entry{}
	for i := range old.Rules {
		for j := range old.Rules[i].Matches {
			successors[&old.Rules[i].Matches[j]] = Entry{Set: next, Rule: &next.Rules[i], Match: &next.Rules[i].Matches[j]}
		}
	}
	out := &Table{entries: slices.Clone(t.entries), hosts: maps.Clone(t.hosts), protected: t.protected}
	replaceIn := func(list []*Entry) []*Entry {
		list = slices.Clone(list)
		for i, e := range list {
			if successor, found := successors[e.Match]; found {
				successor.Host, successor.rank = e.Host, e.rank
				list[i], out.entries[e.rank] = &successor, &successor
			}
		}
		return list
	}
	for _, host := range old.hostsOrAny() {
		key := strings.TrimPrefix(host, "*")
		if t.hosts[key] == nil { // the set has no matches
			continue
		}
		p := *out.hosts[key]
		p.exact, p.prefixes, p.patterns = maps.Clone(p.exact), maps.Clone(p.prefixes), replaceIn(p.patterns)
		for m := range successors {
			switch m.PathType {
			case Exact:
				p.exact[m.path] = replaceIn(p.exact[m.path])
			case Prefix:
				p.prefixes[m.path] = replaceIn(p.prefixes[m.path])
			}
		}
		out.hosts[key] = &p
	}
	return out
}
