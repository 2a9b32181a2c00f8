package evidence

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/model/outcome"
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
func (in *Collector) AddOutcomes(r *ClientStream, b Batch) {
	in.mu.Lock()
	defer in.mu.Unlock()
	r.SetCaller(b.Caller)
	if !r.Admit(b.Sequence, len(b.Instances), in.tick, in.discarded) {
		return
	}
	shared := in.identities.RecordReport(&r.Stream, in.tick)
	clear(r.batchTotals)
	in.scanID += 2
	in.scratch = in.scratch[:0]
	for i := range b.Instances { // in a loop of their own, the cache misses of these lookups overlap
		o, n, failed := in.lookUpCounts(&b.Instances[i])
		in.scratch = append(in.scratch, cappedCounts{o, n, failed})
	}
	// Sum the reporter's results per service, with one map update for each run of a service's rows.
	var current *service
	var total outcome.Counts
	for i, x := range in.scratch {
		if x.buffer == nil || !x.buffer.firstInScan(in.scanID) {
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
				in.addTally(s, k, r.NewTally(k, f))
			}
		}
	}
	for i, x := range in.scratch {
		switch {
		case x.buffer == nil:
			in.discardReport(&b.Instances[i])
		case !x.buffer.firstInScan(in.scanID + 1):
			in.discarded[outcome.TooMany]++
		default:
			if x.buffer.service != current {
				current, total = x.buffer.service, r.batchTotals[x.buffer.service]
			}
			in.addInstanceOutcomes(r, shared, x, total, &b.Instances[i])
		}
	}
}

// cappedCounts pairs an instance's evidence buffer with the request counts that a client reported.
type cappedCounts struct {
	buffer        *instanceBuffer
	total, failed uint32 // numbers of requests, after the per-client cap
}

// firstInScan marks the instance as seen in one scan of a client's report. It returns false if the
// scan has already seen the instance.
func (o *instanceBuffer) firstInScan(scanID uint64) bool {
	first := o.lastScanID != scanID
	o.lastScanID = scanID
	return first
}

// lookUpCounts returns the reported instance's buffer and request counts. The counts are capped to
// limit one client's influence. buf is nil if the report must be discarded.
func (in *Collector) lookUpCounts(report *outcome.InstanceCounts) (buf *instanceBuffer, total, failed uint32) {
	buf = in.instances.Get(report.Instance)
	if buf == nil || !buf.acceptsOutcomes || !report.Valid() {
		return nil, 0, 0
	}
	total, failed = report.Capped()
	return buf, total, failed
}

// discardReport counts an unusable client report under the reason for which it was rejected.
func (in *Collector) discardReport(report *outcome.InstanceCounts) {
	switch o := in.instances.Get(report.Instance); {
	case o == nil:
		in.discarded[outcome.UnknownInstance]++
	case !o.Profile.Outcomes:
		in.discarded[outcome.Undeclared]++
		o.service.lastDroppedTick.outcomes = in.tick
	default:
		in.discarded[outcome.OutOfRange]++
	}
}

// addInstanceOutcomes records a client's report about one instance. capped holds the report's counts
// after the per-client limit. serviceTotal covers that client's requests to the whole service.
// sharedIdentity is true if other streams use the client's identity.
func (in *Collector) addInstanceOutcomes(r *ClientStream, sharedIdentity bool, capped cappedCounts, serviceTotal outcome.Counts, report *outcome.InstanceCounts) {
	if capped.total == 0 {
		return
	}
	o := capped.buffer
	x := r.CompareWithPeers(serviceTotal, capped.total, capped.failed, report.Refused > 0)
	x.Unanswered = min(report.Unanswered, capped.failed)
	if sharedIdentity {
		if o.quota == nil {
			o.quota = &outcome.Quota{}
		}
		if x = o.quota.Scale(x, in.tick); x.OK+x.Failed == 0 {
			return
		}
	}
	in.markDirty(o)
	r.Record(&o.outcomes, &o.breakdown, serviceTotal, x)
	if x.Refused != 0 {
		in.markRefused(o)
	}
	if o.earlyEjectionTick != in.tick {
		o.service.current.AddOutcomes(x)
	}
}

// fillExpectedFailures estimates how many of the instance's requests would have failed on the
// service's other instances. It skips requests that already have such an estimate.
func (o *instanceBuffer) fillExpectedFailures() {
	uncompared := uint64(o.outcomes.OK + o.outcomes.Failed - o.outcomes.Compared)
	others := o.service.current.Results - uint64(o.outcomes.OK+o.outcomes.Failed)
	if uncompared == 0 || others == 0 {
		return
	}
	rate := (o.service.current.Failed - uint64(o.outcomes.Failed)) * 1000 / others
	o.outcomes.Compared += uint32(uncompared)
	o.outcomes.ExpectedMilliFailures += uncompared * rate
	o.outcomes.TopFailingClients = slices.Clone(o.outcomes.TopFailingClients)
	for i := range o.outcomes.TopFailingClients {
		s := &o.outcomes.TopFailingClients[i]
		s.Compared, s.ExpectedMilliFailures = s.Results, s.ExpectedMilliFailures+(s.Results-s.Compared)*rate
	}
}

// maxPeerRatio limits the sample of other instances' requests against which an instance is judged.
// The limit is maxPeerRatio * the instance's own requests * the number of instances.
const maxPeerRatio = 4

// countPeerRequests records the other instances' requests, as a baseline for this instance's failure
// rate. The service's total must already include the current tick.
func (o *instanceBuffer) countPeerRequests() {
	var own outcome.Counts
	if own.AddOutcomes(o.outcomes); own.Results == 0 {
		return
	}
	// Count since this instance's last outcomes: at low traffic, two are rarely called in the same tick.
	peers := o.service.total
	peers.Sub(o.lastServiceTotal)
	peers.Sub(own)
	o.lastServiceTotal = o.service.total
	// Scale down, so that old requests do not dominate after this instance was idle.
	if limit := min(maxPeerRatio*own.Results*uint64(o.service.instances), outcome.MaxCount); peers.Results > limit {
		peers = outcome.Counts{Results: limit, Failed: (peers.Failed*limit + peers.Results/2) / peers.Results}
	}
	o.outcomes.PeerResults, o.outcomes.PeerFailed = uint32(peers.Results), uint32(peers.Failed)
}

// statsWindow is the number of seconds of request statistics that [Collector.RecentStats] covers.
const statsWindow = 30

// tickStats holds the request statistics that were emitted for an instance in one tick.
type tickStats struct {
	tick  int64
	stats *outcome.Stats
}

// takeStats returns the request statistics collected since the previous call, or nil.
func (o *instanceBuffer) takeStats(now int64) *outcome.Stats {
	if o.stats.Empty() {
		return nil
	}
	stats := o.stats.Stats()
	o.stats = outcome.Accumulator{}
	o.expireStats(now)
	o.recentStats = append(o.recentStats, tickStats{now, &stats})
	return &stats
}

func (o *instanceBuffer) expireStats(now int64) {
	o.recentStats = slices.DeleteFunc(o.recentStats, func(s tickStats) bool { return now-s.tick >= statsWindow })
}

// RecentStats returns an instance's request statistics for about the last statsWindow seconds.
func (in *Collector) RecentStats(numericID uint32) outcome.Stats {
	in.mu.Lock()
	defer in.mu.Unlock()
	o := in.instances.Get(numericID)
	if o == nil {
		return outcome.Stats{}
	}
	o.expireStats(in.tick)
	sum := o.stats
	for _, s := range o.recentStats {
		sum.Add(s.stats)
	}
	return sum.Stats()
}
