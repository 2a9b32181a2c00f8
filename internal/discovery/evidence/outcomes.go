package evidence

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/prefetch"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// AddOutcomes records a report about a service, without its implausible rows and those about unknown instances.
// It calls onFailing for each instance for which [outcome.IsFailing] holds.
func (c *Collector) AddOutcomes(name string, r *outcome.ServiceReport, onFailing func(numericID uint32)) {
	s := c.services[name]
	if s == nil {
		c.counters.Discarded.Add(outcome.UnknownInstance, len(r.Rows))
		return
	}
	accepted := 0
	for row, o := range prefetch.Each(r.Rows, func(row *outcome.Row) *instanceBuffer { return s.byKey[row.Instance] }) {
		switch n := 1 + row.OtherRows; {
		case o == nil:
			c.counters.Discarded.Add(outcome.UnknownInstance, n)
		case !o.profile.Outcomes:
			c.counters.Discarded.Add(outcome.Undeclared, n)
			s.lastDroppedTick.outcomes = c.tick
		case !row.Plausible(r.Reports):
			c.counters.Discarded.Add(outcome.OutOfRange, n)
		default:
			accepted += n
			if c.addRow(o, row, r.Reports) {
				onFailing(o.numericID)
			}
		}
	}
	c.counters.AcceptedRows.Add(uint64(accepted))
	for dim, tallies := range r.Tallies {
		for _, t := range tallies {
			if !t.Plausible(r.Reports) {
				c.counters.Discarded.Add(outcome.OutOfRange, 1)
			} else if accepted+r.SummedRows > 0 {
				c.addTally(s, outcome.Dimension(dim), t)
			}
		}
	}
	for i := range r.Routes {
		s.addRoute(&r.Routes[i], r.Reports)
	}
	for x, stats := range prefetch.Each(r.Instances, s.statsOf) {
		if stats != nil {
			stats.advanceTo(c.tick)
			stats.current.Add(&x.Stats)
		}
	}
}

func (c *Collector) addRow(o *instanceBuffer, row *outcome.Row, numReports uint32) (failing bool) {
	if o.current == nil {
		o.current, o.service.called = c.newTickOutcomes(), append(o.service.called, o)
	}
	o.current.samples.AddMerged(row.Samples, numReports)
	outcome.Accumulate(&o.current.Outcomes, &row.Healthy)
	total := &row.Healthy
	if row.Failing != nil {
		total = new(row.Total())
		for dim, breakdown := range row.Failing {
			for _, x := range breakdown {
				o.current.failing[dim].Add(x.Caller, x.Outcomes)
			}
		}
	}
	if total.Refused != 0 {
		c.markRefused(o)
	}
	if o.earlyEjectionTick != c.tick {
		o.service.current.AddOutcomes(total)
	}
	return outcome.IsFailing(total.OK, total.Failed)
}

func (c *Collector) newTickOutcomes() (t *tickOutcomes) {
	if len(c.unused) == 0 {
		return &tickOutcomes{}
	}
	t, c.unused = c.unused[len(c.unused)-1], c.unused[:len(c.unused)-1]
	*t = tickOutcomes{samples: t.samples[:0]}
	return t
}

// fillExpectedFailures estimates how many of the instance's requests would have failed on the
// service's other instances. It skips requests that already have such an estimate.
func (b *instanceBuffer) fillExpectedFailures() {
	x := &b.current.Outcomes
	uncompared := uint64(x.OK + x.Failed - x.Compared)
	others := b.service.current.Results - uint64(x.OK+x.Failed)
	if uncompared == 0 || others == 0 {
		return
	}
	rate := (b.service.current.Failed - uint64(x.Failed)) * 1000 / others
	x.Compared += uint32(uncompared)
	x.ExpectedMilliFailures += uncompared * rate
	x.TopFailingClients = slices.Clone(x.TopFailingClients)
	for i := range x.TopFailingClients {
		s := &x.TopFailingClients[i]
		s.Compared, s.ExpectedMilliFailures = s.Results, s.ExpectedMilliFailures+(s.Results-s.Compared)*rate
	}
}

// maxPeerRatio limits the sample of other instances' requests against which an instance is judged.
// The limit is maxPeerRatio * the instance's own requests * the number of instances.
const maxPeerRatio = 4

// countPeerRequests records the other instances' requests, as a baseline for this instance's failure
// rate. The service's total must already include the current tick.
func (b *instanceBuffer) countPeerRequests() {
	countPeers(&b.current.Outcomes, b.service.total, &b.lastServiceTotal, len(b.service.byKey))
}

// countPeers sets the peers' counts in x, from the growth of all instances' total since *last, which it updates.
func countPeers(x *outcome.Outcomes, total outcome.Counts, last *outcome.Counts, instances int) {
	var own outcome.Counts
	if own.AddOutcomes(x); own.Results == 0 {
		return
	}
	// Count since this instance's last outcomes: at low traffic, two are rarely called in the same tick.
	peers := total
	peers.Sub(*last)
	peers.Sub(own)
	*last = total
	// Scale down, so that old requests do not dominate after this instance was idle.
	if limit := min(maxPeerRatio*own.Results*uint64(instances), outcome.MaxCount); peers.Results > limit {
		peers = outcome.Counts{Results: limit, Failed: (peers.Failed*limit + peers.Results/2) / peers.Results}
	}
	x.PeerResults, x.PeerFailed = uint32(peers.Results), uint32(peers.Failed)
}

// successes is the part of [outcome.Outcomes] that requests without a failure use.
type successes struct {
	ok, compared, peerResults, peerFailed uint32
	expectedMilliFailures                 uint64
	reporters                             outcome.ClientSet
}

func (s *successes) add(x *outcome.Outcomes) {
	s.ok += x.OK
	s.compared += x.Compared
	s.peerResults += x.PeerResults
	s.peerFailed += x.PeerFailed
	s.expectedMilliFailures += x.ExpectedMilliFailures
	s.reporters |= x.Reporters
}

func (s *successes) outcomes(seconds int64) outcome.Outcomes {
	return outcome.Outcomes{
		Span: uint8(min(seconds, successBatchTicks)), OK: s.ok, Compared: s.compared, Reporters: s.reporters,
		ExpectedMilliFailures: s.expectedMilliFailures, PeerResults: s.peerResults, PeerFailed: s.peerFailed,
	}
}

// statsPeriodTicks is the length of the two periods that [Collector.RecentStats] covers.
const statsPeriodTicks = 2 * outcome.MaxStatsSeconds

// recentStats holds an instance's request statistics for the current period and the one before.
type recentStats struct {
	period            int64
	current, previous outcome.Accumulator
}

func (s *recentStats) advanceTo(tick int64) {
	switch period := tick / statsPeriodTicks; period - s.period {
	case 0:
	case 1:
		*s = recentStats{period: period, previous: s.current}
	default:
		*s = recentStats{period: period}
	}
}

// statsOf returns where to add x, or nil if nowhere.
func (s *service) statsOf(x *outcome.InstanceStats) *recentStats {
	o := s.byKey[x.Instance]
	if o == nil || !o.profile.Outcomes {
		return nil
	}
	if o.stats == nil {
		o.stats = &recentStats{}
	}
	return o.stats
}

// RecentStats returns an instance's request statistics for the last 20 to 40 seconds.
func (c *Collector) RecentStats(numericID uint32) outcome.Stats {
	o := c.instances[numericID]
	if o == nil || o.stats == nil {
		return outcome.Stats{}
	}
	o.stats.advanceTo(c.tick)
	sum := o.stats.previous
	sum.Add(new(o.stats.current.Stats()))
	return sum.Stats()
}
