package eligibility

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// FailureRun holds an instance's request counts since it began to fail more than the service's other
// instances. It has no fixed time window, so it detects failures even at low traffic. Copies of a
// [State] share it, so updates must make a copy.
type FailureRun struct {
	Start int64 // tick of the first failure
	outcome.Sample
	PeerResults, PeerFailed uint64                   // requests to the other instances in the same period
	Sources                 outcome.FailuresByClient // counts for the client identities that report failures
	Streak                  FailureStreak            `json:",omitzero"`
}

const (
	// maxFailureRunResults is the number of requests above which a [FailureRun]'s counts are halved.
	maxFailureRunResults = 1000
	// maxFailureRunGap is the number of seconds without requests that ends a [FailureRun].
	maxFailureRunGap = 600
	// outlierZScore is how significant an instance's excess failures must be for an ejection. It is
	// high because the test is repeated every second.
	outlierZScore = 5
	// corroborationZScore applies to a second test, which omits the client with the most failures.
	corroborationZScore = 4
)

// extend returns a copy of r, which may be nil, with new request counts added. outcomes also carries
// the other instances' counts. The result is nil unless this instance fails more than they do.
func (r *FailureRun) extend(c *Params, outcomes *outcome.Outcomes, nowTick int64) *FailureRun {
	if r == nil && outcomes.Failed == 0 {
		return nil
	}
	next := r.plus(outcomes, nowTick)
	if failureRate(next.Sample) < max(c.RecoveryThreshold, next.baseline(next.Sample)+c.OutlierMargin/2) {
		return nil
	}
	next.Sources = next.Sources.Merge(outcomes.TopFailingClients)
	next.Streak = next.Streak.extend(c, outcomes.Sample(), nowTick)
	return new(next)
}

// plus returns a copy of r, which may be nil, with the counts of outcomes added, except those by client.
func (r *FailureRun) plus(outcomes *outcome.Outcomes, nowTick int64) FailureRun {
	next := FailureRun{Start: nowTick}
	if r != nil {
		next = *r
	}
	if next.Results > maxFailureRunResults {
		next.halve()
	}
	next.Sample = next.Plus(outcomes.Sample())
	next.PeerResults += uint64(outcomes.PeerResults)
	next.PeerFailed += uint64(outcomes.PeerFailed)
	return next
}

// halve halves all counts, so that older results weigh less.
func (r *FailureRun) halve() {
	r.Sample, r.PeerResults, r.PeerFailed = r.Halved(), r.PeerResults/2, r.PeerFailed/2
	r.Sources = slices.Clone(r.Sources)
	for i := range r.Sources {
		r.Sources[i].Sample = r.Sources[i].Halved()
	}
	r.Sources = slices.DeleteFunc(r.Sources, func(s outcome.ClientFailures) bool { return s.Failed == 0 })
}

// baseline returns the failure rate expected if other instances had served the requests in sample.
func (r *FailureRun) baseline(sample outcome.Sample) Permille {
	rate := ratio(decayedCount(r.PeerFailed), decayedCount(r.PeerResults)) // known at any traffic level
	// The peers' rate for the same clients and ticks accounts for faulty clients and shared outages.
	if 2*sample.Compared >= sample.Results {
		rate = max(rate, ratio(decayedCount(sample.ExpectedMilliFailures), decayedCount(sample.Compared*1000)))
	}
	return rate
}

// exceedsBaseline reports whether sample fails significantly more than requests to other instances.
func (r *FailureRun) exceedsBaseline(sample outcome.Sample, minZScore uint64) bool {
	rate, baseline := uint64(failureRate(sample)), uint64(r.baseline(sample))
	if rate <= baseline {
		return false
	}
	// Use the larger of the variances at the baseline and midway between the rates. With the pooled
	// rate, a few failures would be significant against a large fleet.
	gap, mid := rate-baseline, (rate+baseline+1)/2
	variance := max(mid*(1000-mid), baseline*(1000-baseline))
	peerShare := uint64(ratio(decayedCount(r.PeerResults), decayedCount(r.PeerResults+r.Results)))
	return gap*gap*sample.Results*peerShare > minZScore*minZScore*variance*1000
}

// corroborated reports whether the instance still appears faulty when the client identity with the
// most failures is ignored. This keeps one bad client from causing an ejection. Gateways are trusted.
func (r *FailureRun) corroborated(c *Params, minZScore uint64) bool {
	i := slices.IndexFunc(r.Sources, func(s outcome.ClientFailures) bool { return !s.IsGateway() })
	if i < 0 {
		return true
	}
	rest := r.Minus(r.Sources[i].Sample)
	return failureRate(rest) >= c.RecoveryThreshold && r.exceedsBaseline(rest, minZScore)
}

func failureRate(s outcome.Sample) Permille {
	return ratio(decayedCount(s.Failed), decayedCount(s.Results))
}
