package rules

import (
	"cmp"
	"encoding/json"
	"iter"
	"math"
	"net/http"
	"net/netip"
	"slices"
	"strings"
)

// Applied is the part of a protection that applies to a request.
type Applied struct {
	*Protection
	Only Controls
}

// Protections lists what a request must pass. A request has only one password, so only the first that asks for one
// checks it.
type Protections []Applied

func (ps Protections) with(p *Protection, c Controls) Protections {
	if i := slices.IndexFunc(ps, func(a Applied) bool { return a.Protection == p }); i >= 0 {
		ps[i].Only |= c
	} else if c != 0 {
		ps = append(ps, Applied{p, c})
	}
	return ps
}

// protectionsOf returns the protection of e. What that leaves open stays closed if one of the protected entries closes
// it. Those of a less specific host name count too, unless some entry takes all of the requests for e's.
func (t *Table) protectionsOf(e *Entry, protected []*Entry) Protections {
	taken := e.controls()
	ps := Protections(nil).with(e.Rule.Protection, taken)
	takesAll := func(e *Entry) bool { return e.Match.Method == "" && len(e.Match.Headers)+len(e.Match.Query) == 0 }
	for _, p := range protected {
		if (p.Host == e.Host || !slices.ContainsFunc(t.hosts[strings.TrimPrefix(e.Host, "*")].prefixes[""], takesAll)) && !e.isExceptionTo(p) {
			ps, taken = ps.with(p.Rule.Protection, p.controls()&closing&^taken), taken|p.controls()
		}
	}
	return ps
}

// Guard is the protection of the rules that lead to one service, in terms of the paths that the service receives.
// A gateway enforces it on the requests that reach those paths without those rules.
type Guard struct {
	// paths has the matches on a part of the service. They apply to all of its names.
	paths *Table
	// A match on the whole service makes some of its names private, and leaves the rest to their owner. builtIn
	// has those matches for the names that every service has. hosts has all matches for their route's names, and tags
	// has them by the tag that they lead to.
	builtIn, hosts *Table
	tags           map[string]*Table
	// Vouched lists the headers that an authentication service sets. Clients must not send them to any path.
	Vouched []string
}

// Guards returns the guard of each service that a rule with protection leads to, or that shares a closed host name.
func Guards(sets []*Set) map[string]*Guard {
	type key struct{ service, table, tag string }
	members := map[key][]*Set{}
	add := func(k key, s *Set, p *Protection, hosts []string, matches ...Match) {
		guard := Rule{Matches: matches, Protection: p}
		members[k] = append(members[k], &Set{Name: s.Name, Created: s.Created, Hosts: hosts, Rules: []Rule{guard}})
	}
	closed, vouched := hostIndex{}, map[string][]string{}
	for s, r := range allRules(sets) {
		if r.Protection == nil {
			continue
		}
		whole, parts := r.forwardedMatches()
		for b := range r.Destinations() {
			add(key{b.Service, "paths", ""}, s, r.Protection, nil, parts...)
			add(key{b.Service, "builtIn", ""}, s, r.Protection, nil, whole...)
			add(key{b.Service, "hosts", ""}, s, r.Protection, s.Hosts, slices.Concat(whole, parts)...)
			add(key{b.Service, "tags", b.Tag}, s, r.Protection, nil, slices.Concat(whole, parts)...)
			vouched[b.Service] = append(vouched[b.Service], r.Protection.vouched()...)
		}
		for i := 0; i < len(r.Matches) && r.Protection.Restricts(); i++ {
			for _, host := range s.hostsOrAny() {
				closed.add(&Entry{Set: s, Rule: r, Match: &r.Matches[i], Host: host}, foldPath(r.Matches[i].path))
			}
		}
	}
	if len(closed) > 0 {
		all := NewTable(sets)
		for _, e := range all.entries {
			for _, c := range all.closedAbove(e, closed) {
				m := e.Rule.forwarded(*e.Match)
				m.Method, m.Headers, m.Query = c.Match.Method, c.Match.Headers, c.Match.Query
				m.anyCase = cmp.Or(m.anyCase, m.pattern) // it may have been compiled for a rule without protection
				for b := range e.Rule.Destinations() {
					add(key{b.Service, "builtIn", ""}, c.Set, c.Rule.Protection, nil, m)
				}
			}
		}
	}
	guards := map[string]*Guard{}
	for k, own := range members {
		if guards[k.service] == nil {
			table := func(name string) *Table { return NewTable(members[key{k.service, name, ""}]) }
			guards[k.service] = &Guard{table("paths"), table("builtIn"), table("hosts"), map[string]*Table{}, nil}
			guards[k.service].Vouched = slices.Compact(slices.Sorted(slices.Values(vouched[k.service])))
		}
		if k.tag != "" {
			guards[k.service].tags[k.tag] = NewTable(own)
		}
	}
	return guards
}

// vouched returns the headers that only p's authentication service may set.
func (p *Protection) vouched() (names []string) {
	for _, name := range cmp.Or(p.ForwardAuth, &ForwardAuth{}).ResponseHeaders {
		if name = http.CanonicalHeaderKey(name); name != "Authorization" && name != "Cookie" { // servers verify these
			names = append(names, name)
		}
	}
	return names
}

// hostsOrAny returns s.Hosts or, if the set applies to any host name, one empty name.
func (s *Set) hostsOrAny() []string {
	if len(s.Hosts) == 0 {
		return []string{""}
	}
	return s.Hosts
}

func allRules(sets []*Set) iter.Seq2[*Set, *Rule] {
	return func(yield func(*Set, *Rule) bool) {
		for _, s := range sets {
			for i := range s.Rules {
				if !yield(s, &s.Rules[i]) {
					return
				}
			}
		}
	}
}

// closedAbove returns the entries of closed that are for a prefix of e's path, and from which e inherits a restriction.
func (t *Table) closedAbove(e *Entry, closed hostIndex) (list []*Entry) {
	for host := range hostsCovering(e.Host) {
		if paths := closed[strings.TrimPrefix(host, "*")]; paths != nil {
			paths.searchPrefixes(foldPath(e.Match.path), func(c *Entry) bool {
				if slices.ContainsFunc(t.protectionsOf(e, []*Entry{c}), func(a Applied) bool { return a.Protection != e.Rule.Protection }) {
					list = append(list, c)
				}
				return false
			})
		}
	}
	return list
}

// forwarded returns one of the rule's matches as it is after the rule's rewrite.
func (r *Rule) forwarded(m Match) Match {
	switch w := r.Rewrite; {
	case w != nil && w.Path != "":
		m.PathType, m.path = Exact, decodePath(w.Path)
	case w != nil && w.Prefix != "":
		m.path = strings.TrimRight(decodePath(w.Prefix), "/")
	}
	return m
}

// forwardedMatches returns the matches as they are after the rule's rewrite: those on every path, and the rest.
func (r *Rule) forwardedMatches() (whole, parts []Match) {
	for _, m := range r.Matches {
		if m = r.forwarded(m); m.PathType == Prefix && m.path == "" {
			whole = append(whole, m)
		} else {
			parts = append(parts, m)
		}
	}
	return whole, parts
}

// Protections returns the protections that apply to r. tag is the revision tag in the request's host name, if any.
// by is the routing decision that selected the service, or nil. builtIn reports whether the request used one of the
// service's built-in host names. ok is false if the path is ambiguous or too long. g may be nil.
//
// Access controls on a service's paths apply whichever route leads to them. Its other controls, such as rate limits,
// do not apply to requests that arrive on the host names of another route.
func (g *Guard) Protections(r Request, tag string, by *Decision, builtIn bool) (ps Protections, ok bool) {
	var own Protections
	if by != nil {
		own, r.Path = by.Protections, cmp.Or(by.Path, r.Path)
	}
	if g == nil {
		return own, true
	}
	type source struct {
		*Table
		only Controls
	}
	const all = closing | limits
	sources, byRoute := []source{{g.paths, all}, {g.tags[tag], all}, {g.hosts, all}}, by != nil && by.Set.Created != Implied
	if r.MinSpecificity = 0; builtIn {
		sources[2].Table = g.builtIn
	} else if byRoute {
		sources[0].only, sources[1].only, sources[2].only = access, access, all&^access
	}
	var taken Controls // the most specific limit of each kind replaces the others
	for i, s := range sources {
		first, protected, ok := s.find(&r)
		if !ok || r.steps > maxSteps {
			return nil, false
		}
		for _, e := range protected {
			c := e.controls() & s.only &^ (taken & limits)
			if first != nil && first.Rule != e.Rule && first.rank < e.rank {
				c &^= first.replaces(e)
			}
			if byRoute && s.Table == g.hosts && e.Host != by.Host {
				c = 0
			} else if byRoute && s.Table != g.tags[tag] {
				c &^= by.overrides(e)
			} else if byRoute {
				c &^= by.controls()
			}
			ps, taken = ps.with(e.Rule.Protection, c), taken|c
		}
		for j := 0; i == 0 && j < len(own); j++ { // a password for the path precedes one for the whole host name
			ps = ps.with(own[j].Protection, own[j].Only)
		}
	}
	return ps, true
}

// replaces returns the controls of a protected entry that do not apply where e takes precedence over it.
func (e *Entry) replaces(protected *Entry) Controls {
	if e.isExceptionTo(protected) {
		return closing | limits
	}
	return e.controls()
}

// overrides returns the controls of a guard's entry about which d's rule is meant to decide instead, because it
// concerns that path or a part of it.
func (d *Decision) overrides(guarded *Entry) Controls {
	own := Entry{Set: d.Set, Rule: d.Rule, Match: new(d.Rule.forwarded(*d.Match))}
	forwarded := strings.TrimRight(own.Match.path, "/")
	switch path := strings.TrimRight(guarded.Match.path, "/"); {
	case forwarded == path, d.Match.PathType != Regexp && len(forwarded) > len(path):
		return own.replaces(guarded)
	case d.Match.PathType == Regexp:
		return d.controls() & limits
	}
	return 0
}

// Implied is the [Set.Created] of the set for a service's host name with a path. That makes it yield to a route for
// the same path.
const Implied = math.MaxInt64

// PathSet returns the set that a service's host name with a path implies, without listeners.
func PathSet(service, host, path string) *Set {
	match := Match{Path: path, path: strings.TrimRight(decodePath(path), "/")}
	rule := Rule{Matches: []Match{match}, Backends: []Backend{{Service: service, Weight: 1}}}
	return &Set{Name: service, Created: Implied, Hosts: []string{host}, Rules: []Rule{rule}}
}

// KeepsProtection reports whether the sets in next protect the same requests as those in previous, and in the same
// way. They may protect others too.
func KeepsProtection(previous, next []*Set) bool {
	protections := func(sets []*Set) map[string]bool {
		all := map[string]bool{}
		for _, s := range sets {
			for _, r := range s.Rules {
				if r.Protection == nil {
					continue
				}
				key := Encode(&Set{Hosts: s.Hosts, Listeners: s.Listeners, Rules: []Rule{{Matches: r.Matches, Protection: r.Protection}}})
				all[key] = true
				for b := range r.Destinations() { // the protection extends to their built-in names
					all[key+b.Service] = true
				}
			}
		}
		return all
	}
	kept := protections(next)
	for p := range protections(previous) {
		if !kept[p] {
			return false
		}
	}
	return true
}

// DropsAccessControl reports whether previous has an allow list or authentication for some match, and next lacks that
// kind of control for it.
func DropsAccessControl(previous, next *Set) bool {
	kept := next.accessControls()
	for match, controls := range previous.accessControls() {
		if controls&^kept[match] != 0 {
			return true
		}
	}
	return false
}

// accessControls returns the access controls of each of the set's matches, by its encoding.
func (s *Set) accessControls() map[string]Controls {
	all := map[string]Controls{}
	for _, r := range s.Rules {
		for _, m := range r.Matches {
			key, _ := json.Marshal(m) // cannot fail for this type
			all[string(key)] |= r.Protection.Controls() & access
		}
	}
	return all
}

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
