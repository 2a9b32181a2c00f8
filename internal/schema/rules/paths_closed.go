package rules

import (
	"slices"
	"strings"
)

// TurnsAway reports whether the entry itself refuses some clients of gateways for who they are.
func (p *Path) TurnsAway() bool {
	if len(p.Callers) > 0 && !slices.Contains(p.Callers, "gateway/*") && !slices.Contains(p.Callers, "*") {
		return true
	}
	guard := p.Protection
	return guard != nil && (len(guard.AllowFrom) > 0 || len(guard.Users) > 0 || guard.ForwardAuth != nil)
}

// Closes reports whether one of the entries turns clients away wherever part applies. An open entry below the part
// is a stated exception, and does not count against that.
func (all Paths) Closes(part Path) bool {
	return slices.ContainsFunc(all, func(p Path) bool { return p.TurnsAway() && p.covers(part) && !all.reopen(part, p) })
}

// reopen reports whether an entry below closed is an exception to it for all of part.
func (all Paths) reopen(part, closed Path) bool {
	return slices.ContainsFunc(all, func(p Path) bool {
		admitsEveryone := p.Open && !p.TurnsAway()
		return admitsEveryone && closed.covers(p) && p.covers(part)
	})
}

// covers reports whether p matches every request that other does.
func (p *Path) covers(other Path) bool {
	hasMethods := len(p.Methods) == 0 ||
		len(other.Methods) > 0 && !slices.ContainsFunc(other.Methods, func(m string) bool { return !slices.Contains(p.Methods, m) })
	if p.Exact {
		return hasMethods && other.Exact && other.Path == p.Path
	}
	return hasMethods && strings.HasPrefix(other.Path+"/", strings.TrimSuffix(p.Path, "/")+"/")
}
