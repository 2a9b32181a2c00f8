package eligibility

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/model/outcome"
)

// Episode accumulates an instance's request results while it fails more often than the service's
// other instances (its peers). It is bounded by count rather than time, so low traffic delays
// detection but does not prevent it. Copies of a [State] share it, so it is immutable.
type Episode struct {
	Start int64 // second of the first failure
	outcome.Sample
	PeerResults, PeerFailed uint64 // at the service's other instances during the episode
	Sources                 outcome.Sources
}

const (
	// maxEpisodeResults is the size above which an episode's counts are halved.
	maxEpisodeResults = 1000
	// maxEpisodeGap is the number of seconds without results that ends an episode.
	maxEpisodeGap = 600
	// outlierZ is the z-score that makes an instance an outlier. It is high because the test is
	// repeated every second.
	outlierZ = 5
	// corroborationZ is the z-score by which an instance must still fail more than its peers when the
	// client workload that reports the most failures is left out.
	corroborationZ = 4
)

// extend returns a copy of e with the request results x added, or nil if the instance does not fail
// more than its peers. The receiver may be nil.
func (e *Episode) extend(c *Params, x *outcome.Outcomes, now int64) *Episode {
	if e == nil && x.Failed == 0 {
		return nil
	}
	next := Episode{Start: now}
	if e != nil {
		next = *e
	}
	if next.Results > maxEpisodeResults {
		next.halve()
	}
	next.Sample = next.Plus(x.Sample())
	next.PeerResults += uint64(x.PeerResults)
	next.PeerFailed += uint64(x.PeerFailed)
	if failureRate(next.Sample) < max(c.RecoveryThreshold, next.baseline(next.Sample)+c.OutlierMargin/2) {
		return nil
	}
	next.Sources = next.Sources.Merge(x.Sources)
	return new(next)
}

// halve halves all counts, so that older results weigh less.
func (e *Episode) halve() {
	e.Sample, e.PeerResults, e.PeerFailed = e.Halved(), e.PeerResults/2, e.PeerFailed/2
	e.Sources = slices.Clone(e.Sources)
	for i := range e.Sources {
		e.Sources[i].Sample = e.Sources[i].Halved()
	}
	e.Sources = slices.DeleteFunc(e.Sources, func(s outcome.Source) bool { return s.Failed == 0 })
}

// baseline returns the failure rate expected if other instances had served the requests in s. It is
// the higher of their overall rate, which exists at any traffic level, and their rate for the same
// clients in the same seconds, which accounts for faulty clients and new shared outages.
func (e *Episode) baseline(s outcome.Sample) Permille {
	rate := share(sum(e.PeerFailed), sum(e.PeerResults))
	if 2*s.Compared >= s.Results {
		rate = max(rate, share(sum(s.Expected), sum(s.Compared*1000)))
	}
	return rate
}

// exceedsBaseline reports whether s fails more often than the peers, by a z-score above z.
func (e *Episode) exceedsBaseline(s outcome.Sample, z uint64) bool {
	rate, baseline := uint64(failureRate(s)), uint64(e.baseline(s))
	if rate <= baseline {
		return false
	}
	// Use the larger of the variances at the baseline and midway between the rates. With the pooled
	// rate, a few failures would be significant against a large fleet.
	gap, mid := rate-baseline, (rate+baseline+1)/2
	variance := max(mid*(1000-mid), baseline*(1000-baseline))
	peerShare := uint64(share(sum(e.PeerResults), sum(e.PeerResults+e.Results)))
	return gap*gap*s.Results*peerShare > z*z*variance*1000
}

// corroborated reports whether the instance still appears faulty without the client workload that
// reported the most failures. Merely counting clients would let a stray error confirm a lie.
func (e *Episode) corroborated(c *Params, z uint64) bool {
	i := slices.IndexFunc(e.Sources, func(s outcome.Source) bool { return !s.IsGateway() })
	if i < 0 {
		return true
	}
	rest := e.Minus(e.Sources[i].Sample)
	return failureRate(rest) >= c.RecoveryThreshold && e.exceedsBaseline(rest, z)
}

func (e *Episode) sources() outcome.Sources {
	if e == nil {
		return nil
	}
	return e.Sources
}

func failureRate(s outcome.Sample) Permille { return share(sum(s.Failed), sum(s.Results)) }
