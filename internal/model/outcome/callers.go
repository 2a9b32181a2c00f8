package outcome

import (
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
	"unique"
)

// Caller is the zone and revision of a client that reports request results. Empty means unknown.
type Caller struct{ Zone, Revision string }

// Dimension is an attribute by which callers are grouped.
type Dimension int

const (
	ByZone Dimension = iota
	ByRevision
	Dimensions
)

const (
	// MaxLabels limits how many caller zones, and caller revisions, an instance or service tracks.
	MaxLabels = 8
	// MaxLabelLength limits a zone or revision name, in bytes.
	MaxLabelLength = 64
)

// Label is an interned zone or revision name. The zero value means unlabeled.
type Label = unique.Handle[string]

// labelLess orders labels by a hash that is the same on every machine.
func labelLess(a, b Label) bool {
	x, y := reporterHash(a.Value()), reporterHash(b.Value())
	return x < y || x == y && a.Value() < b.Value()
}

// ParseLabel converts an untrusted zone or revision name to a Label, and reports whether it is valid.
func ParseLabel(text string) (n Label, ok bool) {
	switch {
	case text == "":
		return n, true
	case len(text) > MaxLabelLength || !utf8.ValidString(text) || strings.ContainsFunc(text, unicode.IsControl):
		return n, false
	}
	return unique.Make(text), true
}

// origin caches a reporting client's zone and revision as validated labels.
type origin struct {
	caller  Caller
	labels  [Dimensions]Label
	invalid uint64 // number of invalid labels
}

func (o *origin) set(c Caller) {
	if o.caller == c {
		return
	}
	*o = origin{caller: Caller{strings.Clone(c.Zone), strings.Clone(c.Revision)}}
	for k, text := range [Dimensions]string{c.Zone, c.Revision} {
		ok := false
		if o.labels[k], ok = ParseLabel(text); !ok {
			o.invalid++
		}
	}
}

// labeled reports whether the client gave a valid zone or revision name.
func (o *origin) labeled() bool { return o.labels != [Dimensions]Label{} }

// CallerOutcomes is one second of an instance's results from callers in one zone or revision.
type CallerOutcomes struct {
	Caller Label // zero for unlabeled callers and labels beyond the limit
	Outcomes
}

// Breakdown groups an instance's request results by caller zone or revision. It covers only clients
// that saw at least half of their requests to the service fail in that second.
//
// Only the first [MaxLabels] labels in hash order get their own entry, and each such entry is
// complete. The result therefore does not depend on the order of reports or on the relays that merged
// them.
type Breakdown []CallerOutcomes

// Add adds request results x to the entry for callers with zone or revision c.
func (ps *Breakdown) Add(c Label, x Outcomes) {
	at := ps.find(c)
	if at < 0 && c != (Label{}) && ps.numLabels() == MaxLabels {
		last := ps.last()
		if labelLess(c, (*ps)[last].Caller) {
			out := (*ps)[last]
			(*ps)[last] = CallerOutcomes{Caller: c}
			ps.Add(Label{}, out.Outcomes)
			at = last
		} else {
			c, at = Label{}, ps.find(Label{})
		}
	}
	if at < 0 {
		at = len(*ps)
		*ps = append(*ps, CallerOutcomes{Caller: c})
	}
	Join(&(*ps)[at].Outcomes, x)
}

func (ps *Breakdown) find(c Label) int {
	for i := range *ps {
		if (*ps)[i].Caller == c {
			return i
		}
	}
	return -1
}

// numLabels returns the number of entries to compare with MaxLabels. The entry for unnamed callers is
// excluded only once the list has reached that length, which saves a search in shorter lists.
func (ps *Breakdown) numLabels() int {
	if len(*ps) < MaxLabels || ps.find(Label{}) < 0 {
		return len(*ps)
	}
	return len(*ps) - 1
}

// last returns the index of the entry to evict first, whose label is last in hash order, or -1.
func (ps *Breakdown) last() (at int) {
	at = -1
	for i := range *ps {
		if c := (*ps)[i].Caller; c != (Label{}) && (at < 0 || labelLess((*ps)[at].Caller, c)) {
			at = i
		}
	}
	return at
}

// Total returns all request results for an instance: those in row, plus those kept apart in breakdown
// because they came from clients whose requests mostly failed.
func Total(row Outcomes, breakdown *[Dimensions]Breakdown) Outcomes {
	for i := range breakdown[ByZone] { // both dimensions have the same total
		Join(&row, breakdown[ByZone][i].Outcomes)
	}
	return row
}

// Tally sums one second of a service's request results from callers in one zone or revision.
type Tally struct {
	Caller             Label
	Results, Failed    uint64
	Reporters, Failing Sketch // all clients, and those with at least 50% errors
}

func (t *Tally) Add(o *Tally) {
	t.Results, t.Failed = t.Results+o.Results, t.Failed+o.Failed
	t.Reporters, t.Failing = t.Reporters|o.Reporters, t.Failing|o.Failing
}

// FindOrInsert returns the index of the entry in *all for which name returns c, adding create() if
// there is none. The list keeps only the [MaxLabels] labels with the lowest hashes. overflow is true
// if a label had to be dropped, and the index is -1 if the dropped label is c itself.
func FindOrInsert[T any](all *[]T, c Label, name func(T) Label, create func() T) (at int, overflow bool) {
	if at = slices.IndexFunc(*all, func(x T) bool { return name(x) == c }); at >= 0 {
		return at, false
	}
	if len(*all) < MaxLabels {
		*all = append(*all, create())
		return len(*all) - 1, false
	}
	last := 0
	for i := range *all {
		if labelLess(name((*all)[last]), name((*all)[i])) {
			last = i
		}
	}
	if !labelLess(c, name((*all)[last])) {
		return -1, true
	}
	(*all)[last] = create()
	return last, true
}
