package viewdiff

import (
	"slices"

	"github.com/fairlead-platform/fairlead/view"
)

// Diff is what differs between two views of a service, found once for all who ask.
type Diff struct {
	from, to *view.Service // from may be nil
	pairs    []pair        // by ID
}

// pair is an endpoint that is not the same in both; one that lacks it has nil.
type pair struct{ was, is *view.Endpoint }

// Between two views; from may be nil.
func Between(from, to *view.Service) Diff {
	w := Diff{from: from, to: to}
	if from == nil {
		return w
	}
	for was, is := range Differing(from.Endpoints, to.Endpoints) {
		w.pairs = append(w.pairs, pair{was, is})
	}
	return w
}

// BetweenAt is Between for views with the same endpoints that differ only at the given indexes.
func BetweenAt(from, to *view.Service, indexes []int32) Diff {
	w := Diff{from: from, to: to}
	for _, at := range indexes {
		if was, is := &from.Endpoints[at], &to.Endpoints[at]; *was != *is {
			w.pairs = append(w.pairs, pair{was, is})
		}
	}
	return w
}

// Seal computes the sum of the view that the way leads to. The content must not
// change after it.
func (w *Diff) Seal() {
	s, old := w.to, w.from
	if old == nil || old.Sum == (Digest{}) {
		s.Sum = Digest{}
		s.Sum = DigestOf(s)
		return
	}
	d := Digest(old.Sum)
	if s.Name != old.Name || s.Deleted != old.Deleted || s.Empty != old.Empty || !slices.Equal(s.Marks, old.Marks) {
		d = d.Sub(rest(old)).Add(rest(s))
	}
	for _, p := range w.pairs {
		if p.was != nil {
			d = d.Sub(endpointDigest(p.was))
		}
		if p.is != nil {
			d = d.Add(endpointDigest(p.is))
		}
	}
	s.Sum = d
}

// Left are the endpoints that the way leaves behind.
func (w *Diff) Left() (left []view.Endpoint) {
	for _, p := range w.pairs {
		if p.is == nil {
			left = append(left, *p.was)
		}
	}
	return left
}

// ChangeKind is what the way does.
func (w *Diff) Kind(planned Planned) (n ChangeKind) {
	if w.from == nil {
		return Adds
	}
	if newlyTripped(w.from.Marks, w.to.Marks) {
		n = Withdraws
	}
	for _, p := range w.pairs {
		switch {
		case p.is == nil && planned(p.was.ID):
			n |= Removes
		case p.is == nil && !p.was.In(): // it carried nothing
		case p.is == nil || p.was != nil && lowered(p.was, p.is):
			n |= Withdraws
		default:
			n |= Adds
		}
	}
	if n == 0 {
		n = Adds
	}
	return n
}

// UrgentChanges is what of the way is urgent.
func (w *Diff) Urgent(planned Planned) UrgentChanges {
	t := UrgentChanges{published: w.from, target: w.to, tripped: newlyTripped(w.from.Marks, w.to.Marks)}
	for _, p := range w.pairs {
		switch {
		case p.was == nil:
		case p.is == nil && p.was.In() && !planned(p.was.ID):
			t.gone = append(t.gone, p.was.ID)
		case p.is != nil && lowered(p.was, p.is):
			t.lowered = append(t.lowered, *p.is)
		}
	}
	return t
}

// EqualTags says whether two lists say the same.
func EqualTags(a, b []view.Tag) bool {
	return slices.EqualFunc(a, b, func(x, y view.Tag) bool { return x.Name == y.Name && slices.Equal(x.Revisions, y.Revisions) })
}

// EqualShares says whether two lists say the same.
func EqualShares(a, b []view.Share) bool {
	return slices.EqualFunc(a, b, func(x, y view.Share) bool { return x.Percent == y.Percent && slices.Equal(x.Revisions, y.Revisions) })
}
