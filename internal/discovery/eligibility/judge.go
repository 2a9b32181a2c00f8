package eligibility

// Terms is a contract made ready for folding.
type Terms struct {
	Contract
	// Name says who a prober is, for people; nil says its number.
	Name func(prober uint32) string
	// Began is the tick with which the present leader began to listen. Who is silent
	// may not have found it yet.
	Began int64
	// LastTraffic is the last tick with request results for any instance of the service.
	LastTraffic int64

	decay decay
	steps []Permille // at least two, the last is whole
}

// Prepare makes a contract that [Contract.Check] accepted ready.
func Prepare(c Contract) *Terms {
	t := &Terms{Contract: c, decay: halving(c.HalfLife), steps: c.Steps}
	if len(t.steps) < 2 {
		t.steps = defaultSteps
	}
	return t
}

const outcomeWait = 2 // seconds in which callers of a busy instance would notice a closed port

// Change is a transition: what the verdict was, and what it is.
type Change struct {
	From, To           Verdict
	FromRule, Rule     Rule
	Quarantined        bool // this change began a quarantine
	FromWeight, Weight Permille
}

// Fold folds one sealed tick into the state and judges it. It returns the
// change, if there was one, and the tick at which the state must be judged
// again even without evidence.
func (s *State) Fold(c *Terms, e Evidence, f Facts, now int64) (ch Change, changed bool, due int64) {
	s.see(c, e, now)
	return s.Judge(c, f, now)
}

// Judge decides by what is remembered. It is a list: the first rule that
// applies decides.
func (s *State) Judge(c *Terms, f Facts, now int64) (ch Change, changed bool, due int64) {
	s.Judged = now
	ch = Change{From: s.Verdict, FromRule: s.Rule, FromWeight: s.Weight}
	if s.Rule.isFact() && !f.out() {
		s.resume(now)
	}
	l := s.look(c, now)
	ch.To, ch.Rule, ch.Weight = s.decide(c, f, &l, now)
	s.NeedsTrial = s.NeedsTrial || ch.Rule == FailingCallers
	was, is := ch.From.in(ch.FromRule), ch.To.in(ch.Rule)
	if was != is && ch.FromRule.ByEvidence() && ch.Rule.ByEvidence() && s.flap(now) {
		s.quarantine(now)
		ch.To, ch.Rule, ch.Weight, ch.Quarantined = Ineligible, Quarantined, 0, true
		is = false
	}
	if was != is {
		s.becomeMoved(is, now)
	}
	moved := ch.To != ch.From || ch.Rule != ch.FromRule
	if moved {
		s.Since = now
	}
	changed = moved || ch.Weight != ch.FromWeight
	s.Verdict, s.Rule, s.Weight = ch.To, ch.Rule, ch.Weight
	if s.climb(c, &l, now) {
		changed = true
	}
	if changed { // what follows from a change is seen at the next tick
		return ch, true, now + 1
	}
	return ch, false, s.due(c, now)
}

// heard is the tick of the last word of any class.
func (s *State) heard() int64 {
	return max(s.Probes.Last, s.Self.At, s.Outcomes.Last, s.Outcomes.Refused)
}

// becomeMoved is what follows from entering or leaving rotation.
func (s *State) becomeMoved(in bool, now int64) {
	s.CleanSince = 0
	s.Step, s.StepSince = 0, now
	if in {
		s.Ready = true
	} else {
		s.TrialSince = 0
	}
}

// resume goes on from before a fact that is over.
func (s *State) resume(now int64) {
	s.Verdict, s.Rule, s.CleanSince = s.Before.Verdict, s.Before.Rule, 0
	if s.Verdict.in(s.Rule) {
		s.Weight = 1000
	}
	s.leaveBehind(now)
}

// leaveBehind drops what callers saw before an instance was out: it says nothing of
// how it is now.
func (s *State) leaveBehind(now int64) {
	if s.Outcomes.Last < now {
		s.Outcomes.forget(now)
	}
}

// holdOut puts the instance out by a fact. What evidence had made of it until then
// is remembered: it goes on from there.
func (s *State) holdOut(by Rule) (Verdict, Rule, Permille) {
	switch {
	case s.Rule.isFact():
	case s.Rule == Trial: // which it has not passed
		s.Before = Stand{Ineligible, FailingCallers}
	default:
		s.Before = Stand{s.Verdict, s.Rule}
	}
	return Ineligible, by, 0
}

// decide is the list.
func (s *State) decide(c *Terms, f Facts, l *look, now int64) (Verdict, Rule, Permille) {
	switch {
	case f.Gone:
		return s.holdOut(Gone)
	case f.LeaseEnded:
		return s.holdOut(LeaseEnded)
	case f.HeldOut:
		return s.holdOut(HeldOut)
	case s.Rule != Starting && s.heard() < c.Began && now-c.Began <= int64(c.SilentAfter):
		return s.Verdict, s.Rule, s.Weight // what is recorded stands, until a new leader hears of it
	}
	against, is := s.against(c, l, now)
	switch {
	case is && s.Rule == Starting:
		return Unknown, Starting, 0 // it never was in rotation: nothing is taken out
	case is && !s.quarantined(now):
		s.CleanSince = 0
		return Ineligible, against, 0
	case is:
		s.CleanSince = 0
		return Ineligible, Quarantined, 0
	case s.Rule == Starting:
		return s.start(c, l, now)
	case s.Verdict == Ineligible:
		return s.comeBack(c, l, now)
	}
	return s.serve(c, l, now)
}

// against is the rule by which evidence puts the instance out now, if any.
func (s *State) against(c *Terms, l *look, now int64) (Rule, bool) {
	switch {
	case s.Probes.Refused != 0 && !l.probesSilent && s.believed():
		return RefusedToProbers, true
	case s.Outcomes.Refused != 0 && now-s.Outcomes.Refused <= int64(c.SilentAfter):
		return RefusedToCallers, true
	case !l.selfSilent && s.Self.Draining:
		return SaysDraining, true
	case !l.selfSilent && !s.Self.Ready:
		return SaysUnready, true
	case !l.selfSilent && s.Self.Down:
		return DependencyDown, true
	case l.blocker(c) == NotBlocked:
		return FailingCallers, true
	case l.failing(c, s) && !s.contested() && (c.probesDecide() || l.callersAgree(c)):
		return FailingProbes, true
	case l.silentAndFailing(c, s, now):
		return SilentAndFailing, true
	case l.allSilent && c.SilenceFails && now-s.Born > int64(c.SilentAfter):
		return SilenceForbidden, true
	}
	return 0, false
}

// start decides about an instance that was never in rotation.
func (s *State) start(c *Terms, l *look, now int64) (Verdict, Rule, Permille) {
	waited := now-s.Born > int64(c.SilentAfter)
	switch {
	case c.Profile.Probe && !l.probesSilent && l.lastGood(s):
	case c.Profile.Probe && l.probesSilent && s.Probes.At == 0 && waited && !l.selfSilent: // no prober looks here: its own word
	case !c.Profile.Probe && c.Profile.Self && !l.selfSilent:
	case !c.Profile.Probe && !c.Profile.Self: // callers are all there is
	default:
		return Unknown, Starting, 0
	}
	return s.serve(c, l, now)
}

// comeBack decides about an instance that is out by evidence, and against
// which nothing speaks at this moment.
func (s *State) comeBack(c *Terms, l *look, now int64) (Verdict, Rule, Permille) {
	if !s.clean(c, l) {
		s.CleanSince = 0
		return s.stay(now)
	}
	if s.CleanSince == 0 {
		s.CleanSince = now
	}
	if now-s.CleanSince < int64(c.ReturnAfter) || s.quarantined(now) {
		return s.stay(now)
	}
	if c.Profile.Outcomes && (s.NeedsTrial || s.removedByCallers()) {
		s.TrialSince, s.TrialOK = now, 0
		s.Outcomes.forget(now)
		return Degraded, Trial, 1000
	}
	s.leaveBehind(now)
	return s.serve(c, l, now)
}

// stay keeps an instance out, by quarantine as long as that lasts.
func (s *State) stay(now int64) (Verdict, Rule, Permille) {
	if s.quarantined(now) {
		return Ineligible, Quarantined, 0
	}
	return Ineligible, s.Rule, 0
}

// removedByCallers reports whether only callers could tell that the instance
// is well again. What put it into quarantine is not remembered: callers are
// asked.
func (s *State) removedByCallers() bool {
	switch s.Rule {
	case FailingCallers, RefusedToCallers, SilentAndFailing, Quarantined:
		return true
	}
	return false
}

// clean reports whether a fresh look speaks for an instance that is out. Where
// no prober looks any more, its own word ends what its own word began.
func (s *State) clean(c *Terms, l *look) bool {
	if c.Profile.Probe && !(l.probesSilent && s.Rule.byItself()) {
		return !l.probesSilent && l.bad < c.In && l.lastGood(s)
	}
	if c.Profile.Self {
		return !l.selfSilent && s.Self.Ready
	}
	return true // only callers can tell: a trial will
}

// serve decides about an instance in rotation against which nothing speaks
// strongly enough to put it out.
func (s *State) serve(c *Terms, l *look, now int64) (Verdict, Rule, Permille) {
	if s.TrialSince != 0 {
		if !s.trialPassed(c, now) {
			return Degraded, Trial, 1000
		}
		s.TrialSince, s.NeedsTrial, s.StepSince = 0, false, now
	}
	dependent := Permille(1000)
	if !l.selfSilent {
		dependent = max(1000-s.Self.Worst, leastWeight)
	}
	switch {
	case l.allSilent && s.Rule != Starting:
		return Unknown, Unseen, 1000
	case l.degraded(c, s):
		return Degraded, FailingSome, min(max(tenths(1000-l.failed), c.LeastByOutcomes), dependent)
	case l.failing(c, s) && !s.contested(): // it would be out, if they decided alone
		return Degraded, ProbesAlone, min(max(tenths(1000-l.bad), c.LeastByProbes), dependent)
	case dependent < 1000:
		return Degraded, Dependent, tenths(dependent)
	case l.failing(c, s), s.Probes.Refused != 0 && !l.probesSilent:
		return Eligible, Disagree, 1000
	case l.differ(c, s):
		return Eligible, ProbersDiffer, 1000
	}
	return Eligible, Serving, 1000
}

// leastWeight is the least that evidence may leave of a weight: a dependency
// never takes an instance out, and what fails some still serves some.
const leastWeight = 100

// tenths rounds a weight to tenths, so that it does not change with each tick.
func tenths(w Permille) Permille { return max((w+50)/100*100, leastWeight) }
