package view

// Share is a part of a service's requests, and the revisions that answer it: one
// split of its route.
type Share struct {
	Percent   int      `json:"percent"`
	Revisions []string `json:"revisions"` // sorted
}
