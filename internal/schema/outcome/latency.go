package outcome

import (
	"math"
	"math/bits"
	"slices"
	"time"
)

// Latency is the evidence for comparing an instance's latency with that of its peers, the other
// instances of its revision. It does not depend on the health contract, so it can be replayed with
// other thresholds.
type Latency struct {
	Seconds uint8 // number of seconds in which Own was sampled
	Own     SampleSet
	Peers   Histogram // samples from the peers with typical latency, in the same period

	OtherZones bool // Peers is from other zones, because the instance is alone in its own
	Newer      bool // the instance started after its peers, so it may still be warming up
	SoleClient bool // only one client has called the peers recently
}

// LatencySamples counts the sampled requests in one latency bucket.
type LatencySamples struct {
	Bucket       uint8
	FromGateways uint16
	FromOthers   uint16
	Reporters    ClientSet // the clients behind FromOthers
}

// Count returns the number of samples.
func (s LatencySamples) Count() uint32 { return uint32(s.FromGateways) + uint32(s.FromOthers) }

// SampleSet is a sample of the latencies of requests to one instance, in ascending order of bucket.
// Each second, a gateway contributes up to [MaxResultsPerClient] requests, and any other client
// identity contributes one, so that no workload outweighs another by reporting more.
type SampleSet []LatencySamples

// Add adds x without applying the limit per client.
func (s *SampleSet) Add(x LatencySamples) {
	i := 0
	for i < len(*s) && (*s)[i].Bucket < x.Bucket {
		i++
	}
	if i == len(*s) || (*s)[i].Bucket != x.Bucket {
		*s = slices.Insert(*s, i, x)
		return
	}
	sum := &(*s)[i]
	saturatingAdd(&sum.FromGateways, x.FromGateways)
	saturatingAdd(&sum.FromOthers, x.FromOthers)
	sum.Reporters |= x.Reporters
}

// AddMerged adds a relay's untrusted samples to those of the current second. It skips clients that
// have already contributed. numReports is the number of client reports that the relay merged.
func (s *SampleSet) AddMerged(samples SampleSet, numReports uint32) {
	remaining := MaxResultsPerClient * uint64(numReports)
	seen := s.reporters()
	for _, x := range samples[:min(len(samples), latencyBuckets)] {
		x.Reporters &^= seen
		x.FromOthers, x.FromGateways = uint16(x.Reporters.Count()), uint16(min(uint64(x.FromGateways), remaining))
		remaining -= uint64(x.FromGateways)
		if x.Bucket < latencyBuckets && x.Count() > 0 {
			s.Add(x)
			seen |= x.Reporters
		}
	}
}

func (s SampleSet) reporters() (all ClientSet) {
	for i := range s {
		all |= s[i].Reporters
	}
	return all
}

// Count returns the number of samples in all, and in the buckets from the given one up.
func (s SampleSet) Count(from uint8) (total, tail uint32) {
	for _, x := range s {
		if total += x.Count(); x.Bucket >= from {
			tail += x.Count()
		}
	}
	return total, tail
}

// MedianBucket returns the bucket of the median sample, or 0 if s is empty.
func (s SampleSet) MedianBucket() uint8 {
	total, _ := s.Count(0)
	var seen uint32
	for _, x := range s {
		if seen += x.Count(); 2*seen >= total {
			return x.Bucket
		}
	}
	return 0
}

// sampleLatency adds the client's share of the latencies in its latest report to the samples of the
// current second. The report must be valid.
func (s *Stream) sampleLatency(into *SampleSet, report *Observation) {
	if report.Timing == nil || report.OK == 0 && report.Timing.Overdue == 0 {
		return
	}
	h := report.Timing.Latency[:min(len(report.Timing.Latency), latencyBuckets)]
	var total uint64
	for _, entry := range h {
		total += min(entry/latencyBuckets, MaxCount)
	}
	want, reporter := uint64(1), ClientSet(0).With(s.hash)
	if s.isGateway {
		want, reporter = min(total, uint64(report.OK)+uint64(report.Timing.Overdue), MaxResultsPerClient), 0
	}
	if total == 0 || into.reporters()&reporter != 0 {
		return
	}
	// Take evenly spaced ranks from a pseudorandom offset. Unlike a median, such a sample has the same
	// distribution for a busy instance as for one that clients avoid.
	offset, _ := bits.Mul64((s.hash+s.lastSequence)*0x9e3779b97f4a7c15, total)
	var seen, taken uint64
	for _, entry := range h {
		seen += min(entry/latencyBuckets, MaxCount)
		if seen*want+offset < (taken+1)*total {
			continue
		}
		n := (seen*want+offset)/total - taken
		taken += n
		x := LatencySamples{Bucket: uint8(entry % latencyBuckets), Reporters: reporter}
		if reporter == 0 {
			x.FromGateways = uint16(n)
		} else {
			x.FromOthers = 1
		}
		into.Add(x)
	}
}

// BucketCounts is a latency histogram with a count for every bucket. Its methods use only integer
// arithmetic, so they give the same result on every machine.
type BucketCounts [latencyBuckets]uint32

// AddSamples adds the samples in s.
func (b *BucketCounts) AddSamples(s SampleSet) {
	for _, x := range s {
		b[x.Bucket%latencyBuckets] += x.Count()
	}
}

// AddHistogram adds the entries of h.
func (b *BucketCounts) AddHistogram(h Histogram) {
	for _, entry := range h {
		b[entry%latencyBuckets] += uint32(min(entry/latencyBuckets, math.MaxUint16))
	}
}

// Count returns the number of entries in all, and in the buckets from the given one up.
func (b *BucketCounts) Count(from uint8) (total, tail uint32) {
	for i, n := range b {
		if total += n; i >= int(from) {
			tail += n
		}
	}
	return total, tail
}

// Histogram returns the counts, scaled down to a total of at most limit. Rounding favors the slower
// buckets, so that rare slow requests are not lost.
func (b *BucketCounts) Histogram(limit uint32) Histogram {
	total, _ := b.Count(0)
	limit = min(limit, total)
	var entries [latencyBuckets]uint64
	var seen, taken uint64
	h := entries[:0]
	for i, n := range b {
		if n == 0 {
			continue
		}
		seen += uint64(n)
		if scaled := seen*uint64(limit)/uint64(total) - taken; scaled > 0 {
			h, taken = append(h, scaled*latencyBuckets+uint64(i)), taken+scaled
		}
	}
	return append(Histogram(nil), h...)
}

// Median estimates the median of the entries in the buckets from the given one up. It is zero if there
// are none.
func (b *BucketCounts) Median(from uint8) time.Duration {
	_, rank := b.Count(from) // in half entries
	for i := from; i < latencyBuckets; i++ {
		if n := 2 * b[i]; n > 0 && rank <= n {
			lower, upper := bucketRange(i)
			return lower + (upper-lower)*time.Duration(uint64(rank)<<10/uint64(n))>>10
		}
		rank -= 2 * b[i]
	}
	return 0
}

func bucketRange(bucket uint8) (lower, upper time.Duration) {
	if bucket > 0 {
		lower = bucketBounds[bucket-1]
	}
	return lower, bucketBounds[bucket]
}

// BucketMidpoint returns the latency that represents the requests in a bucket.
func BucketMidpoint(bucket uint8) time.Duration {
	lower, upper := bucketRange(bucket)
	return (lower + upper) / 2
}

// FirstBucketAbove returns the first bucket whose midpoint is at least d. If there is none, the result
// is above all buckets.
func FirstBucketAbove(d time.Duration) (bucket uint8) {
	for bucket < latencyBuckets && BucketMidpoint(bucket) < d {
		bucket++
	}
	return bucket
}
