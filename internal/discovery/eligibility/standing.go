package eligibility

// Standing is what the fraction guard needs to know about an instance besides its verdict.
type Standing struct {
	// Unproven is set if its source called it ready, but it has never passed a probe.
	Unproven bool
	// AwaitsProbe is set while its source calls it ready, and no probe has confirmed or refuted that.
	AwaitsProbe bool
	// RequestsFail is set if its latest requests failed, however long ago. An instance that gets
	// little traffic must not look better for it.
	RequestsFail bool
}

// Standing summarizes the evidence as of the last evaluation.
func (s *State) Standing(c *Params) (st Standing) {
	if s.Verdict == Eligible {
		return st
	}
	rule := s.Rule
	if rule.isForcedEjection() {
		rule = s.Saved.Rule
	}
	st.Unproven = rule == NoProbePassed
	// An orchestrator does not wait for a verdict before it stops the previous instance.
	st.AwaitsProbe = s.Rule == Starting && s.HealthySince != 0 && (c.Orchestrated || s.probeOverdue(s.EvaluatedAt))
	st.RequestsFail = s.Outcomes.Refused != 0 || ratio(s.Outcomes.Failed, s.Outcomes.Results) >= c.ErrorRateThreshold
	return st
}
