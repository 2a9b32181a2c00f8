package eligibility

// Freshness describes how recent an instance's health signals are.
type Freshness struct {
	// Fresh lists the enabled health signals that have recent samples.
	Fresh SignalSet
	// Age is the age of the newest sample in seconds, or negative if there is none.
	Age int64
}

// Freshness returns how recent the instance's health signals are. It does not affect the verdict.
func (s *State) Freshness(c *Params, nowTick int64) Freshness {
	a, p := s.assess(c, nowTick), c.Profile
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
		out.Age = max(nowTick-last, 0)
	}
	return out
}

// ReceivedSignals returns the kinds of evidence that have ever arrived for the instance.
func (s *State) ReceivedSignals() SignalSet {
	return SignalSet{Probe: s.Probes.Last != 0 || s.Probes.LastSuspect != 0, Self: s.Self.At != 0, Outcomes: s.Outcomes.Last != 0}
}

// With returns the health signals that are in either set.
func (s SignalSet) With(other SignalSet) SignalSet {
	return SignalSet{Probe: s.Probe || other.Probe, Self: s.Self || other.Self, Outcomes: s.Outcomes || other.Outcomes}
}

// Without returns the health signals in s that are not in excluded.
func (s SignalSet) Without(excluded SignalSet) SignalSet {
	return SignalSet{Probe: s.Probe && !excluded.Probe, Self: s.Self && !excluded.Self, Outcomes: s.Outcomes && !excluded.Outcomes}
}

// SignalNames lists the kinds of evidence that s enables: any of "probes", "self" and "outcomes".
func (s SignalSet) SignalNames() (out []string) {
	for _, x := range []struct {
		has  bool
		name string
	}{{s.Probe, "probes"}, {s.Self, "self"}, {s.Outcomes, "outcomes"}} {
		if x.has {
			out = append(out, x.name)
		}
	}
	return out
}
