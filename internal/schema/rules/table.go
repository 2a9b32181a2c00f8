package rules

import (
	"cmp"
	"iter"
	"math"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
)

// Table is the rules of some sets, indexed so that a lookup does not depend on the number of paths. It is
// immutable, and a nil Table is empty.
type Table struct {
	entries []*Entry
	hosts   hostIndex
	// protected has the entries with protection, with their paths in lower case.
	protected hostIndex
}

// Entry is one match of a rule, for one host name.
type Entry struct {
	Set   *Set
	Rule  *Rule
	Match *Match
	Host  string // empty for any

	rank int // its index in Table.entries
}

// Describe names the entry's rule for a message, by its index if it has no name.
func (e *Entry) Describe() string {
	name := e.Rule.Name
	for i := 0; name == "" && i < len(e.Set.Rules); i++ {
		if &e.Set.Rules[i] == e.Rule {
			name = strconv.Itoa(i)
		}
	}
	return "rule " + name + " of " + e.Set.Name
}

// NewTable returns a table of compiled sets, or nil if there are none.
func NewTable(sets []*Set) *Table {
	if len(sets) == 0 {
		return nil
	}
	t := &Table{hosts: hostIndex{}, protected: hostIndex{}}
	for _, s := range slices.SortedFunc(slices.Values(sets), compareSets) {
		for _, host := range s.hostsOrAny() {
			t.addSet(s, host)
		}
	}
	slices.SortFunc(t.entries, compareEntries)
	for rank, e := range t.entries {
		e.rank = rank
		if t.hosts.add(e, e.Match.path); e.Rule.Protection != nil {
			folded := *e.Match
			folded.pattern = folded.anyCase
			t.protected.add(&Entry{e.Set, e.Rule, &folded, e.Host, rank}, foldPath(folded.path))
		}
	}
	return t
}

// addSet adds the entries of s for a host name or, if that is empty, for any.
func (t *Table) addSet(s *Set, host string) {
	for i := range s.Rules {
		for j := range s.Rules[i].Matches {
			t.entries = append(t.entries, &Entry{s, &s.Rules[i], &s.Rules[i].Matches[j], host, len(t.entries)})
		}
	}
}

func compareSets(a, b *Set) int {
	return cmp.Or(cmp.Compare(a.Created, b.Created), strings.Compare(a.Name, b.Name))
}

// compareEntries implements Gateway API's precedence. It leaves the place of regular expressions open; they
// follow exact paths, because a prefix such as "/" would hide them.
func compareEntries(a, b *Entry) int {
	x, y := a.Match, b.Match
	return cmp.Or(
		Specificity(b.Host)-Specificity(a.Host), int(y.PathType-x.PathType), len(y.path)-len(x.path),
		min(1, len(y.Method))-min(1, len(x.Method)), len(y.Headers)-len(x.Headers), len(y.Query)-len(x.Query), a.rank-b.rank,
	)
}

// Specificity orders the host names that match a request: an exact name, then wildcards from the longest,
// and then "", which matches any.
func Specificity(host string) int {
	if host == "" || host[0] == '*' {
		return len(host)
	}
	return math.MaxInt
}

// Entries returns all entries. The first that matches a request applies to it. The result must not be modified.
func (t *Table) Entries() []*Entry {
	if t == nil {
		return nil
	}
	return t.entries
}

// hostsCovering yields a host name, and then the wildcards and the empty name that match whatever it does.
func hostsCovering(host string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for yield(host) && host != "" {
			if _, domain, found := strings.Cut(strings.TrimPrefix(host, "*."), "."); found {
				host = "*." + domain
			} else {
				host = ""
			}
		}
	}
}

// hostIndex is keyed by host name, by a wildcard without its "*", or by "" for any host.
type hostIndex map[string]*pathIndex

// pathIndex holds one host name's entries. Each list is in order of precedence.
type pathIndex struct {
	exact, prefixes map[string][]*Entry
	patterns        []*Entry
	longestPrefix   int
}

func (ix hostIndex) add(e *Entry, path string) {
	host := strings.TrimPrefix(e.Host, "*")
	if ix[host] == nil {
		ix[host] = &pathIndex{exact: map[string][]*Entry{}, prefixes: map[string][]*Entry{}}
	}
	switch p := ix[host]; e.Match.PathType {
	case Exact:
		p.exact[path] = append(p.exact[path], e)
	case Prefix:
		p.prefixes[path], p.longestPrefix = append(p.prefixes[path], e), max(p.longestPrefix, len(path))
	default:
		p.patterns = append(p.patterns, e)
	}
}

// find returns the first entry that matches r with a decoded path, or nil.
func (ix hostIndex) find(r *Request, path string) (first *Entry) {
	ix.search(r, path, func(e *Entry) bool { first = e; return true })
	return first
}

// search passes the entries that match r with a decoded path to found, in order of precedence, until that returns true.
func (ix hostIndex) search(r *Request, path string, found func(*Entry) bool) {
	ix.anyFor(r, func(p *pathIndex) bool { return p.search(r, path, found) })
}

// covers reports whether any entry applies to r's host name.
func (ix hostIndex) covers(r *Request) bool {
	return ix.anyFor(r, func(*pathIndex) bool { return true })
}

// anyFor reports whether f is true for one of the indexes for r's host name, which it tries from the most specific.
func (ix hostIndex) anyFor(r *Request, f func(*pathIndex) bool) bool {
	for host, exact := r.Host, true; exact || len(host)+min(1, len(host)) >= r.MinSpecificity; exact = false {
		if p := ix[host]; p != nil && f(p) {
			return true
		} else if host == "" {
			break
		}
		if dot := strings.IndexByte(host[1:], '.'); dot >= 0 {
			host = host[dot+1:]
		} else {
			host = ""
		}
	}
	return false
}

func (p *pathIndex) search(r *Request, path string, found func(*Entry) bool) bool {
	accept := func(e *Entry) bool { return e.Match.accepts(r) && found(e) }
	return slices.ContainsFunc(p.exact[path], accept) ||
		slices.ContainsFunc(p.patterns, func(e *Entry) bool { return r.matches(e.Match.pattern, path) && accept(e) }) ||
		p.searchPrefixes(path, accept)
}

// searchPrefixes is like search for the prefixes of a path, whatever else their entries require.
func (p *pathIndex) searchPrefixes(path string, found func(*Entry) bool) bool {
	end := len(path)
	if end > p.longestPrefix {
		end = strings.LastIndexByte(path[:p.longestPrefix+1], '/')
	}
	for ; end >= 0; end = strings.LastIndexByte(path[:end], '/') {
		if slices.ContainsFunc(p.prefixes[path[:end]], found) {
			return true
		}
	}
	return false
}

// accepts checks everything but the path.
func (m *Match) accepts(r *Request) bool {
	if m.Method != "" && m.Method != r.Method {
		return false
	}
	for i := range m.Headers {
		values := r.Header[http.CanonicalHeaderKey(m.Headers[i].Name)]
		matches := len(values) > 0 && m.Headers[i].accepts(r, strings.Join(values, ","))
		if !matches && !(r.lenient && m.Headers[i].acceptsAnyHeader(r)) {
			return false
		}
	}
	if len(m.Query) > 0 && r.query == nil {
		r.query, _ = url.ParseQuery(r.Query) // the valid parameters are returned regardless
	}
	for i := range m.Query {
		values := r.query[m.Query[i].Name]
		matches := len(values) > 0 && m.Query[i].accepts(r, values[0])
		if !matches && !(r.lenient && m.Query[i].acceptsAnyParameter(r)) {
			return false
		}
	}
	return true
}

func (f *Field) accepts(r *Request, value string) bool {
	if f.pattern != nil {
		return r.matches(f.pattern, value)
	}
	return value == f.Value
}

// acceptsAnyHeader reports whether f accepts one of the lines of its header field, or one of their elements, under any spelling.
func (f *Field) acceptsAnyHeader(r *Request) bool {
	accepts := func(value string) bool { return f.accepts(r, strings.TrimSpace(value)) }
	for name, lines := range r.Header {
		if strings.EqualFold(Hyphenate(name), Hyphenate(f.Name)) &&
			(slices.ContainsFunc(lines, accepts) || slices.ContainsFunc(strings.Split(strings.Join(lines, ","), ","), accepts)) {
			return true
		}
	}
	return false
}

// acceptsAnyParameter reports whether f accepts one of the values of its query parameter, if ";" and "#" may end them
// too. ASP.NET ignores the case of a name, and PHP and Express its brackets.
func (f *Field) acceptsAnyParameter(r *Request) bool {
	for _, separators := range []string{"&", "&#", "&#;"} {
		for pair := range strings.FieldsFuncSeq(r.Query, func(c rune) bool { return strings.ContainsRune(separators, c) }) {
			name, value, _ := strings.Cut(strings.ReplaceAll(pair, "+", " "), "=")
			decode := func(s string) string { return strings.ReplaceAll(decodePath(s), "%2F", "/") } // it tolerates invalid escapes
			if foldParameter(decode(name)) == foldParameter(f.Name) && f.accepts(r, decode(value)) {
				return true
			}
		}
	}
	return false
}

// foldParameter returns a parameter's name without the differences that some server ignores.
func foldParameter(name string) string {
	name, _, _ = strings.Cut(strings.TrimLeft(name, " ["), "[")
	return strings.ToLower(Hyphenate(strings.ReplaceAll(strings.TrimRight(name, "]"), " ", "_")))
}

// maxSteps limits the work that regular expressions do for one request to tens of milliseconds at worst.
const maxSteps = 1 << 23

// matches returns false once the request has used up maxSteps. It must then be refused.
func (r *Request) matches(p *pattern, text string) bool {
	r.steps += p.size * len(text)
	return r.steps <= maxSteps && p.MatchString(text)
}

// find returns the entry for r, or nil, and the entries with protection that any reading of r matches, in order of
// precedence. ok is false if a server could read r as matching another rule.
func (t *Table) find(r *Request) (e *Entry, protected []*Entry, ok bool) {
	if t == nil {
		return nil, nil, true
	}
	path := decodePath(r.Path)
	if e = t.hosts.find(r, path); e != nil && e.Rule.replacesPrefix() && leavesPrefix(path) || isUnpredictable(path) && t.protected.covers(r) {
		return e, nil, false
	}
	if rest, found := withoutAuthority(path); found {
		for _, reading := range append(slices.Collect(otherReadings(rest)), rest) {
			protected = t.appendProtected(protected, r, reading)
		}
	}
	for reading := range otherReadings(path) {
		if other := t.hosts.find(r, reading); (other == nil) != (e == nil) || e != nil && other.Rule != e.Rule {
			return e, nil, false
		}
		protected = t.appendProtected(protected, r, reading)
	}
	protected = t.appendProtected(protected, r, path)
	slices.SortFunc(protected, func(a, b *Entry) int { return cmp.Compare(a.rank, b.rank) })
	protected = slices.Compact(protected)
	return e, protected, !slices.ContainsFunc(protected, func(p *Entry) bool {
		return p.controls()&closing != 0 && (e == nil || p.Rule != e.Rule && p.rank < e.rank)
	})
}

func (e *Entry) controls() Controls { return e.Rule.Protection.Controls() }

// isExceptionTo reports whether e, which takes precedence, deliberately opens a part of what another entry protects.
// An unrelated route, a rewrite from elsewhere, or a regular expression for something else must not do so by accident.
func (e *Entry) isExceptionTo(protected *Entry) bool {
	own, outer := foldPath(decodePath(e.Match.Path)), foldPath(decodePath(protected.Match.Path))
	within := strings.HasPrefix(own+"/", outer+"/") || protected.Match.PathType == Regexp && own == foldPath(e.Match.path)
	return e.Set.Name == protected.Set.Name && e.Match.PathType != Regexp && within
}

func (r *Rule) replacesPrefix() bool { return r.Rewrite != nil && r.Rewrite.Prefix != "" }

// appendProtected appends the entries in t.protected that r matches as a lenient server would read it. Express, for
// one, ignores case and a trailing slash, and answers HEAD with the handler for GET. Others drop trailing spaces.
func (t *Table) appendProtected(list []*Entry, r *Request, path string) []*Entry {
	if len(t.protected) == 0 {
		return list
	}
	method, path := r.Method, foldPath(path)
	paths := append(make([]string, 0, 3), path, path+"/") // a regular expression may require the slash
	if trimmed := trimSpace(path); trimmed != path {
		paths = append(paths, trimmed)
	}
	r.lenient = true
	for _, r.Method = range slices.Compact([]string{method, strings.Replace(strings.ToUpper(method), "HEAD", "GET", 1)}) {
		for _, path := range paths {
			t.protected.search(r, path, func(e *Entry) bool { list = append(list, e); return false })
		}
	}
	r.Method, r.lenient = method, false
	return list
}

func foldPath(path string) string { return strings.ToLower(strings.TrimRight(path, "/")) }
