package store

import (
	"cmp"
	"fmt"
	"strings"
	"unicode/utf8"
)

// Query selects documents for [Store.List]. The zero Query selects all documents.
//
// To read in pages, set Limit and repeat the query with After set to the last name returned, until
// a page is shorter than Limit. Each page is a separate snapshot: a document that exists throughout
// appears exactly once, and one created or deleted meanwhile appears at most once. To catch up with
// such changes, watch from the first page's sequence.
type Query struct {
	Kind   string // required if any other field is set
	Prefix string // literal, case-sensitive name prefix
	After  string // cursor: only greater names match; the document need not exist
	Limit  int    // maximum number of documents; zero means no limit
}

// Validate returns an error wrapping ErrInvalid if q is malformed.
func (q Query) Validate() error {
	if q != (Query{}) && (q.Kind == "" || q.Limit < 0) {
		return fmt.Errorf("%w: a query needs a kind and a non-negative limit", ErrInvalid)
	}
	if q.After != "" {
		return Key{Kind: q.Kind, Name: q.After}.Validate()
	}
	return nil
}

// afterAllNames sorts after every valid name.
var afterAllNames = strings.Repeat(string(utf8.MaxRune), MaxName/utf8.UTFMax+1)

// Range converts q to a key range: documents of that kind match if from <= name < to. q must be valid
// and have a Kind. It returns empty strings if no valid key can have q's Kind and Prefix.
func (q Query) Range() (kind, from, to string) {
	if (Key{Kind: q.Kind, Name: cmp.Or(q.Prefix, "any")}).Validate() != nil {
		return "", "", ""
	}
	// A space is the lowest character that a name may contain.
	return q.Kind, max(q.Prefix, q.After+" "), q.Prefix + afterAllNames
}
