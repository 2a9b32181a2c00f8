package inventory

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
)

// DefaultMaxLag is the age at which a source's data is stale, unless it sets Traits.MaxLag.
const DefaultMaxLag = 10 * time.Second

// SourceState summarizes one scope of a source, such as a host: its instance counts and data age.
type SourceState struct {
	Source             registry.Source
	Name               string        // of the scope
	Listed, Registered int           // running instances at the source and in the registry
	Reported           bool          // whether it has reported to the current leader
	Lag, MaxLag        time.Duration // the age of its data, and the source's limit
}

// Current reports whether the source has reported its instances within its maximum lag.
func (s SourceState) Current() bool { return s.Reported && s.Lag < cmp.Or(s.MaxLag, DefaultMaxLag) }

// Values of Difference.Kind. Any other value is the name of a field.
const (
	Unregistered       = "unregistered" // listed but not registered
	Missing            = "missing"      // registered but not listed
	UnconfirmedRemoval = "unconfirmed"  // missing, and the removal awaits confirmation
	Expired            = "expired"      // registered but not renewed in time
)

// Difference is a disagreement between a source and the registry about an instance.
type Difference struct {
	Source                     registry.Source
	Name                       string // the reporting part of the source, such as a host
	Service, Instance          string
	Kind                       string
	SourceValue, RegistryValue string // the values in the source and in the registry
}

// Compare returns the state of each source, and where its instances differ from the registry's. With
// useCache, it skips the instance lists that are already known to match.
func (in *Inventory) Compare(useCache bool) (states []SourceState, differences []Difference) {
	for _, s := range in.sinks {
		names := slices.AppendSeq(slices.Collect(maps.Keys(s.scopes)), in.reg.Scopes(s.name))
		slices.Sort(names)
		for _, name := range slices.Compact(names) {
			state := SourceState{Source: s.name, Name: name, MaxLag: s.traits.MaxLag}
			if sc := s.scopes[name]; sc != nil {
				differences = append(differences, in.compareListing(sc, useCache, &state)...)
			} else {
				rows := in.running(scopeID{s.name, name})
				if state.Registered = len(rows); len(rows) == 0 {
					continue
				}
				if s.traits.Renewed {
					differences = append(differences, in.compareRenewals(rows, &state)...)
				}
			}
			states = append(states, state)
		}
	}
	return states, differences
}

// compareListing returns how the instances listed by sc, such as a host, differ from the registry. It
// fills in state's counts and lag. With useCache, it skips a list that is known to match.
func (in *Inventory) compareListing(sc *scope, useCache bool, state *SourceState) []Difference {
	state.Reported, state.Lag = !sc.listing.Partial, sc.listing.Age
	if !sc.failingSince.IsZero() {
		state.Lag += time.Since(sc.failingSince)
	}
	if useCache && sc.synced != nil {
		state.Listed, state.Registered = sc.synced.running, sc.synced.running
		return nil
	}
	state.Listed, state.Registered = in.summarize(sc).running, len(in.running(sc.scopeID))
	if sc.listing.Partial {
		return nil
	}
	return in.differences(sc)
}

// compareRenewals returns a difference for each expired lease in rows, and fills in state.
func (in *Inventory) compareRenewals(rows []registry.Instance, state *SourceState) (out []Difference) {
	state.Reported, state.Lag = true, math.MaxInt64
	for _, x := range rows {
		age := time.Duration(max(in.cfg.Eval.Now()-in.state(x.ID).renewedAt, 0)) * time.Second
		state.Lag = min(state.Lag, age)
		if x.Expired {
			out = append(out, newDifference(x, Expired, fmt.Sprintf("renewed %s ago", age), "registered"))
		}
	}
	state.Listed = len(rows) - len(out)
	return out
}

// differences returns where the registry disagrees with the instances listed by sc, such as a host.
func (in *Inventory) differences(sc *scope) (out []Difference) {
	listed := map[string]bool{}
	for _, i := range sc.instances() {
		listed[i.ID] = true
		want := in.entry(sc.scopeID, sc.deployed, i)
		if x, known := in.reg.Get(i.ID); known {
			out = append(out, compareFields(want, x)...)
		} else if !i.Gone {
			out = append(out, newDifference(want, Unregistered, cmp.Or(string(i.Readiness.State), i.Address), "-"))
		}
	}
	for _, x := range in.running(sc.scopeID) {
		switch {
		case listed[x.ID]:
		case x.Missing > 0:
			out = append(out, newDifference(x, UnconfirmedRemoval, "-", "registered"))
		default:
			out = append(out, newDifference(x, Missing, "-", "registered"))
		}
	}
	slices.SortStableFunc(out, func(a, b Difference) int {
		return cmp.Or(cmp.Compare(a.Service, b.Service), cmp.Compare(a.Instance, b.Instance))
	})
	return out
}

func newDifference(x registry.Instance, kind, listed, registered string) Difference {
	return Difference{x.Source, x.Scope, x.Service, x.ID, kind, listed, registered}
}

func compareFields(want, got registry.Instance) (out []Difference) {
	for _, f := range []struct{ name, want, got string }{
		{"source", string(want.Source), string(got.Source)},
		{"scope", want.Scope, got.Scope},
		{"service", want.Service, got.Service},
		{"host", want.Host, got.Host},
		{"revision", want.Revision, got.Revision},
		{"slot", want.Slot, got.Slot},
		{"zone", want.Zone, got.Zone},
		{"address", want.Address, got.Address},
		{"listening", strconv.FormatBool(want.Listening), strconv.FormatBool(got.Listening)},
		{"terminating", strconv.FormatBool(want.Terminating), strconv.FormatBool(got.Terminating)},
		{"gone", strconv.FormatBool(want.Gone), strconv.FormatBool(got.Gone)},
	} {
		if f.want != f.got {
			out = append(out, newDifference(want, f.name, f.want, f.got))
		}
	}
	return out
}

// running returns the registered instances that id, such as a host, reported and that are not gone.
func (in *Inventory) running(id scopeID) []registry.Instance {
	return slices.DeleteFunc(in.reg.InScope(id.source, id.name), isGone)
}

func isGone(x registry.Instance) bool { return x.Gone }
