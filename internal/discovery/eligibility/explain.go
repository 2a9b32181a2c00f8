package eligibility

import "fmt"

// Account is a verdict as a person reads it.
type Account struct {
	Verdict Verdict
	Rule    Rule
	Why     string   // the rule in a sentence, with its figures
	Classes []string // what each class says, one line each: probes, self, outcomes
	Next    string   // what would change the verdict
	Blocker Blocker  // the rule that prevents an ejection, if any; Why describes it
	Ramp    string   // the progress of the weight ramp, if only the ramp is pending
	Summary Summary
}

// Summary holds the numbers behind a verdict.
type Summary struct {
	// Seconds since the last sample of each class, or -1 if there is none.
	ProbeAge, SelfAge, OutcomeAge     int64
	ProbeFailures, Errors, PeerErrors Permille
	SelfReady                         bool
	Requests                          uint64
	Reporters, FailingReporters       int
}

func (s *State) summary(l *look, now int64) Summary {
	age := func(at int64) int64 {
		if at == 0 {
			return -1
		}
		return now - at
	}
	out := Summary{
		ProbeAge: age(s.Probes.Last), SelfAge: age(s.Self.At), OutcomeAge: age(s.Outcomes.Last),
		ProbeFailures: l.bad, Errors: l.failed, PeerErrors: l.siblings, SelfReady: s.Self.Ready,
		Requests: uint64(l.count), Reporters: l.reporters.Count(), FailingReporters: l.hurt.Count(),
	}
	if l.accumulated {
		out.Requests = s.Outcomes.Episode.Results
	}
	return out
}

// Explain says why the state is what it is at now.
func (s *State) Explain(c *Terms, now int64) Account {
	l := s.look(c, now)
	why, blocker := s.why(c, &l, now), s.Blocker(c, now)
	switch {
	case blocker != NotBlocked && s.Rule == Serving:
		why = blocker.describe(c, &l)
	case blocker != NotBlocked:
		why += "; " + blocker.describe(c, &l)
	}
	switch {
	case s.Rule == RefusedToCallers:
		why += s.Outcomes.RefusalSources.Attribution()
	case blocker != NotBlocked || s.removedByCallers() || s.Rule == FailingProbes:
		why += s.Outcomes.Episode.sources().Attribution()
	}
	a := Account{
		Verdict: s.Verdict, Rule: s.Rule, Blocker: blocker,
		Why:     why,
		Classes: []string{s.probesSay(c, &l, now), s.selfSays(c, &l, now), s.callersSay(c, &l, now)},
		Summary: s.summary(&l, now),
	}
	a.Next = s.next(c, &a, now)
	return a
}

func (s *State) why(c *Terms, l *look, now int64) string {
	switch s.Rule {
	case FailingCallers, FailingSome:
		return fmt.Sprintf("%s: %s of the results failed, %s are expected by its siblings", s.Rule.Says(), percent(l.failed), percent(l.siblings))
	case FailingProbes, Disagree, ProbesAlone:
		return fmt.Sprintf("%s: %s of the looks fail, above %s is out", s.Rule.Says(), percent(l.bad), percent(c.OutByProbes))
	case Quarantined:
		return fmt.Sprintf("%s: more than %d changes in %d minutes; held out for another %d s", s.Rule.Says(), flapsKept-1, FlapWindow/60, max(s.Quarantine.Until-now, 0))
	case Dependent:
		if i := int(s.Self.WorstName); i < len(c.Dependencies) {
			return fmt.Sprintf("it reports that %s is degraded by %s; that lowers its weight and no more", c.Dependencies[i].Name, percent(s.Self.Worst))
		}
	case RefusedToProbers, ProbersDiffer:
		return s.Rule.Says() + ": " + s.looks(c, now)
	}
	return s.Rule.Says()
}

// looks says what each prober saw last.
func (s *State) looks(c *Terms, now int64) (line string) {
	for _, x := range s.Probes.Slots {
		if x.At == 0 {
			continue
		}
		if line != "" {
			line += "; "
		}
		line += fmt.Sprintf("%s: %s %d s ago", c.name(x.Prober), x.Result, now-x.At)
	}
	return line
}

func (s *State) probesSay(c *Terms, l *look, now int64) string {
	switch {
	case !c.Profile.Probe:
		return "probes: its profile has none"
	case s.Probes.Last == 0 && s.Probes.Waiting == 0:
		return "probes: none yet"
	case s.Probes.Waiting == now || s.Probes.Waiting > s.Probes.Last:
		return "probes: fail, by a prober that sees most of its targets fail; waits for another's word"
	case l.probesSilent:
		return fmt.Sprintf("probes: silent for %d s", now-s.Probes.Last)
	}
	line := fmt.Sprintf("probes: %s of the looks fail; %s", percent(l.bad), s.looks(c, now))
	if c.Profile.Outcomes && !l.sufficient && !l.accumulated {
		line += "; single-class evidence, since callers are too few to decide"
	}
	return line
}

// name is the prober's, for people.
func (c *Terms) name(prober uint32) string {
	if c.Name != nil {
		if name := c.Name(prober); name != "" {
			return name
		}
	}
	return fmt.Sprintf("prober %d", prober)
}

// Enough reports whether the instance's callers are enough to decide by
// themselves at now: then probers only confirm.
func (s *State) Enough(c *Terms, now int64) bool {
	if !c.Profile.Outcomes {
		return false
	}
	l := s.look(c, now)
	return l.sufficient
}

func (s *State) selfSays(c *Terms, l *look, now int64) string {
	switch {
	case !c.Profile.Self:
		return "self: its profile has none"
	case s.Self.At == 0:
		return "self: nothing yet"
	case l.selfSilent:
		return fmt.Sprintf("self: silent for %d s", now-s.Self.At)
	case s.Self.Draining:
		return "self: draining"
	case !s.Self.Ready:
		return "self: not ready"
	case s.Self.Worst > 0 && int(s.Self.WorstName) < len(c.Dependencies):
		return fmt.Sprintf("self: ready; %s degraded by %s", c.Dependencies[s.Self.WorstName].Name, percent(s.Self.Worst))
	}
	return "self: ready"
}

func (s *State) callersSay(c *Terms, l *look, now int64) string {
	switch {
	case !c.Profile.Outcomes:
		return "outcomes: its profile has none"
	case s.Outcomes.Last == 0:
		return "outcomes: none yet" + s.Outcomes.chargedSays(now)
	case l.callersSilent:
		return fmt.Sprintf("outcomes: silent for %d s", now-s.Outcomes.Last) + s.Outcomes.chargedSays(now)
	}
	line := fmt.Sprintf("outcomes: %s of about %d results failed", percent(l.failed), s.summary(l, now).Requests)
	if l.compared {
		line += fmt.Sprintf(", %s expected by its siblings", percent(l.siblings))
	} else {
		line += ", with no siblings to compare"
	}
	line += fmt.Sprintf("; %d of %d reporters fare worse here", l.hurt.Count(), l.reporters.Count())
	if n := l.unanswered; n > 0 {
		line += fmt.Sprintf("; it gave no answer to %d callers, who gave up after seconds in which it sent nobody a byte and its siblings answered", n)
	}
	if l.compared && l.sufficient && l.failed >= c.OutByOutcomes && l.worse < c.Worse {
		line += "; its siblings fare no better, so nothing is held against it: look at what all of them share, or its callers do"
	}
	if !l.sufficient && !l.accumulated {
		line += fmt.Sprintf("; too few to decide (%d needed)", c.Sufficient)
	}
	return line + s.Outcomes.chargedSays(now)
}

// chargedSays whose results were left out a moment ago, if anybody's were.
func (o *Called) chargedSays(now int64) string {
	x := o.Charged
	if x == nil || now-x.At > window {
		return ""
	}
	return fmt.Sprintf("; callers of %s fail everywhere, others do not: charged to them, %d of %d results failed in their last second here", x.Name(), x.Failed, x.Results)
}

// Name is who they are, for people.
func (x Charged) Name() string {
	if x.Revision {
		return "revision " + x.Caller
	}
	return "zone " + x.Caller
}

// next describes what would change the verdict, and sets a.Ramp if that is the ramp.
func (s *State) next(c *Terms, a *Account, now int64) string {
	switch {
	case s.Rule == Gone:
		return "nothing: a new process is a new instance"
	case s.Rule == LeaseEnded:
		return "a renewal of its lease" + s.Before.then() +
			"; it is removed if its port refuses connections"
	case s.Rule == HeldOut:
		return "the end of the hold" + s.Before.then()
	case s.Rule == Starting:
		return "a first good look; its profile: " + c.Profile.String()
	case s.Verdict == Ineligible && s.CleanSince == 0:
		return fmt.Sprintf("%d s in which nothing speaks against it", c.ReturnAfter)
	case s.Verdict == Ineligible:
		return fmt.Sprintf("another %d s in which nothing speaks against it", max(s.CleanSince+int64(c.ReturnAfter), s.Quarantine.Until)-now)
	case s.Rule == Trial:
		return fmt.Sprintf("%d successful requests (%d so far) without failing more than its peers, "+
			"or %d s without requests to the service", trialSuccesses, s.TrialOK, s.trialIdleWait())
	case s.Verdict == Unknown:
		return "any sample of any class"
	case !s.Settled(c):
		a.Ramp = fmt.Sprintf("it has %s of its weight, step %d of %d", percent(s.Ramped(c)), s.Step+1, len(c.steps))
		return "time: " + a.Ramp
	}
	line := fmt.Sprintf("out above %s of the looks failing, or %s of its callers' results, %s more than at its siblings",
		percent(c.OutByProbes), percent(c.OutByOutcomes), percent(c.Worse))
	if !c.probesDecide() || !c.callersDecide() {
		line += "; by its contract " + map[bool]string{true: "callers", false: "probers"}[c.callersDecide()] + " must agree"
	}
	return line
}

// then is what follows once the fact that holds an instance out is over.
func (b Stand) then() string {
	switch {
	case b.Rule == Starting:
		return ", and then a first good look"
	case b.Verdict == Ineligible:
		return fmt.Sprintf(", and then what it was out for before (%s: %s)", b.Rule, b.Rule.Says())
	}
	return ""
}

// String names the signals of a profile.
func (p Profile) String() string {
	line := ""
	for _, x := range []struct {
		has  bool
		name string
	}{{p.Probe, "probes"}, {p.Self, "self-report"}, {p.Outcomes, "outcomes"}} {
		if x.has {
			if line != "" {
				line += ", "
			}
			line += x.name
		}
	}
	if line == "" {
		return "none"
	}
	return line
}

// percent shows thousandths.
func percent(p Permille) string {
	if p%10 == 0 {
		return fmt.Sprintf("%d%%", p/10)
	}
	return fmt.Sprintf("%d.%d%%", p/10, p%10)
}
