package rules

import (
	"iter"
	"net/http"
	"slices"
)

// Mirror is a service that gets copies of a rule's requests, and whose responses are discarded.
type Mirror struct {
	Backend // without a weight or edits
	// Share is the part of the requests that is copied, from 0 to 1.
	Share float64 `json:"share"`
}

// Destinations yields the rule's back ends, and then those of its mirrors. Whatever concerns access to a service
// applies to both alike.
func (r *Rule) Destinations() iter.Seq[*Backend] {
	return func(yield func(*Backend) bool) {
		for i := range r.Backends {
			if !yield(&r.Backends[i]) {
				return
			}
		}
		for i := range r.Mirrors {
			if !yield(&r.Mirrors[i].Backend) {
				return
			}
		}
	}
}

// DrawMirrors returns the mirrors that get a copy of the request. random returns a number in [0, 1).
func (d *Decision) DrawMirrors(random func() float64) (drawn []*Backend) {
	if d.Backend == nil {
		return nil
	}
	for i := range d.Rule.Mirrors {
		if m := &d.Rule.Mirrors[i]; random() < m.Share {
			drawn = append(drawn, &m.Backend)
		}
	}
	return drawn
}

// EditCopy is like [Decision.EditRequest] for a mirror's copy. The changes of the back end are not meant for it, and
// may add a credential.
func (d *Decision) EditCopy(h http.Header) {
	(&Decision{Entry: d.Entry, Backend: &Backend{}}).EditRequest(h)
}

// Imply reports whether a request that has passed ps would pass other too.
func (ps Protections) Imply(other Protections) bool {
	for _, wanted := range other {
		includes := func(a Applied) bool { return a.Protection == wanted.Protection && wanted.Only&^a.Only == 0 }
		if !slices.ContainsFunc(ps, includes) {
			return false
		}
	}
	password := other.checkedPassword()
	return password == nil || password == ps.checkedPassword()
}

// checkedPassword returns the protection whose users a request must belong to, or nil.
func (ps Protections) checkedPassword() *Protection {
	for _, a := range ps {
		if a.Only&Password != 0 {
			return a.Protection
		}
	}
	return nil
}
