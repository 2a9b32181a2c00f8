package rules

import (
	"cmp"
	"encoding/json"
	"net/http"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
)

// Path restricts some of a service's requests, however they reach it. Each setting that it lacks comes from the next
// less specific Path that matches a request.
type Path struct {
	// Path is percent-encoded. It is a prefix of whole segments, unless Exact is set.
	Path  string `json:"path"`
	Exact bool   `json:"exact,omitempty"`
	// Methods, if there are any, limits the entry to those. GET includes HEAD.
	Methods []string `json:"methods,omitempty"`
	// Callers, if there are any, are the only ones that may make the requests.
	Callers []string `json:"callers,omitempty"`
	// Protection applies to the clients of gateways.
	Protection *Protection `json:"protection,omitempty"`
	// Open keeps the settings of less specific entries from applying.
	Open bool `json:"open,omitempty"`
	// MaintenancePage is the page that the user has chosen, even while there is no maintenance.
	MaintenancePage string `json:"maintenancePage,omitempty"`
}

// Paths is all of a service's entries, in no order.
type Paths []Path

// Matches returns the conditions of which a request must satisfy one.
func (p *Path) Matches() (matches []Match) {
	m := Match{Path: p.Path}
	if p.Exact {
		m.PathType = Exact
	}
	if len(p.Methods) == 0 {
		return []Match{m}
	}
	methods := p.Methods
	if slices.Contains(methods, http.MethodGet) && !slices.Contains(methods, http.MethodHead) {
		methods = append(slices.Clip(methods), http.MethodHead)
	}
	for _, m.Method = range methods {
		matches = append(matches, m)
	}
	return matches
}

// Overlaps reports whether some request matches both entries, and neither is more specific.
func (p *Path) Overlaps(other *Path) bool {
	form := func(p *Path) string {
		if p.Exact {
			return decodePath(p.Path)
		}
		return strings.TrimRight(decodePath(p.Path), "/")
	}
	sharesMethod := func(m Match) bool {
		return slices.ContainsFunc(other.Matches(), func(o Match) bool { return o.Method == m.Method })
	}
	return p.Exact == other.Exact && form(p) == form(other) && slices.ContainsFunc(p.Matches(), sharesMethod)
}

// CallerLists returns the lists that exclude some callers.
func (ps Paths) CallerLists() (lists [][]string) {
	for _, p := range ps {
		if authz.Restricts(p.Callers) {
			lists = append(lists, p.Callers)
		}
	}
	return lists
}

// OnlyCallers returns the entries without their protection, whose passwords only gateways may have. It returns nil if
// they exclude no caller.
func (ps Paths) OnlyCallers() (out Paths) {
	if len(ps.CallerLists()) == 0 {
		return nil
	}
	for _, p := range ps {
		if len(p.Callers) > 0 || p.Open {
			p.Protection, p.MaintenancePage = nil, ""
			out = append(out, p)
		}
	}
	return out
}

// AuthenticatedBy returns the settings that let a service decide about requests. They are shared with ps.
func (ps Paths) AuthenticatedBy(service string) (all []*ForwardAuth) {
	for _, p := range ps {
		if a := cmp.Or(p.Protection, &Protection{}).ForwardAuth; a != nil && a.Service == service {
			all = append(all, a)
		}
	}
	return all
}

// Encode returns the text that carries the entries in a route or view. It is empty if there are none.
func (ps Paths) Encode() string {
	if len(ps) == 0 {
		return ""
	}
	text, _ := json.Marshal(ps) // cannot fail for these types
	return string(text)
}

// DecodePaths is the inverse of [Paths.Encode]. If it cannot read all of the text, as when a later release has added a
// setting, it returns entries that allow nobody.
func DecodePaths(text string) (ps Paths) {
	if text == "" {
		return nil
	}
	d := json.NewDecoder(strings.NewReader(text))
	d.DisallowUnknownFields()
	if d.Decode(&ps) != nil {
		return Paths{{Path: "/", Callers: []string{authz.Nobody}}}
	}
	return ps
}
