package evidence

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// Batch is one second of a client's outcomes. It is discarded unless Sequence has increased.
type Batch struct {
	Sequence  uint64
	Caller    outcome.Caller
	Instances []outcome.InstanceCounts
}

// ClientStream is the state of one client's outcome stream.
type ClientStream struct {
	outcome.Stream
	batchTotals map[*service]outcome.Counts // totals of the batch being added
}

// NewClientStream returns the state for a stream of outcomes from the client with the given identity.
func NewClientStream(identity string) *ClientStream {
	return &ClientStream{Stream: *outcome.NewStream(identity), batchTotals: map[*service]outcome.Counts{}}
}

// AddOutcomes records a client's batch of outcomes, skipping invalid entries and unknown instances.
// It returns false if it rejects the whole batch.
func (c *Collector) AddOutcomes(r *ClientStream, b Batch) (admitted bool) {
	c.sealing.Lock()
	defer c.sealing.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	r.SetCaller(b.Caller)
	if !r.Admit(b.Sequence, len(b.Instances), c.tick, c.counters.Discarded) {
		return false
	}
	shared := c.identities.RecordReport(&r.Stream, c.tick)
	clear(r.batchTotals)
	c.scanID += 2
	c.scratch = c.scratch[:0]
	for i := range b.Instances { // in a loop of their own, the cache misses of these lookups overlap
		o, n, failed := c.lookUpCounts(&b.Instances[i])
		c.scratch = append(c.scratch, cappedCounts{o, n, failed})
	}
	// Sum the reporter's results per service, with one map update for each run of a service's rows.
	var current *service
	var total outcome.Counts
	for i, x := range c.scratch {
		if x.buffer == nil || !x.buffer.firstInScan(c.scanID) {
			continue
		}
		x.buffer.stats.AddCounts(&b.Instances[i])
		if x.buffer.service != current {
			if current != nil {
				r.batchTotals[current] = total
			}
			current, total = x.buffer.service, r.batchTotals[x.buffer.service]
		}
		total.Add(outcome.Counts{Results: uint64(x.total), Failed: uint64(x.failed)})
	}
	if current != nil {
		r.batchTotals[current] = total
	}
	for s, f := range r.batchTotals {
		for k := range outcome.NumDimensions {
			if f.Results > 0 {
				c.addTally(s, k, r.NewTally(k, f))
			}
		}
	}
	for i, x := range c.scratch {
		switch {
		case x.buffer == nil:
			c.discardReport(&b.Instances[i])
		case !x.buffer.firstInScan(c.scanID + 1):
			c.counters.Discarded[outcome.TooMany]++
		default:
			if x.buffer.service != current {
				current, total = x.buffer.service, r.batchTotals[x.buffer.service]
			}
			c.counters.AcceptedRows++
			c.addInstanceOutcomes(r, shared, x, total, &b.Instances[i])
		}
	}
	return true
}

// cappedCounts pairs an instance's evidence buffer with the request counts that a client reported.
type cappedCounts struct {
	buffer        *instanceBuffer
	total, failed uint32 // numbers of requests, after the per-client cap
}

// firstInScan marks the instance as seen in one scan of a client's report. It returns false if the
// scan has already seen the instance.
func (b *instanceBuffer) firstInScan(scanID uint64) bool {
	first := b.lastScanID != scanID
	b.lastScanID = scanID
	return first
}

// lookUpCounts returns the reported instance's buffer and request counts. The counts are capped to
// limit one client's influence. buf is nil if the report must be discarded.
func (c *Collector) lookUpCounts(report *outcome.InstanceCounts) (buf *instanceBuffer, total, failed uint32) {
	buf = c.instances.Get(report.Instance)
	if buf == nil || !buf.acceptsOutcomes || !report.Valid() {
		return nil, 0, 0
	}
	total, failed = report.Capped()
	return buf, total, failed
}

// discardReport counts an unusable client report under the reason for which it was rejected.
func (c *Collector) discardReport(report *outcome.InstanceCounts) {
	switch o := c.instances.Get(report.Instance); {
	case o == nil:
		c.counters.Discarded[outcome.UnknownInstance]++
	case !o.Profile.Outcomes:
		c.counters.Discarded[outcome.Undeclared]++
		o.service.lastDroppedTick.outcomes = c.tick
	default:
		c.counters.Discarded[outcome.OutOfRange]++
	}
}

// addInstanceOutcomes records a client's report about one instance. capped holds the report's counts
// after the per-client limit. serviceTotal covers that client's requests to the whole service.
// sharedIdentity is true if other streams use the client's identity.
func (c *Collector) addInstanceOutcomes(r *ClientStream, sharedIdentity bool, capped cappedCounts, serviceTotal outcome.Counts, report *outcome.InstanceCounts) {
	o := capped.buffer
	if report.HasLatency() {
		r.SampleLatency(&o.samples, report)
		c.markDirty(o)
	}
	if capped.total == 0 {
		return
	}
	x := r.CompareWithPeers(serviceTotal, capped.total, capped.failed, report.Refused > 0)
	x.Unanswered = min(report.Unanswered, capped.failed)
	if sharedIdentity {
		if o.quota == nil {
			o.quota = &outcome.Quota{}
		}
		if x = o.quota.Scale(x, c.tick); x.OK+x.Failed == 0 {
			return
		}
	}
	c.markDirty(o)
	r.Record(&o.outcomes, &o.breakdown, serviceTotal, x)
	if x.Refused != 0 {
		c.markRefused(o)
	}
	if o.earlyEjectionTick != c.tick {
		o.service.current.AddOutcomes(x)
	}
}

// fillExpectedFailures estimates how many of the instance's requests would have failed on the
// service's other instances. It skips requests that already have such an estimate.
func (b *instanceBuffer) fillExpectedFailures() {
	uncompared := uint64(b.outcomes.OK + b.outcomes.Failed - b.outcomes.Compared)
	others := b.service.current.Results - uint64(b.outcomes.OK+b.outcomes.Failed)
	if uncompared == 0 || others == 0 {
		return
	}
	rate := (b.service.current.Failed - uint64(b.outcomes.Failed)) * 1000 / others
	b.outcomes.Compared += uint32(uncompared)
	b.outcomes.ExpectedMilliFailures += uncompared * rate
	b.outcomes.TopFailingClients = slices.Clone(b.outcomes.TopFailingClients)
	for i := range b.outcomes.TopFailingClients {
		s := &b.outcomes.TopFailingClients[i]
		s.Compared, s.ExpectedMilliFailures = s.Results, s.ExpectedMilliFailures+(s.Results-s.Compared)*rate
	}
}

// maxPeerRatio limits the sample of other instances' requests against which an instance is judged.
// The limit is maxPeerRatio * the instance's own requests * the number of instances.
const maxPeerRatio = 4

// countPeerRequests records the other instances' requests, as a baseline for this instance's failure
// rate. The service's total must already include the current tick.
func (b *instanceBuffer) countPeerRequests() {
	var own outcome.Counts
	if own.AddOutcomes(b.outcomes); own.Results == 0 {
		return
	}
	// Count since this instance's last outcomes: at low traffic, two are rarely called in the same tick.
	peers := b.service.total
	peers.Sub(b.lastServiceTotal)
	peers.Sub(own)
	b.lastServiceTotal = b.service.total
	// Scale down, so that old requests do not dominate after this instance was idle.
	if limit := min(maxPeerRatio*own.Results*uint64(b.service.instances), outcome.MaxCount); peers.Results > limit {
		peers = outcome.Counts{Results: limit, Failed: (peers.Failed*limit + peers.Results/2) / peers.Results}
	}
	b.outcomes.PeerResults, b.outcomes.PeerFailed = uint32(peers.Results), uint32(peers.Failed)
}

// statsWindow is the number of seconds of request statistics that [Collector.RecentStats] covers.
const statsWindow = 30

// tickStats holds the request statistics that were emitted for an instance in one tick.
type tickStats struct {
	tick  int64
	stats *outcome.Stats
}

// takeStats returns the request statistics collected since the previous call, or nil.
func (b *instanceBuffer) takeStats(nowTick int64) *outcome.Stats {
	if b.stats.Empty() {
		return nil
	}
	stats := b.stats.Stats()
	b.stats = outcome.Accumulator{}
	b.expireStats(nowTick)
	b.recentStats = append(b.recentStats, tickStats{nowTick, &stats})
	return &stats
}

func (b *instanceBuffer) expireStats(nowTick int64) {
	b.recentStats = slices.DeleteFunc(b.recentStats, func(s tickStats) bool { return nowTick-s.tick >= statsWindow })
}

// RecentStats returns an instance's request statistics for about the last statsWindow seconds.
func (c *Collector) RecentStats(numericID uint32) outcome.Stats {
	c.mu.Lock()
	defer c.mu.Unlock()
	o := c.instances.Get(numericID)
	if o == nil {
		return outcome.Stats{}
	}
	o.expireStats(c.tick)
	sum := o.stats
	for _, s := range o.recentStats {
		sum.Add(s.stats)
	}
	return sum.Stats()
}
