package rules

import (
	"cmp"
	"net/http"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
)

// PathTable decides who may make a request to a service. It matches paths as a [Table] does, so it refuses a request
// that servers could read in ways that matter. It is immutable, and a nil PathTable allows everything.
type PathTable struct {
	// Set has a rule for each entry.
	Set *Set
	// Vouched lists the headers that an authentication service sets. Clients must not send them to any path.
	Vouched []string

	table       *Table
	entries     map[*Rule]*Path
	callerLists [][]string
	byMethod    bool // some entry lists methods
}

// NewPathTable returns nil if there are no entries. name becomes that of its Set.
func NewPathTable(name string, paths Paths) *PathTable {
	if len(paths) == 0 {
		return nil
	}
	t := &PathTable{Set: &Set{Name: name, Rules: make([]Rule, len(paths))}, entries: map[*Rule]*Path{}, callerLists: paths.CallerLists()}
	for i := range paths {
		p, r := &paths[i], &t.Set.Rules[i]
		r.Name, r.Matches = p.Path, p.Matches()
		r.Protection = cmp.Or(p.Protection, &Protection{}) // only rules with one are matched leniently
		t.entries[r], t.byMethod = p, t.byMethod || len(p.Methods) > 0
		t.Vouched = append(t.Vouched, r.Protection.vouched()...)
	}
	_ = t.Set.Compile() // only regular expressions and back ends can be invalid
	t.table = NewTable([]*Set{t.Set})
	return t
}

// AllowsEverywhere reports whether no request can be refused because it comes from c.
func (t *PathTable) AllowsEverywhere(c authz.Caller) bool {
	return t == nil || isInAll(c, t.callerLists)
}

func isInAll(c authz.Caller, lists [][]string) bool {
	return !slices.ContainsFunc(lists, func(list []string) bool { return !c.NamedIn(list) })
}

// Check returns the response with which to refuse c's request, or else the protections that apply to it.
func (t *PathTable) Check(r Request, c authz.Caller) (_ Protections, refusal *Decision) {
	needs, unambiguous := t.requirementsOf(r)
	switch {
	case !unambiguous:
		return nil, &Decision{Status: http.StatusBadRequest, Reason: ReasonAmbiguous}
	case !isInAll(c, needs.callers):
		return nil, &Decision{Status: http.StatusForbidden, Reason: ReasonDenied}
	}
	return needs.protections, nil
}

// requirements is what a request must satisfy.
type requirements struct {
	callers     [][]string // each must name the caller
	protections Protections
}

func (t *PathTable) requirementsOf(r Request) (needs requirements, unambiguous bool) {
	if t == nil {
		return needs, true
	}
	r.Host, r.MinSpecificity = "", 0
	for _, r.Method = range t.methodsOf(r) {
		_, lenient, ok := t.table.find(&r)
		if !ok {
			return needs, false
		}
		matched := t.matching(&r)
		needs.inherit(matched)
		for _, e := range lenient { // what only some servers would match adds its settings, and replaces none
			if p := t.entries[e.Rule]; !slices.Contains(matched, p) {
				needs.inherit([]*Path{p})
			}
		}
	}
	passwords := slices.DeleteFunc(slices.Clone(needs.protections), func(a Applied) bool { return a.Only&Password == 0 })
	return needs, len(passwords) <= 1
}

// matching returns the entries that match r as it is written, from the most specific.
func (t *PathTable) matching(r *Request) (matched []*Path) {
	t.table.hosts.search(r, decodePath(r.Path), func(e *Entry) bool {
		matched = append(matched, t.entries[e.Rule])
		return false
	})
	return matched
}

// inherit adds each setting of the first entry that has it.
func (needs *requirements) inherit(entries []*Path) {
	var taken Controls
	hasCallers := false
	for _, p := range entries {
		if len(p.Callers) > 0 && !hasCallers {
			needs.callers, hasCallers = append(needs.callers, p.Callers), true
		}
		needs.protections = needs.protections.with(p.Protection, p.Protection.Controls()&^taken)
		taken |= p.Protection.Controls()
		if p.Open {
			return
		}
	}
}

// MethodOverrides lists the header fields with which many frameworks let a client replace its request's method.
var MethodOverrides = []string{"X-Http-Method-Override", "X-Http-Method", "X-Method-Override"}

// maxMethodOverrides is above what any client sends. It limits the work for one request.
const maxMethodOverrides = 4

// methodsOf returns the methods that a server could take r to have.
func (t *PathTable) methodsOf(r Request) []string {
	methods := []string{r.Method}
	if !t.byMethod {
		return methods
	}
	for name, lines := range r.Header {
		if slices.Contains(MethodOverrides, Hyphenate(name)) {
			methods = append(methods, strings.Fields(strings.ToUpper(strings.ReplaceAll(strings.Join(lines, " "), ",", " ")))...)
		}
	}
	if len(methods) > maxMethodOverrides {
		return t.everyMethod()
	}
	return methods
}

// everyMethod returns the methods that entries list, and one that stands for the rest.
func (t *PathTable) everyMethod() []string {
	methods := []string{"OTHER"}
	for _, e := range t.table.entries {
		methods = append(methods, cmp.Or(e.Match.Method, "OTHER"))
	}
	slices.Sort(methods)
	return slices.Compact(methods)
}

// DropsRestriction reports whether previous has a list of callers, an allow list, authentication or maintenance for
// some request, and next lacks that kind of control for it.
func DropsRestriction(previous, next Paths) bool {
	if len(previous) == 0 {
		return false
	}
	before, after := NewPathTable("", previous), NewPathTable("", next)
	both := slices.Concat(previous, next)
	methods := NewPathTable("", both).everyMethod()
	for _, p := range both {
		for _, path := range []string{p.Path, strings.TrimRight(p.Path, "/") + "/%01"} { // no entry has the second
			for _, method := range methods {
				r := Request{Method: method, Path: path}
				hadCallers, had := before.restrictionsOf(r)
				hasCallers, has := after.restrictionsOf(r)
				if hadCallers && !hasCallers || had&^has != 0 {
					return true
				}
			}
		}
	}
	return false
}

// restrictionsOf returns the kinds of restriction that r has as it is written.
func (t *PathTable) restrictionsOf(r Request) (hasCallers bool, c Controls) {
	if t == nil {
		return false, 0
	}
	var needs requirements
	needs.inherit(t.matching(&r))
	for _, a := range needs.protections {
		c |= a.Only & closing
	}
	return slices.ContainsFunc(needs.callers, authz.Restricts), c
}
