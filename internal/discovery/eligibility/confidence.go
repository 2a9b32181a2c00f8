package eligibility

// Confidence describes how much evidence supports a verdict.
type Confidence struct {
	// Fresh lists the enabled health signals that have recent samples.
	Fresh Profile
	// Age is the age of the newest sample in seconds, or negative if there is none.
	Age int64
}

// Confidence returns how recent the instance's health signals are. It does not affect the verdict.
func (s *State) Confidence(c *Params, now int64) Confidence {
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
	out := Confidence{Fresh: Profile{Probe: p.Probe && !a.probesStale, Self: p.Self && !a.selfStale, Outcomes: p.Outcomes && !a.outcomesStale}, Age: -1}
	if last != 0 {
		out.Age = max(now-last, 0)
	}
	return out
}

// ReceivedSignals returns the kinds of evidence that have ever arrived for the instance.
func (s *State) ReceivedSignals() Profile {
	return Profile{Probe: s.Probes.Last != 0 || s.Probes.LastSuspect != 0, Self: s.Self.At != 0, Outcomes: s.Outcomes.Last != 0}
}

// With returns the health signals that are in either profile.
func (p Profile) With(other Profile) Profile {
	return Profile{Probe: p.Probe || other.Probe, Self: p.Self || other.Self, Outcomes: p.Outcomes || other.Outcomes}
}

// Without returns the health signals in p that are not in excluded.
func (p Profile) Without(excluded Profile) Profile {
	return Profile{Probe: p.Probe && !excluded.Probe, Self: p.Self && !excluded.Self, Outcomes: p.Outcomes && !excluded.Outcomes}
}

// SignalNames lists the kinds of evidence that p enables: any of "probes", "self" and "outcomes".
func (p Profile) SignalNames() (out []string) {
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
