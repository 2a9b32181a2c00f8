package outcome

import (
	"math/bits"
	"slices"
)

// SuccessTable sums the rows without failures in several relays' reports about one service and second. They are
// nearly all rows, and summing them first saves finding each instance once for every relay. The sums have the same
// effect as the rows. A SuccessTable is not safe for concurrent use.
type SuccessTable struct {
	slots   []int32 // a hash table of 1 + the index in sums; the length is a power of two
	sums    []successSum
	limit   int
	reports uint32
}

// successSum holds the successful requests to one instance.
type successSum struct {
	instance              InstanceKey
	ok, compared          uint32
	rows                  uint32
	usedBuckets           uint32 // a bit for each element of buckets that is in use
	expectedMilliFailures uint64
	reporters, sampled    ClientSet
	buckets               [latencyBuckets]ClientSet // the clients whose sample has each latency
}

// Reset empties the table, and makes room for the given number of instances.
func (t *SuccessTable) Reset(instances int) {
	size := 2 << bits.Len(uint(instances))
	t.slots = slices.Grow(t.slots[:0], size)[:size]
	clear(t.slots)
	t.sums, t.limit, t.reports = slices.Grow(t.sums[:0], instances), instances, 0
}

// Decode is like [ServiceReport.Decode], but adds valid rows that have only successes to the table instead of r,
// while the table has room. If it returns an error, the rows that it has already added stay in the table.
func (t *SuccessTable) Decode(r *ServiceReport, service string, data []byte) error {
	err := r.decode(service, data, t)
	saturatingAdd(&t.reports, r.Reports)
	return err
}

// addRows sums the rows at the start of d, up to the first that it cannot. It returns their number.
func (t *SuccessTable) addRows(d *Decoder, numReports uint32) (n int) {
	var samples [latencyBuckets]struct {
		bucket    uint8
		reporters ClientSet
	}
	for next := *d; next.More(); n, d.at = n+1, next.at {
		instance, flags := InstanceKey(next.fixed64()), next.Byte()
		ok, reporters := next.Uint32(), next.clientSet()
		compared, expected := ok, uint64(0)
		if flags == hasComparison {
			compared, expected = next.Uint32(), next.Uint64()
		}
		numSamples := next.Byte()
		if flags&^hasComparison != 0 || numSamples > latencyBuckets || !plausibleCounts(uint64(ok), compared, expected, reporters, numReports) {
			break
		}
		var anyBucket uint8
		for i := range numSamples {
			x := &samples[i]
			x.bucket, x.reporters = next.Byte(), next.clientSet()
			anyBucket |= x.bucket
		}
		if hasFailingCallers := next.Byte() != 0; hasFailingCallers || anyBucket >= latencyBuckets || next.failed {
			break
		}
		s := t.find(instance)
		if s == nil {
			break
		}
		s.rows++
		saturatingAdd(&s.ok, ok)
		saturatingAdd(&s.compared, compared)
		s.expectedMilliFailures += expected
		s.reporters |= reporters
		for _, x := range samples[:numSamples] { // as in SampleSet.AddMerged
			added := x.reporters &^ s.sampled
			s.buckets[x.bucket] |= added
			s.sampled, s.usedBuckets = s.sampled|added, s.usedBuckets|1<<x.bucket
		}
	}
	return n
}

// find returns an instance's sum, which it adds if necessary. It returns nil if the table is full, or if too many keys
// collide.
func (t *SuccessTable) find(instance InstanceKey) *successSum {
	const maxCollisions = 16
	for i := range InstanceKey(maxCollisions) {
		switch slot := &t.slots[(instance+i)&InstanceKey(len(t.slots)-1)]; {
		case *slot == 0 && len(t.sums) == t.limit:
			return nil
		case *slot == 0:
			t.sums = append(t.sums, successSum{instance: instance})
			*slot = int32(len(t.sums))
			return &t.sums[*slot-1]
		case t.sums[*slot-1].instance == instance:
			return &t.sums[*slot-1]
		}
	}
	return nil
}

// Reports passes the sums to f as reports that have only rows. It uses r as a buffer.
func (t *SuccessTable) Reports(r *ServiceReport, f func(*ServiceReport)) {
	const rowsAtOnce = 256 // they stay in the processor's cache
	for sums := range slices.Chunk(t.sums, rowsAtOnce) {
		r.Reset()
		r.Reports = t.reports
		for i := range sums {
			s, start := &sums[i], len(r.samples)
			for used := s.usedBuckets; used != 0; used &= used - 1 {
				bucket := bits.TrailingZeros32(used)
				r.samples = append(r.samples, LatencySamples{Bucket: uint8(bucket), Reporters: s.buckets[bucket]})
			}
			r.Rows = append(r.Rows, Row{
				Instance: s.instance, OtherRows: int(s.rows) - 1, Samples: r.samples[start:],
				Healthy: Outcomes{OK: s.ok, Compared: s.compared, ExpectedMilliFailures: s.expectedMilliFailures, Reporters: s.reporters},
			})
		}
		f(r)
	}
}
