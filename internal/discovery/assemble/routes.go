package assemble

import (
	"maps"
	"slices"
	"strings"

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
		for _, name := range instances[i].Fails {
			names[name] = true
		}
	}
	judged := slices.Clone(instances)
	for _, name := range slices.Sorted(maps.Keys(names)) {
		fails := func(i int32) bool {
			return instances[i].countsForGuard() && instances[i].Verdict.InRotation() && slices.Contains(instances[i].Fails, name)
		}
		for i := range judged {
			if judged[i].Verdict = instances[i].Verdict; fails(int32(i)) {
				judged[i].Verdict = view.Ineligible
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

// servedElsewhere reports whether some zone of the request group of a route's set has a healthy instance.
func servedElsewhere(sets []zoneInstances, of zoneInstances, route string, judged []Instance) bool {
	return slices.ContainsFunc(sets, func(set zoneInstances) bool {
		return set.group+routeInfix+route == of.group &&
			slices.ContainsFunc(set.indexes, func(i int32) bool { return judged[i].countsForGuard() && judged[i].Verdict.InRotation() })
	})
}

func (k guardKey) isOfRoute() bool { return strings.Contains(k.group, routeInfix) }
