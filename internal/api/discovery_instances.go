package api

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/view"
)

// selectInstances applies the search and limit of a ListInstances request. It keeps the order of
// instances that are equally healthy.
func selectInstances(all []engine.InstanceStatus, search string, limit int) (selected []*engine.InstanceStatus, omitted int) {
	isZone := search != "" && slices.ContainsFunc(all, func(s engine.InstanceStatus) bool { return s.Zone == search })
	for i := range all {
		s := &all[i]
		if isZone && s.Zone != search {
			continue
		}
		fields := [...]string{s.ID, s.Name, s.Slot, s.Revision, s.Host, s.Zone, s.Address, string(s.Verdict), s.Rule.String()}
		if slices.ContainsFunc(fields[:], func(field string) bool { return strings.Contains(field, search) }) {
			selected = append(selected, s)
		}
	}
	if limit <= 0 {
		return selected, 0
	}
	worstFirst := []view.Verdict{view.Ineligible, view.Degraded, view.Unknown, view.Eligible}
	rank := func(s *engine.InstanceStatus) int {
		switch {
		case s.Gone || s.Terminating:
			return len(worstFirst) + 1
		case s.Verdict.InRotation() && s.PublishedWeight == 0: // its revision or zone has no traffic
			return len(worstFirst)
		}
		return slices.Index(worstFirst, s.Verdict)
	}
	slices.SortStableFunc(selected, func(x, y *engine.InstanceStatus) int { return cmp.Compare(rank(x), rank(y)) })
	return selected[:min(limit, len(selected))], max(len(selected)-limit, 0)
}

// knowsWeights reports whether the published weights are those that clients apply.
func knowsWeights(all []engine.InstanceStatus) bool {
	return !slices.ContainsFunc(all, func(s engine.InstanceStatus) bool { return s.WeightUnknown })
}

// countByZone counts the instances that are neither stopping nor gone.
func countByZone(all []engine.InstanceStatus) []*fairleadv1.ZoneInstances {
	zones := map[[2]string]*fairleadv1.ZoneInstances{}
	for i := range all {
		s := &all[i]
		if s.Gone || s.Terminating {
			continue
		}
		key := [2]string{s.Zone, s.Revision}
		if zones[key] == nil {
			zones[key] = &fairleadv1.ZoneInstances{Zone: s.Zone, Revision: s.Revision, Verdicts: map[string]int32{}}
		}
		zones[key].Verdicts[string(s.Verdict)]++
	}
	return slices.SortedFunc(maps.Values(zones), func(x, y *fairleadv1.ZoneInstances) int {
		return cmp.Or(cmp.Compare(x.Zone, y.Zone), cmp.Compare(x.Revision, y.Revision))
	})
}
