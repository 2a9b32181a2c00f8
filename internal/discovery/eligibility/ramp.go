package eligibility

import "math"

// defaultSlowStartSteps lists the weights, in thousandths, that an instance goes through during slow start.
var defaultSlowStartSteps = []Permille{100, 250, 500, 750, 1000}

// SlowStartSteps returns the weights that an instance goes through. The caller must not modify them.
func (c *Contract) SlowStartSteps() []Permille {
	if len(c.Steps) < 2 {
		return defaultSlowStartSteps
	}
	return c.Steps
}

// slowStartDoneStep is State.Step once slow start has finished. It stays valid if steps are added later.
const slowStartDoneStep = math.MaxUint8

// advanceSlowStart raises the instance's weight to the next slow start step when that is due, and reports
// whether it did. Slow start needs only time, so it also finishes without traffic.
func (s *State) advanceSlowStart(c *Params, a *assessment, nowTick int64) bool {
	switch {
	case s.Verdict == Ineligible || s.Rule == Starting || s.SlowStartDone(c):
		return false
	case c.Ramp == 0 && s.HalfOpenSince == 0:
		s.Step = slowStartDoneStep
		return true
	case s.HalfOpenSince != 0: // a half-open test is the first step
		return false
	case nowTick-s.StepSince < c.stepSeconds():
		return false
	case a.shouldLowerWeight(c, s): // pause while requests are failing
		s.StepSince = nowTick
		return false
	}
	s.Step, s.StepSince = s.Step+1, nowTick
	if s.SlowStartDone(c) {
		s.Step = slowStartDoneStep
	}
	return true
}

// CatchUpSlowStart takes the slow start steps that were due between the instance's last evaluation and
// the given tick, a period whose evidence is not replayed. The steps are not stored as they are taken.
func (s *State) CatchUpSlowStart(c *Params, tick int64) {
	if s.EvaluatedAt >= tick || !s.InRotation() || s.HalfOpenSince != 0 || s.Rule == ElevatedErrors || c.Ramp == 0 {
		return
	}
	for !s.SlowStartDone(c) && s.StepSince+c.stepSeconds() <= tick {
		s.Step, s.StepSince = s.Step+1, s.StepSince+c.stepSeconds()
	}
	if s.SlowStartDone(c) {
		s.Step = slowStartDoneStep
	}
}

// SlowStartWeight returns the fraction of full weight that slow start currently allows the instance.
func (s *State) SlowStartWeight(c *Params) Permille { return c.steps[min(int(s.Step), len(c.steps)-1)] }

// SlowStartDone reports whether the instance has finished slow start, the gradual rise to full weight.
func (s *State) SlowStartDone(c *Params) bool { return int(s.Step) >= len(c.steps)-1 }

// stepSeconds returns how long an instance stays at each weight during slow start.
func (p *Params) stepSeconds() int64 { return int64(p.Ramp) / int64(len(p.steps)-1) }
