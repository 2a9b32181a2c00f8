package evidence

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/prefetch"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

const (
	// typicalRange is how many buckets (a factor of two) an instance's level may differ from the median
	// instance's while its requests count towards the baseline. It also limits a level's change per second.
	typicalRange = 2
	// maxPeersPerSample and maxPeerSamples limit the baseline in one record, so that requests from a time
	// when the instance was idle do not dominate.
	maxPeersPerSample = 64
	maxPeerSamples    = 256
	// newerTicks is how long after its revision's first instance an instance must register to be newer.
	newerTicks = 5
	// soleClientTicks is how long a client must be the only one before it counts as the sole client.
	soleClientTicks = 600
	// maxSurplus is how far the busiest workload may be ahead of its share of a baseline.
	maxSurplus = 6
)

// peerKey identifies the instances of one revision, either in one zone or in all of them.
type peerKey struct {
	revision, zone string
	allZones       bool
}

// peerGroup is the latency baseline of a set of comparable instances. It leaves out instances that
// are much slower or much faster than the median one, so a minority cannot move it.
type peerGroup struct {
	key     peerKey
	members int
	levels  outcome.BucketCounts // number of members at each level
	samples outcome.BucketCounts // running sum of the typical members' samples; it wraps around

	median      uint8 // the highest level in the faster half of the members
	firstSlow   uint8 // the lowest bucket that is slow compared with median
	refreshedAt int64 // tick for which they were computed

	firstRegistered int64 // tick at which the oldest member, past or present, registered
	clients         clientBalance
}

// refresh computes the median level once per tick, before any level changes. Which instances form the
// baseline thus does not depend on the samples that they add to it.
func (g *peerGroup) refresh(tick int64, check eligibility.LatencyCheck) {
	if g.refreshedAt == tick {
		return
	}
	g.refreshedAt = tick
	seen := 0
	for level, n := range &g.levels {
		if seen += int(n); 2*seen >= g.members {
			g.median = uint8(level)
			break
		}
	}
	g.firstSlow = outcome.FirstBucketAbove(check.Threshold(outcome.BucketMidpoint(g.median), g.key.allZones))
}

// clientBalance keeps one workload from dominating a baseline while other clients report too. It
// limits the busiest workload to about a third of the samples.
type clientBalance struct {
	lead        outcome.ClientSet // the busiest workload, found by majority vote
	surplus     int               // twice its samples, minus those of the others
	sharedUntil int64             // tick until which more than one client counts as active
}

// admit takes one second of an instance's samples, and returns the workload to leave out, if any.
func (c *clientBalance) admit(samples outcome.SampleSet, tick int64) (excluded outcome.ClientSet) {
	var reporters outcome.ClientSet
	others := 0
	for _, x := range samples {
		reporters, others = reporters|x.Reporters, others+int(x.Count())
	}
	if c.surplus <= 0 && reporters != 0 && reporters&c.lead == 0 {
		if c.lead != 0 {
			c.sharedUntil = tick + soleClientTicks
		}
		c.lead = reporters & -reporters
	}
	switch {
	case reporters&c.lead == 0:
	case c.surplus >= maxSurplus && tick <= c.sharedUntil:
		others, excluded = others-1, c.lead
	default:
		others, c.surplus = others-1, c.surplus+2
	}
	if others > 0 {
		c.sharedUntil = tick + soleClientTicks
	}
	c.surplus = min(max(c.surplus-others, 0), maxSurplus+1)
	return excluded
}

// latencyTracker turns an instance's latency samples into evidence.
type latencyTracker struct {
	zone, revision *peerGroup
	baseline       *peerGroup           // zone, or revision if the instance is alone in its zone
	mark           outcome.BucketCounts // baseline.samples at the last record, plus own samples since
	level          uint8                // a bucket that follows the instance's median latency
	unbatched      uint8                // further seconds of samples to emit without batching
	seconds        uint8                // number of seconds in pending
	pending        outcome.SampleSet
	pendingBuf     [4]outcome.LatencySamples // inline storage for pending
	records        []outcome.Latency         // complete, but not emitted yet
}

// joinPeers adds an instance to its peer groups, with a level taken from its first samples.
func (s *service) joinPeers(b *instanceBuffer) {
	join := func(key peerKey, level uint8) *peerGroup {
		g := s.peers[key]
		if g == nil {
			g = &peerGroup{key: key, firstRegistered: b.registeredAt}
			s.peers[key] = g
		}
		g.members++
		g.levels[level]++
		g.firstRegistered = min(g.firstRegistered, b.registeredAt)
		return g
	}
	t, key := &latencyTracker{level: b.current.samples.MedianBucket()}, b.peers.Value()
	t.zone, t.revision = join(key, t.level), join(peerKey{revision: key.revision, allZones: true}, t.level)
	b.latency, t.pending = t, t.pendingBuf[:0]
}

func (s *service) leavePeers(b *instanceBuffer) {
	if b.current != nil {
		b.current.samples = nil
	}
	t := b.latency
	if b.latency = nil; t == nil {
		return
	}
	for _, g := range []*peerGroup{t.zone, t.revision} {
		g.levels[t.level]--
		if g.members--; g.members == 0 {
			delete(s.peers, g.key)
		}
	}
}

// compareLatencies adds this tick's samples to the baselines, and marks the instances whose samples
// must be emitted at once. Each step must be complete for all instances before the next begins.
func (s *service) compareLatencies(tick int64) {
	sampled := func(yield func(*instanceBuffer) bool) {
		for b := range prefetch.Each(s.called, func(b **instanceBuffer) *latencyTracker { return (*b).latency }) {
			if len((*b).current.samples) > 0 && !yield(*b) {
				return
			}
		}
	}
	for b := range sampled {
		if b.gone {
			b.current.samples = b.current.samples[:0]
		} else if b.latency == nil {
			s.joinPeers(b)
		}
	}
	for b := range sampled {
		b.prepareLatency(tick)
	}
	for b := range sampled {
		b.latency.add(b.current.samples, tick)
		b.current.samples = b.current.samples[:0]
	}
}

// prepareLatency selects the instance's baseline, and ends the current batch if this tick's samples
// could change its verdict.
func (b *instanceBuffer) prepareLatency(tick int64) {
	t, check := b.latency, b.service.latency
	t.zone.refresh(tick, check)
	t.revision.refresh(tick, check)
	baseline := t.zone
	if t.zone.members == 1 && t.revision.members > 1 {
		baseline = t.revision
	}
	if baseline != t.baseline {
		t.baseline, t.mark, t.pending, t.seconds = baseline, baseline.samples, t.pending[:0], 0
	}
	switch {
	case !check.Disabled && eligibility.IsSlowSecond(b.current.samples, baseline.firstSlow):
		t.unbatched = eligibility.SlowRunRecovery
	case t.unbatched > 0:
		t.unbatched--
	default:
		return
	}
	b.closeLatencyRecord(tick)
	b.latencyChanged = true
}

// add adds one second of the instance's samples to its pending record and to its peers' baselines.
func (t *latencyTracker) add(samples outcome.SampleSet, tick int64) {
	for _, x := range samples {
		t.pending.Add(x)
	}
	t.seconds++
	old := int(t.level)
	t.level = uint8(min(max(int(samples.MedianBucket()), old-typicalRange), old+typicalRange))
	for _, g := range [...]*peerGroup{t.zone, t.revision} {
		g.levels[old]--
		g.levels[t.level]++
		excluded := g.clients.admit(samples, tick)
		if distance := old - int(g.median); max(distance, -distance) > typicalRange {
			continue
		}
		for _, x := range samples {
			n := x.Count() - uint32((x.Reporters & excluded).Count())
			if g.samples[x.Bucket] += n; g == t.baseline {
				t.mark[x.Bucket] += n
			}
		}
	}
}

// closeLatencyRecord pairs the instance's pending samples with its peers' samples since the last record.
func (b *instanceBuffer) closeLatencyRecord(tick int64) {
	t := b.latency
	if t.seconds == 0 {
		return
	}
	if t.revision.members > 1 {
		peers := t.baseline.samples
		for i := range peers {
			peers[i] -= t.mark[i]
		}
		own, _ := t.pending.Count(0)
		t.records = append(t.records, outcome.Latency{
			Seconds: t.seconds, Own: slices.Clone(t.pending), Peers: peers.Histogram(min(maxPeersPerSample*own, maxPeerSamples)),
			OtherZones: t.baseline != t.zone, Newer: b.registeredAt > t.baseline.firstRegistered+newerTicks, SoleClient: tick > t.revision.clients.sharedUntil,
		})
	}
	t.mark, t.pending, t.seconds = t.baseline.samples, t.pending[:0], 0
}

// takeLatency returns the instance's latency evidence since the previous call.
func (b *instanceBuffer) takeLatency(tick int64) (records []outcome.Latency) {
	if b.latency != nil {
		b.closeLatencyRecord(tick)
		records, b.latency.records = b.latency.records, nil
	}
	return records
}
