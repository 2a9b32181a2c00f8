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

// ScopeStatus holds the instance counts and data age for one scope. A scope is a group of instances
// that a source reports together, such as those on one host.
type ScopeStatus struct {
	Source             registry.Source
	Scope              string        // such as the host's name
	Listed, Registered int           // running instances at the source and in the registry
	Reported           bool          // whether the current leader has received a full report
	Lag, MaxLag        time.Duration // age of the data, and the age at which it is stale
}

// IsFresh reports whether the source has reported its instances within its maximum lag.
func (s ScopeStatus) IsFresh() bool { return s.Reported && s.Lag < cmp.Or(s.MaxLag, DefaultMaxLag) }

// Values of Difference.Kind. Kind may also name an instance field that differs, such as "address".
const (
	Unregistered       = "unregistered" // reported by the source, but not in the registry
	Missing            = "missing"      // in the registry, but not reported by the source
	UnconfirmedRemoval = "unconfirmed"  // like Missing, but kept until a second check confirms it
	Expired            = "expired"      // in the registry, but its lease was not renewed in time
)

// Difference is a disagreement between a source and the registry about an instance.
type Difference struct {
	Source                     registry.Source
	Scope                      string // the instance's group within the source, such as its host
	Service, Instance          string
	Kind                       string // a constant such as Missing, or a differing field such as "address"
	SourceValue, RegistryValue string // each side's value, for display; "-" if it lacks the instance
}

// Compare returns the state of each source, and where its instances differ from the registry's. With
// useCache, it skips the instance lists that are already known to match.
func (inv *Inventory) Compare(useCache bool) (states []ScopeStatus, differences []Difference) {
	inv.Refresh(false)
	inv.cfg.Lock.Lock()
	defer inv.cfg.Lock.Unlock()
	for _, s := range inv.sinks {
		names := slices.AppendSeq(slices.Collect(maps.Keys(s.scopes)), inv.reg.Scopes(s.name))
		slices.Sort(names)
		for _, name := range slices.Compact(names) {
			state := ScopeStatus{Source: s.name, Scope: name, MaxLag: s.traits.MaxLag}
			if sc := s.scopes[name]; sc != nil {
				differences = append(differences, inv.compareListing(sc, useCache, &state)...)
			} else {
				instances := inv.runningInstances(scopeID{s.name, name})
				if state.Registered = len(instances); len(instances) == 0 {
					continue
				}
				if s.traits.LeaseBased {
					differences = append(differences, inv.findExpiredLeases(instances, &state)...)
				}
			}
			states = append(states, state)
		}
	}
	return states, differences
}

// compareListing returns the differences between sc's instance list and the registry. It sets the
// instance counts and data age in status. With useCache, it skips a list that is known to match.
func (inv *Inventory) compareListing(sc *scope, useCache bool, status *ScopeStatus) []Difference {
	status.Reported, status.Lag = !sc.listing.Partial, sc.listing.Age
	status.MaxLag = cmp.Or(sc.listing.MaxLag, status.MaxLag)
	if !sc.failingSince.IsZero() {
		status.Lag += time.Since(sc.failingSince)
	}
	if useCache && sc.isSynced() {
		status.Listed, status.Registered = sc.summary.running, sc.summary.running
		return nil
	}
	status.Listed, status.Registered = countRunning(sc.instances()), len(inv.runningInstances(sc.scopeID))
	if sc.listing.Partial {
		return nil
	}
	return inv.diffAgainstRegistry(sc)
}

// findExpiredLeases returns an entry of kind Expired for each instance whose lease has run out. It
// also records in status the number of live leases and the time since the latest renewal.
func (inv *Inventory) findExpiredLeases(instances []registry.Instance, status *ScopeStatus) (out []Difference) {
	status.Reported, status.Lag = true, math.MaxInt64
	for _, x := range instances {
		age := time.Duration(max(inv.cfg.Eval.Now()-inv.instances.ensure(x.ID).renewedAt, 0)) * time.Second
		status.Lag = min(status.Lag, age)
		if x.Expired {
			out = append(out, newDifference(x, Expired, fmt.Sprintf("renewed %s ago", age), "registered"))
		}
	}
	status.Listed = len(instances) - len(out)
	return out
}

// diffAgainstRegistry returns the differences between sc's instance list and the registry.
func (inv *Inventory) diffAgainstRegistry(sc *scope) (out []Difference) {
	listed := map[string]bool{}
	for _, i := range sc.instances() {
		listed[i.ID] = true
		want := inv.toRegistryInstance(sc.scopeID, sc.deployed, i)
		if x, known := inv.reg.Get(i.ID); known {
			out = append(out, differingFields(want, x)...)
		} else if !i.Gone {
			out = append(out, newDifference(want, Unregistered, cmp.Or(string(i.Readiness.State), i.Address), "-"))
		}
	}
	for _, x := range inv.runningInstances(sc.scopeID) {
		switch {
		case listed[x.ID]:
		case x.MissedListings > 0:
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

func newDifference(inst registry.Instance, kind, sourceValue, registryValue string) Difference {
	return Difference{inst.Source, inst.Scope, inst.Service, inst.ID, kind, sourceValue, registryValue}
}

func differingFields(reported, registered registry.Instance) (out []Difference) {
	for _, f := range []struct{ name, reported, registered string }{
		{"source", string(reported.Source), string(registered.Source)},
		{"scope", reported.Scope, registered.Scope},
		{"service", reported.Service, registered.Service},
		{"host", reported.Host, registered.Host},
		{"revision", reported.Revision, registered.Revision},
		{"slot", reported.Slot, registered.Slot},
		{"zone", reported.Zone, registered.Zone},
		{"address", reported.Address, registered.Address},
		{"listening", strconv.FormatBool(reported.Listening), strconv.FormatBool(registered.Listening)},
		{"terminating", strconv.FormatBool(reported.Terminating), strconv.FormatBool(registered.Terminating)},
		{"gone", strconv.FormatBool(reported.Gone), strconv.FormatBool(registered.Gone)},
	} {
		if f.reported != f.registered {
			out = append(out, newDifference(reported, f.name, f.reported, f.registered))
		}
	}
	return out
}

// runningInstances returns the registry's running instances for one host or other reporter.
func (inv *Inventory) runningInstances(reporter scopeID) []registry.Instance {
	return slices.DeleteFunc(inv.reg.InScope(reporter.source, reporter.name), isGone)
}

// isGone reports whether the instance has exited or its removal is confirmed.
func isGone(x registry.Instance) bool { return x.Gone }
