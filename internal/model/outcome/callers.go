package outcome

import (
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
	"unique"
)

// Caller says where a reporter's calls come from. Empty is not said.
type Caller struct{ Zone, Revision string }

// Dimension is by what callers are told apart.
type Dimension int

const (
	ByZone Dimension = iota
	ByRevision
	Dimensions
)

const (
	// MostCallers of a kind are told apart at an instance, and at a service.
	MostCallers = 8
	// MaxName is how long the name of a zone or a revision may be, in bytes.
	MaxName = 64
)

// Label is the name of a zone or a revision; zero is no name.
type Label = unique.Handle[string]

// before orders names by a hash that is the same on every machine.
func before(a, b Label) bool {
	x, y := reporterHash(a.Value()), reporterHash(b.Value())
	return x < y || x == y && a.Value() < b.Value()
}

// ParseLabel makes a name of what somebody sent; false: it cannot be one.
func ParseLabel(text string) (n Label, ok bool) {
	switch {
	case text == "":
		return n, true
	case len(text) > MaxName || !utf8.ValidString(text) || strings.ContainsFunc(text, unicode.IsControl):
		return n, false
	}
	return unique.Make(text), true
}

// origin is a reporter's caller, as it said it last.
type origin struct {
	said     Caller
	names    [Dimensions]Label
	misnamed uint64 // how many of the names cannot be one
}

func (o *origin) say(c Caller) {
	if o.said == c {
		return
	}
	*o = origin{said: Caller{strings.Clone(c.Zone), strings.Clone(c.Revision)}}
	for k, text := range [Dimensions]string{c.Zone, c.Revision} {
		ok := false
		if o.names[k], ok = ParseLabel(text); !ok {
			o.misnamed++
		}
	}
}

// named says that the caller said something of itself.
func (o *origin) named() bool { return o.names != [Dimensions]Label{} }

// CallerOutcomes is what callers of one name saw of an instance in a second.
type CallerOutcomes struct {
	Caller Label // zero: of no name, and those for whom there is no place
	Outcomes
}

// Breakdown of a row are what those saw most of whose results of the service failed in
// the second, by who they are: what the others saw is never to be told apart. At
// most MostCallers have names: those that come first in the order of names, and
// nothing that they saw was ever put elsewhere. So it is the same in whatever
// order, and by whatever relays, it is put together.
type Breakdown []CallerOutcomes

// Add puts what callers of one name saw to it.
func (ps *Breakdown) Add(c Label, x Outcomes) {
	at := ps.find(c)
	if at < 0 && c != (Label{}) && ps.named() == MostCallers {
		last := ps.last()
		if before(c, (*ps)[last].Caller) {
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

// named is how many have a name.
func (ps *Breakdown) named() int {
	if len(*ps) < MostCallers || ps.find(Label{}) < 0 {
		return len(*ps)
	}
	return len(*ps) - 1
}

// last is the one whose name comes last.
func (ps *Breakdown) last() (at int) {
	at = -1
	for i := range *ps {
		if c := (*ps)[i].Caller; c != (Label{}) && (at < 0 || before((*ps)[at].Caller, c)) {
			at = i
		}
	}
	return at
}

// Total is a row with its parts.
func Total(row Outcomes, apart *[Dimensions]Breakdown) Outcomes {
	for i := range apart[ByZone] { // by revision they are the same
		Join(&row, apart[ByZone][i].Outcomes)
	}
	return row
}

// Tally is what callers of one name saw of a service in a second, in all.
type Tally struct {
	Caller             Label
	Results, Failed    uint64
	Reporters, Failing Sketch // all, and those most of whose results failed
}

func (t *Tally) Add(o *Tally) {
	t.Results, t.Failed = t.Results+o.Results, t.Failed+o.Failed
	t.Reporters, t.Failing = t.Reporters|o.Reporters, t.Failing|o.Failing
}

// FindOrInsert finds the one of a name among at most MostCallers, and makes it where
// there is a place: as with parts, those have one whose names come first. It is
// negative where there is none; crowded says that somebody has none.
func FindOrInsert[T any](all *[]T, c Label, name func(T) Label, made func() T) (at int, crowded bool) {
	if at = slices.IndexFunc(*all, func(x T) bool { return name(x) == c }); at >= 0 {
		return at, false
	}
	if len(*all) < MostCallers {
		*all = append(*all, made())
		return len(*all) - 1, false
	}
	last := 0
	for i := range *all {
		if before(name((*all)[last]), name((*all)[i])) {
			last = i
		}
	}
	if !before(c, name((*all)[last])) {
		return -1, true
	}
	(*all)[last] = made()
	return last, true
}
