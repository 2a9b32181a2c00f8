package rules

import (
	"cmp"
	"encoding/json"
	"math"
	"net/http"
	"net/netip"
	"slices"
	"strings"
)

// Guard is the protection of the rules that lead to one service, in terms of the paths that the service receives.
// A gateway enforces it on the requests that reach the service without those rules.
type Guard struct {
	// paths has the matches on a part of the service. They apply to all of its names.
	paths *Table
	// A match on the whole service makes some of its names private, and leaves the rest to their owner. builtIn
	// has those matches for the names that every service has, and hosts for their route's names. tags has all
	// matches, by the tag that they lead to.
	builtIn, hosts *Table
	tags           map[string]*Table
}

// Guards returns the guard of each service that a rule with protection leads to.
func Guards(sets []*Set) map[string]*Guard {
	type key struct{ service, table, tag string }
	members := map[key][]*Set{}
	for _, s := range sets {
		for i := range s.Rules {
			r := &s.Rules[i]
			if r.Protection == nil {
				continue
			}
			add := func(k key, hosts []string, matches []Match) {
				guard := Rule{Matches: matches, Protection: r.Protection}
				members[k] = append(members[k], &Set{Name: s.Name, Created: s.Created, Hosts: hosts, Rules: []Rule{guard}})
			}
			whole, parts := r.forwardedMatches()
			for _, b := range r.Backends {
				add(key{b.Service, "paths", ""}, nil, parts)
				add(key{b.Service, "builtIn", ""}, nil, whole)
				add(key{b.Service, "hosts", ""}, s.Hosts, whole)
				add(key{b.Service, "tags", b.Tag}, nil, slices.Concat(whole, parts))
			}
		}
	}
	guards := map[string]*Guard{}
	for k, own := range members {
		if guards[k.service] == nil {
			table := func(name string) *Table { return NewTable(members[key{k.service, name, ""}]) }
			guards[k.service] = &Guard{table("paths"), table("builtIn"), table("hosts"), map[string]*Table{}}
		}
		if k.tag != "" {
			guards[k.service].tags[k.tag] = NewTable(own)
		}
	}
	return guards
}

// forwardedMatches returns the matches as they are after the rule's rewrite: those on every path, and the rest.
func (r *Rule) forwardedMatches() (whole, parts []Match) {
	for _, m := range r.Matches {
		switch w := r.Rewrite; {
		case w != nil && w.Path != "":
			m.PathType, m.path = Exact, decodePath(w.Path)
		case w != nil && w.Prefix != "":
			m.path = strings.TrimRight(decodePath(w.Prefix), "/")
		}
		if m.PathType == Prefix && m.path == "" {
			whole = append(whole, m)
		} else {
			parts = append(parts, m)
		}
	}
	return whole, parts
}

// Protection returns what applies to a request with a tag in its host name, or "". It prefers a protection that
// closes the request. by is the decision that chose the service, if any. builtIn is set if one of the names that
// every service has chose it. ok is false if the path is ambiguous or too long. g may be nil.
func (g *Guard) Protection(r Request, tag string, by *Decision, builtIn bool) (p *Protection, ok bool) {
	if by != nil {
		p, r.Path = by.Protection, cmp.Or(by.Path, r.Path)
	}
	if g == nil {
		return p, true
	}
	tables, byRoute := []*Table{g.paths, g.tags[tag], g.hosts}, by != nil && by.Set.Created != Implied
	if r.MinSpecificity = 0; builtIn {
		tables[2] = g.builtIn
	} else if byRoute { // it decides about the whole service on its own names
		tables = tables[:2]
	}
	for i := 0; i < len(tables) && (i == 0 || !p.Restricts()); i++ {
		switch d := tables[i].Decide(&r, 0); {
		case d.Status == http.StatusBadRequest:
			return nil, false
		case d.Entry == nil, (byRoute || p.Restricts()) && !d.Protection.Restricts(), byRoute && i == 0 && by.overrides(d.Entry):
		case p == nil || d.Protection.closes():
			p = d.Protection
		}
	}
	return p, true
}

// overrides reports whether d's rule is meant to decide instead of an entry of a guard: it concerns that path or a
// part of it, and is an exception in the same route or restricts clients itself.
func (d *Decision) overrides(guarded *Entry) bool {
	forwarded := d.Match.path
	if w := d.Rule.Rewrite; w != nil {
		forwarded = strings.TrimRight(decodePath(cmp.Or(w.Path, w.Prefix, forwarded)), "/")
	}
	within := forwarded == guarded.Match.path || d.Match.PathType != Regexp && len(forwarded) > len(guarded.Match.path)
	return within && (d.isExceptionTo(guarded) || d.Rule.Protection.Restricts())
}

// Implied is the [Set.Created] of the set for a service's host name with a path. That makes it yield to a route for
// the same path.
const Implied = math.MaxInt64

// DenyProtected returns rules that refuse the requests to which the sets in text, which [Decode] has rejected,
// seem to apply protection. It returns "" if it finds none.
func DenyProtected(text string) string {
	var sets []*Set
	_ = json.Unmarshal([]byte(text), &sets) // whatever can be read is of use
	sets = slices.DeleteFunc(sets, func(s *Set) bool {
		if s == nil {
			return true
		}
		s.Rules = slices.DeleteFunc(s.Rules, func(r Rule) bool { return r.Protection == nil })
		for i := range s.Rules {
			r := &s.Rules[i]
			r.Redirect, r.Protection = nil, &Protection{AllowFrom: []netip.Prefix{netip.PrefixFrom(netip.IPv4Unspecified(), 32)}}
			if (&Set{Rules: []Rule{{Matches: r.Matches}}}).Compile() != nil {
				r.Matches = []Match{{}}
			}
		}
		return len(s.Rules) == 0 || s.Compile() != nil
	})
	return Encode(sets...)
}
