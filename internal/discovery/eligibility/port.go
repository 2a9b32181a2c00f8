package eligibility

// PortEvidence reports whether probers or clients recently reached the instance, and whether they
// were recently refused. Both can be true when their network paths differ.
func (s *State) PortEvidence(now int64) (answers, refuses bool) {
	recent := func(tick int64) bool { return tick != 0 && now-tick <= 2*window }
	p, o := &s.Probes, &s.Outcomes
	answers = recent(o.Last) && o.Last > o.LastRefusal && share(o.Failed, o.Results) < 500
	for _, slot := range p.Slots {
		answers = answers || recent(slot.At) && slot.Result == Good
	}
	refuses = p.Refused != 0 && recent(p.Last) || o.Refused != 0 && recent(o.LastRefusal)
	return answers, refuses
}
