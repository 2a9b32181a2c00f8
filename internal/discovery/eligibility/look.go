package eligibility

import (
	"math"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/model/outcome"
)

// look is what the classes say at one moment.
type look struct {
	probesSilent, selfSilent, callersSilent, allSilent bool

	bad        Permille       // share of the probers' looks that failed
	failed     Permille       // share of the callers' results that failed
	worse      Permille       // by how much that is more than at siblings under the same reporters
	compared   bool           // siblings were called as well, and did well or not
	siblings   Permille       // share of failures expected of siblings
	count      uint32         // the callers' results in the last ten to twenty seconds
	unanswered uint32         // of these
	reporters  outcome.Sketch // who they were
	hurt       outcome.Sketch // who of them fared worse here
	sufficient bool
	quorum     bool // enough of the reporters fared worse here

	accumulated  bool     // traffic is low, so failed and siblings cover the whole episode
	failedLately Permille // the failure rate of the last seconds, even if accumulated
	significant  bool     // the difference from the peers is not chance
	corroborated bool     // the evidence does not depend on one workload identity
}

func (s *State) look(c *Terms, now int64) look {
	silent := func(last int64) bool { return last == 0 || now-last > int64(c.SilentAfter) }
	l := look{
		probesSilent: silent(s.Probes.Last), selfSilent: silent(s.Self.At), callersSilent: silent(s.Outcomes.Last),
		bad:    share(s.Probes.Bad, s.Probes.Looks),
		failed: share(s.Outcomes.Bad, s.Outcomes.Results),
	}
	// Where callers are all there is, no traffic is no silence: the endpoint
	// is served, with its health unknown.
	l.allSilent = l.probesSilent && l.selfSilent && l.callersSilent && (c.Profile.Probe || c.Profile.Self)
	// Of who is out callers are silent, and so it comes back in time. Of others their
	// silence changes nothing of what they said last.
	at := now
	if s.Verdict != Ineligible {
		at = s.Outcomes.At
	}
	l.count, l.unanswered, l.reporters, l.hurt = s.Outcomes.recent(at)
	l.sufficient = !l.callersSilent && l.count >= c.Sufficient
	l.siblings = share(s.Outcomes.Expected, s.Outcomes.Compared)
	// Half of what was seen here was also compared: fewer would let the few
	// reporters that know a sibling speak for those that know none.
	l.compared = s.Outcomes.Compared > 0 && 2*s.Outcomes.Compared >= s.Outcomes.Results
	l.quorum = l.hurt != 0 && 4*l.hurt.Count() >= l.reporters.Count()
	l.failedLately = l.failed
	if s.Outcomes.Episode != nil {
		l.addEpisode(c, s)
	}
	l.worse = l.failed - min(l.siblings, l.failed)
	return l
}

// addEpisode adds the findings of the instance's episode.
func (l *look) addEpisode(c *Terms, s *State) {
	e := s.Outcomes.Episode
	enough := s.Outcomes.Last-e.Start >= window && e.Results >= uint64(c.Sufficient/lowTrafficDivisor)
	var discount uint64
	if s.TrialSince != 0 {
		enough, discount = e.Failed >= trialFailures, trialZDiscount
	}
	l.significant = e.exceedsBaseline(e.Sample, outlierZ-discount)
	l.corroborated = e.corroborated(c, corroborationZ-discount)
	if len(e.Sources) > 0 && e.Sources[0].IsGateway() { // a gateway represents many clients
		l.quorum = true
	}
	l.accumulated = !l.callersSilent && !l.sufficient && l.count > 0 && enough
	if l.accumulated {
		l.failed = failureRate(e.Sample)
	}
	if l.accumulated || !l.compared {
		l.siblings, l.compared = e.baseline(e.Sample), e.PeerResults > 0
	}
}

// lowTrafficDivisor divides [Contract.Sufficient] for an episode that has lasted a whole window.
// Clients that eject an instance locally send it very few requests afterwards.
const lowTrafficDivisor = 5

// degraded reports whether callers fare worse here, though not badly enough,
// with the margin that keeps the weight from coming and going.
func (l *look) degraded(c *Terms, s *State) bool {
	failing := min(l.failed, l.failedLately) >= c.DegradeAt && l.significant && l.corroborated
	if s.Rule == FailingSome {
		// Weakening evidence keeps the weight low, but strong evidence from one workload does not.
		failing = l.failed >= c.In && (l.corroborated || !l.significant)
	}
	return (l.sufficient || l.accumulated) && failing && l.compared && l.worse >= c.Worse/2 && l.quorum
}

// contested reports whether callers outweigh the probers: enough of them called, and
// nearly all succeeded. That they then fall silent takes nothing of it back: a look
// does that is made clearly after it.
func (s *State) contested() bool {
	return s.Outcomes.Well != 0 && s.Probes.Last <= s.Outcomes.Well+2*window
}

// believed reports whether refusals to probers count. Callers who are many, and
// nearly all of whose requests succeed, would notice a closed port: the way from
// the probers is what is closed, and a failure now and then, which they have anyway,
// confirms nothing. A caller that was refused as well does, and calls no more: its
// one refusal counts until the probers come to look.
func (s *State) believed() bool {
	return !s.contested() || s.Outcomes.Shut != 0 && s.Outcomes.Shut >= s.Probes.Refused-window || s.hushed()
}

// hushed reports whether a failure was the last of callers by when the port was
// found to refuse, and a later look found nothing of them since: its second is
// sealed with all that went well before it.
func (s *State) hushed() bool {
	o, p := &s.Outcomes, &s.Probes
	return o.Last == o.LastBad && o.LastBad <= p.Refused+1 && p.Last >= o.LastBad+outcomeWait
}

// silentAndFailing is the way from unknown to ineligible: one class fell
// silent, and a second, independent one fails after that, though with less to go by
// than it would need alone; and not by one voice.
func (l *look) silentAndFailing(c *Terms, s *State, now int64) bool {
	wasSeen := c.callersDecide() && s.Probes.Last != 0 && s.Outcomes.Last-max(s.Probes.Last, c.Began) > int64(c.SilentAfter)
	suspected := s.Probes.Waiting != 0 && now-s.Probes.Waiting <= int64(c.SilentAfter)
	few := l.count >= few && l.failed >= c.OutByOutcomes && l.worse >= c.Worse && l.significant
	return c.Profile.Probe && (wasSeen || suspected) && !l.callersSilent && few && l.corroborated && l.quorum &&
		s.Outcomes.LastBad == s.Outcomes.Last
}

// callersAgree reports whether callers say likewise as the probers, with less to go by
// than they would need alone.
func (l *look) callersAgree(c *Terms) bool {
	return !l.callersSilent && l.count >= few && l.failed >= c.DegradeAt && l.quorum && (!l.compared || l.worse >= c.Worse/2)
}

// probesAgree reports the same of the probers.
func (l *look) probesAgree(c *Terms) bool { return !l.probesSilent && l.bad > c.OutByProbes/2 }

// failing reports whether probers put the instance out: most of the looks
// fail, and the probers are of one mind. Where they differ, the way from one
// of them may be what fails; both are named.
func (l *look) failing(c *Terms, s *State) bool {
	return !l.probesSilent && l.bad > c.OutByProbes && !slices.ContainsFunc(s.Probes.Slots[:], func(x Slot) bool {
		return x.Result == Good && s.Probes.counts(c, x)
	})
}

// differ reports whether two probers' fresh looks say different things.
func (l *look) differ(c *Terms, s *State) bool {
	a, b := s.Probes.Slots[0], s.Probes.Slots[1]
	return !l.probesSilent && s.Probes.counts(c, a) && s.Probes.counts(c, b) && (a.Result == Good) != (b.Result == Good)
}

// counts reports whether a prober's last look has its say still: until the other
// one has looked on for a while without it.
func (p *Probes) counts(c *Terms, x Slot) bool {
	return x.At != 0 && p.Last-x.At <= 2*int64(c.ProbeInterval)
}

// few results are too little to decide alone, and enough to corroborate.
const few = 5

// lastGood reports whether the probers' fresh looks were all good.
func (l *look) lastGood(s *State) bool {
	good := false
	for _, x := range s.Probes.Slots {
		switch {
		case x.At == 0 || s.Probes.Last-x.At > 2*window:
		case x.Result != Good:
			return false
		default:
			good = true
		}
	}
	return good
}

// due is the next tick at which the verdict could change without evidence.
func (s *State) due(c *Terms, now int64) int64 {
	next := int64(math.MaxInt64)
	at := func(t int64) {
		if t > now && t < next {
			next = t
		}
	}
	silent := int64(c.SilentAfter) + 1
	for _, last := range []int64{s.Probes.Last, s.Self.At, s.Outcomes.Last, s.Outcomes.Refused, s.Probes.Waiting} {
		if last != 0 {
			at(last + silent)
		}
	}
	at(s.Born + silent)
	if s.heard() < c.Began {
		at(c.Began + silent)
	}
	if s.Verdict == Ineligible {
		if s.CleanSince != 0 {
			at(s.CleanSince + int64(c.ReturnAfter))
		}
		at((s.Outcomes.At/window + 1) * window) // the windows turn
		at((s.Outcomes.At/window + 2) * window)
	}
	at(s.Quarantine.Until)
	if s.TrialSince != 0 {
		at(s.trialIdleAt(c))
	}
	if c.Ramp > 0 && s.Verdict != Ineligible && !s.Settled(c) {
		at(s.StepSince + c.pace())
	}
	return next
}
