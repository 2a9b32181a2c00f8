package eligibility

// Confidence is how much evidence a verdict rests on.
type Confidence struct {
	// Heard are the classes of the profile that are not silent.
	Heard Profile
	// Age of the newest sample of any, in ticks; negative where there never was one.
	Age int64
}

// Confidence is how much evidence there is at now. It decides nothing.
func (s *State) Confidence(c *Terms, now int64) Confidence {
	l, p := s.look(c, now), c.Profile
	last := int64(0)
	for _, x := range []struct {
		declared bool
		at       int64
	}{{p.Probe, s.Probes.Last}, {p.Self, s.Self.At}, {p.Outcomes, s.Outcomes.Last}} {
		if x.declared {
			last = max(last, x.at)
		}
	}
	out := Confidence{Heard: Profile{Probe: p.Probe && !l.probesSilent, Self: p.Self && !l.selfSilent, Outcomes: p.Outcomes && !l.callersSilent}, Age: -1}
	if last != 0 {
		out.Age = max(now-last, 0)
	}
	return out
}

// Ever are the classes of which anything ever came.
func (s *State) Ever() Profile {
	return Profile{Probe: s.Probes.Last != 0 || s.Probes.Waiting != 0, Self: s.Self.At != 0, Outcomes: s.Outcomes.Last != 0}
}

// With are the classes of both.
func (p Profile) With(o Profile) Profile {
	return Profile{Probe: p.Probe || o.Probe, Self: p.Self || o.Self, Outcomes: p.Outcomes || o.Outcomes}
}

// Without are the classes of p that the other lacks.
func (p Profile) Without(o Profile) Profile {
	return Profile{Probe: p.Probe && !o.Probe, Self: p.Self && !o.Self, Outcomes: p.Outcomes && !o.Outcomes}
}

// Classes of the profile, by the names that explanations have for them.
func (p Profile) Classes() (out []string) {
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
