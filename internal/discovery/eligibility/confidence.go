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

// ReceivedSignals returns the signals for which a sample has ever arrived.
func (s *State) ReceivedSignals() Profile {
	return Profile{Probe: s.Probes.Last != 0 || s.Probes.LastSuspect != 0, Self: s.Self.At != 0, Outcomes: s.Outcomes.Last != 0}
}

// With returns the union of p and o.
func (p Profile) With(o Profile) Profile {
	return Profile{Probe: p.Probe || o.Probe, Self: p.Self || o.Self, Outcomes: p.Outcomes || o.Outcomes}
}

// Without returns the signals that are in p but not in o.
func (p Profile) Without(o Profile) Profile {
	return Profile{Probe: p.Probe && !o.Probe, Self: p.Self && !o.Self, Outcomes: p.Outcomes && !o.Outcomes}
}

// Signals returns the names of the profile's signals, as shown in explanations.
func (p Profile) Signals() (out []string) {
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
