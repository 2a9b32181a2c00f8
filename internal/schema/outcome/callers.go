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

// Dimension selects whether request results are grouped by the caller's zone or by its revision.
type Dimension int

const (
	ByZone Dimension = iota
	ByRevision
	NumDimensions
)

const (
	// MaxLabels is the most caller zones tracked per instance or service. It also applies to revisions.
	MaxLabels = 8
	// MaxLabelLength limits a zone or revision name, in bytes.
	MaxLabelLength = 64
)

// Label is an interned zone or revision name. The zero value means unlabeled.
type Label = unique.Handle[string]

// labelLess orders labels by a hash that is the same on every machine.
func labelLess(a, b Label) bool {
	x, y := stableHash(a.Value()), stableHash(b.Value())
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

// callerLabels caches a reporting client's zone and revision as validated labels.
type callerLabels struct {
	caller  Caller
	labels  [NumDimensions]Label
	invalid int // number of invalid labels
}

func (l *callerLabels) set(c Caller) {
	if l.caller == c {
		return
	}
	*l = callerLabels{caller: Caller{strings.Clone(c.Zone), strings.Clone(c.Revision)}}
	for k, text := range [NumDimensions]string{c.Zone, c.Revision} {
		ok := false
		if l.labels[k], ok = ParseLabel(text); !ok {
			l.invalid++
		}
	}
}

// hasLabel reports whether the client gave a valid zone or revision name.
func (l *callerLabels) hasLabel() bool { return l.labels != [NumDimensions]Label{} }

// CallerOutcomes is one second of an instance's results from callers in one zone or revision.
type CallerOutcomes struct {
	Caller Label // zone or revision name; zero if unknown or beyond MaxLabels
	Outcomes
}

// Breakdown groups one second of an instance's request results by caller zone or revision. It covers
// only clients for which at least half of all requests to the service failed.
//
// At most [MaxLabels] names get their own entry. They are chosen by hash, so the order of reports
// does not matter.
type Breakdown []CallerOutcomes

// Add adds request results to the entry for the caller's zone or revision.
func (b *Breakdown) Add(caller Label, x Outcomes) {
	at := b.indexOfCaller(caller)
	if at < 0 && caller != (Label{}) && b.isFull() {
		last := b.nextToEvict()
		if labelLess(caller, (*b)[last].Caller) {
			out := (*b)[last]
			(*b)[last] = CallerOutcomes{Caller: caller}
			b.Add(Label{}, out.Outcomes)
			at = last
		} else {
			caller, at = Label{}, b.indexOfCaller(Label{})
		}
	}
	if at < 0 {
		at = len(*b)
		*b = append(*b, CallerOutcomes{Caller: caller})
	}
	Accumulate(&(*b)[at].Outcomes, &x)
}

func (b *Breakdown) indexOfCaller(caller Label) int {
	for i := range *b {
		if (*b)[i].Caller == caller {
			return i
		}
	}
	return -1
}

// isFull reports whether [MaxLabels] zones or revisions already have their own entry.
func (b *Breakdown) isFull() bool {
	return len(*b) > MaxLabels || len(*b) == MaxLabels && b.indexOfCaller(Label{}) < 0
}

// nextToEvict returns the index of the entry to drop from b when it is full, or -1 if there is none.
func (b *Breakdown) nextToEvict() (at int) {
	at = -1
	for i := range *b {
		if c := (*b)[i].Caller; c != (Label{}) && (at < 0 || labelLess((*b)[at].Caller, c)) {
			at = i
		}
	}
	return at
}

// FailingCallers holds an instance's results from the clients for which at least half of all requests to the
// service failed. It has the same results twice, grouped by zone and by revision.
type FailingCallers [NumDimensions]Breakdown

// Plus returns the sum of the other clients' results and those in f, which may be nil.
func (f *FailingCallers) Plus(others Outcomes) Outcomes {
	if f != nil {
		for i := range f[ByZone] {
			Accumulate(&others, &f[ByZone][i].Outcomes)
		}
	}
	return others
}

// Tally sums one second of a service's request results from callers in one zone or revision.
type Tally struct {
	Caller             Label
	Results, Failed    uint64
	Reporters, Failing ClientSet // all clients, and those with at least 50% errors
}

func (t *Tally) Add(o *Tally) {
	t.Results, t.Failed = t.Results+o.Results, t.Failed+o.Failed
	t.Reporters, t.Failing = t.Reporters|o.Reporters, t.Failing|o.Failing
}

// FindOrInsert returns the index of the entry with the given label, creating the entry if needed.
// Beyond [MaxLabels] entries, it drops the label with the highest hash and sets overflow. The index
// is -1 if the new label was dropped.
func FindOrInsert[T any](entries *[]T, label Label, labelOf func(T) Label, create func() T) (index int, overflow bool) {
	if index = slices.IndexFunc(*entries, func(x T) bool { return labelOf(x) == label }); index >= 0 {
		return index, false
	}
	if len(*entries) < MaxLabels {
		*entries = append(*entries, create())
		return len(*entries) - 1, false
	}
	last := 0
	for i := range *entries {
		if labelLess(labelOf((*entries)[last]), labelOf((*entries)[i])) {
			last = i
		}
	}
	if !labelLess(label, labelOf((*entries)[last])) {
		return -1, true
	}
	(*entries)[last] = create()
	return last, true
}
