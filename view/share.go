package view

import "slices"

// Share is a part of a service's requests, and the revisions that answer it: one
// split of its route.
type Share struct {
	Percent   int      `json:"percent"`
	Revisions []string `json:"revisions"` // sorted
}

// EqualShares says whether two lists say the same.
func EqualShares(a, b []Share) bool {
	return slices.EqualFunc(a, b, func(x, y Share) bool { return x.Percent == y.Percent && slices.Equal(x.Revisions, y.Revisions) })
}
