package service

// CapacityRule says which of a revision's instances must be live before its share changes. A greater rule needs more.
type CapacityRule int

const (
	NeedsNone CapacityRule = iota
	NeedsOne               // scaling and repair add the rest
	NeedsAll
	NeedsMore // it must grow first
)

// CapacityFor returns the rule for giving percent of the traffic, which needs n instances, to a revision.
func (s Scaling) CapacityFor(rev Revision, percent, n int, cs *ClusterState) CapacityRule {
	rule := s.usualCapacityFor(rev, percent, n, cs)
	if s.Catalog.Value.Rollout.FallsBackOn(rev.Name) {
		return min(rule, NeedsOne)
	}
	return rule
}

func (s Scaling) usualCapacityFor(rev Revision, percent, n int, cs *ClusterState) CapacityRule {
	v, d := s.CurrentRollout(), s.Desired.Value
	movesInSteps := v.SetsTraffic() || d.Strategy.With(d.StrategyOverride).gradual()
	switch serving := v.Serving(rev.Name); {
	case percent < serving && movesInSteps:
		return NeedsNone
	case percent > serving && v.isUndersized(rev.Name, n), !s.Catalog.Value.Serves(rev.Name):
		return NeedsAll
	case n > s.InstanceCount(rev): // it is autoscaled, and its share grows
		return NeedsMore
	case len(rev.SlotsOnPartitionedHosts(cs)) > 0: // they cannot be counted, and may be serving
		return NeedsNone
	}
	return NeedsOne
}

// FallsBackOn reports whether proxies already send the requests of a convicted revision to the named one.
func (r Rollout) FallsBackOn(revision string) bool {
	return r.Convicted() && r.Findings.Conviction.Baseline == revision
}

// isUndersized reports whether the rollout may have left the revision with fewer than n instances.
func (v RolloutView) isUndersized(revision string, n int) bool {
	if !v.includes(revision) {
		return false
	}
	sizedForItsShare := v.Strategy.MaxSurge != "" || v.Strategy.gradual() && revision == v.Revision
	return sizedForItsShare || v.SetsTraffic() && len(v.s.Revision(revision).Value.Slots) < n
}
