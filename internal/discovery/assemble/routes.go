package assemble

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/view"
)

// routeInfix joins a request group and a route in the name of the route's fraction guard.
const routeInfix = " on route "

// withdrawRoutes returns, by the index of each instance, the routes whose requests it should not get. It runs the
// fraction guard for each route that an instance fails, as if those that fail it were ejected, and adds the guards'
// states to newStates.
func (a *Assembler) withdrawRoutes(sets []zoneInstances, instances []Instance, newStates map[guardKey]guardState) map[int32][]string {
	names, withdrawn := map[string]bool{}, map[int32][]string{}
	for i := range instances {
		for name := range instances[i].Fails {
			names[name] = true
		}
	}
	judged := slices.Clone(instances)
	for _, name := range slices.Sorted(maps.Keys(names)) {
		fails := func(i int32) bool {
			_, listed := instances[i].Fails[name]
			return listed && instances[i].countsForGuard() && instances[i].Verdict.InRotation()
		}
		for i := range judged {
			if judged[i].Verdict = instances[i].Verdict; fails(int32(i)) {
				judged[i].Verdict = view.Ineligible
			}
		}
		for _, set := range sets {
			set.group += routeInfix + name
			for _, i := range a.onProbation(&set, name, judged, fails) {
				judged[i].Verdict = instances[i].Verdict
			}
		}
		for _, set := range sets {
			if !slices.ContainsFunc(set.indexes, fails) {
				continue
			}
			set.group += routeInfix + name
			// Whatever the mode, a revision keeps a route that fails everywhere. Its canary could not be judged otherwise.
			if a.applyGuard(&set, judged, &Result{}, newStates).InRotation == 0 && !servedElsewhere(sets, set, name, judged) {
				continue
			}
			for _, i := range set.indexes {
				if fails(i) && !slices.Contains(set.serving, i) && !slices.Contains(withdrawn[i], name) {
					withdrawn[i] = append(withdrawn[i], name)
				}
			}
		}
	}
	return withdrawn
}

// onProbation returns the instances that get a route back so that its fraction guard need not keep those that fail it
// now. They are the fewest that suffice, of those with the oldest evidence against them.
func (a *Assembler) onProbation(set *zoneInstances, route string, judged []Instance, fails func(int32) bool) []int32 {
	var stale []int32
	counted, healthy := 0, 0
	for _, i := range set.indexes {
		if !judged[i].countsForGuard() {
			continue
		}
		if counted++; judged[i].Verdict.InRotation() {
			healthy++
		} else if fails(i) && judged[i].Fails[route] != 0 {
			stale = append(stale, i)
		}
	}
	if len(stale) == 0 || a.Policy.Mode == policy.HonorVerdicts {
		return nil
	}
	active := a.previousGuardState(set, judged).active
	if active && a.Policy.Mode == policy.HoldForOperator { // the rotation is the operator's to change
		return nil
	}
	slices.SortStableFunc(stale, func(i, j int32) int { return cmp.Compare(judged[i].Fails[route], judged[j].Fails[route]) })
	for n := range len(stale) + 1 {
		if !a.tooFewHealthy(healthy+n, counted, active) {
			return stale[:n]
		}
	}
	return nil
}

// servedElsewhere reports whether some zone of the request group of a route's set has a healthy instance.
func servedElsewhere(sets []zoneInstances, of zoneInstances, route string, judged []Instance) bool {
	return slices.ContainsFunc(sets, func(set zoneInstances) bool {
		return set.group+routeInfix+route == of.group &&
			slices.ContainsFunc(set.indexes, func(i int32) bool { return judged[i].countsForGuard() && judged[i].Verdict.InRotation() })
	})
}

func (k guardKey) isOfRoute() bool { return strings.Contains(k.group, routeInfix) }
