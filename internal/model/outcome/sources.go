package outcome

import (
	"cmp"
	"slices"
	"strings"
)

// Sample counts requests to one instance. Compared counts the requests from clients that also called
// other instances. Expected is how many of those would have failed at the other instances' failure
// rate, multiplied by 1000.
type Sample struct{ Results, Failed, Compared, Expected uint64 }

func (s Sample) Plus(o Sample) Sample {
	return Sample{s.Results + o.Results, s.Failed + o.Failed, s.Compared + o.Compared, s.Expected + o.Expected}
}

func (s Sample) Minus(o Sample) Sample {
	sub := func(a, b uint64) uint64 { return a - min(a, b) }
	return Sample{
		sub(s.Results, o.Results), sub(s.Failed, o.Failed),
		sub(s.Compared, o.Compared), sub(s.Expected, o.Expected),
	}
}

func (s Sample) Halved() Sample {
	return Sample{s.Results / 2, s.Failed / 2, s.Compared / 2, s.Expected / 2}
}

// Source names a client that saw requests to an instance fail, and sums its reports with failures.
type Source struct {
	Identity string // ROLE/NAME
	Sample
}

func (s Source) IsGateway() bool { return strings.HasPrefix(s.Identity, "gateway/") }

// MaxSources limits the length of [Sources].
const MaxSources = 8

// Sources lists the identities that reported the most failures, in descending order. Lists are
// shared and must not be modified.
type Sources []Source

// Merge returns both lists combined, summing each client's counts and keeping the top [MaxSources].
func (ss Sources) Merge(more Sources) Sources {
	if len(more) == 0 {
		return ss
	}
	out := append(make(Sources, 0, len(ss)+len(more)), ss...)
	for _, s := range more {
		if i := slices.IndexFunc(out, func(o Source) bool { return o.Identity == s.Identity }); i >= 0 {
			out[i].Sample = out[i].Plus(s.Sample)
		} else {
			out = append(out, s)
		}
	}
	slices.SortFunc(out, func(a, b Source) int {
		return cmp.Or(cmp.Compare(b.Failed, a.Failed), cmp.Compare(a.Identity, b.Identity))
	})
	return out[:min(len(out), MaxSources)]
}

// Attribution returns text such as "; failures reported by gateway/a", or "" if ss is empty.
func (ss Sources) Attribution() string {
	if len(ss) == 0 {
		return ""
	}
	names := make([]string, len(ss))
	for i, s := range ss {
		names[i] = s.Identity
	}
	text := "; failures reported by " + strings.Join(names, ", ")
	if len(ss) == MaxSources {
		text += " and possibly others"
	}
	return text
}
