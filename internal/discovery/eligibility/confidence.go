package eligibility

// Freshness describes how recent an instance's health signals are.
type Freshness struct {
	// Fresh lists the enabled health signals that have recent samples.
	Fresh SignalSet
	// Age is the age of the newest sample in seconds, or negative if there is none.
	Age int64
}

// Freshness returns how recent the instance's health signals are. It does not affect the verdict.
func (s *State) Freshness(c *Params, now int64) Freshness {
	a, p := s.assess(c, now), c.Profile
	last := int64(0)
	for _, x := range []struct {
		declared bool
		at       int64
	}{{p.Probe, s.Probes.Last}, {p.Self, s.Self.At}, {p.Outcomes, s.Outcomes.Last}} {
		if x.declared {
			last = max(last, x.at)
		}
	}
	out := Freshness{Fresh: SignalSet{Probe: p.Probe && !a.probesStale, Self: p.Self && !a.selfStale, Outcomes: p.Outcomes && !a.outcomesStale}, Age: -1}
	if last != 0 {
		out.Age = max(now-last, 0)
	}
	return out
}

// ReceivedSignals returns the kinds of evidence that have ever arrived for the instance.
func (s *State) ReceivedSignals() SignalSet {
	return SignalSet{Probe: s.Probes.Last != 0 || s.Probes.LastSuspect != 0, Self: s.Self.At != 0, Outcomes: s.Outcomes.Last != 0}
}

// With returns the health signals that are in either set.
func (p SignalSet) With(other SignalSet) SignalSet {
	return SignalSet{Probe: p.Probe || other.Probe, Self: p.Self || other.Self, Outcomes: p.Outcomes || other.Outcomes}
}

// Without returns the health signals in p that are not in excluded.
func (p SignalSet) Without(excluded SignalSet) SignalSet {
	return SignalSet{Probe: p.Probe && !excluded.Probe, Self: p.Self && !excluded.Self, Outcomes: p.Outcomes && !excluded.Outcomes}
}

// SignalNames lists the kinds of evidence that p enables: any of "probes", "self" and "outcomes".
func (p SignalSet) SignalNames() (out []string) {
	for _, x := range []struct {
		has  bool
		name string
	}{{p.Probe, "probes"}, {p.Self, "self"}, {p.Outcomes, "outcomes"}} {
		if x.has {
			out = append(out, x.name)
		}
	}
	return out
}
