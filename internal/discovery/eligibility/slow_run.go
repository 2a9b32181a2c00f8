package eligibility

import (
	"math/bits"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// SlowRun holds the latencies of an instance and of its peers since the instance began to respond
// slowly. Like a [FailureRun], it has no fixed time window, and updates must make a copy.
type SlowRun struct {
	Last       int64 // tick of the last record that included peers
	Own, Peers outcome.Histogram
	Clients    []ClientSamples
	// The counts of seconds ignore those without samples.
	Seconds, SlowSeconds   uint32
	SlowStreak, FastStreak uint32 // consecutive seconds; one of them is 0
	OtherZones, SoleClient bool   // as in the latest outcome.Latency
}

// ClientSamples counts one client's samples in a [SlowRun], in units of 1/sampleUnit.
type ClientSamples struct {
	Client      uint8 // a bit of outcome.ClientSet, or allGateways
	Slow, Total uint32
}

const (
	sampleUnit  = 16
	allGateways = 64

	// SlowRunRecovery is the number of consecutive sampled seconds at normal latency that ends a [SlowRun].
	SlowRunRecovery = 5
	// maxSlowRunSeconds is the number of sampled seconds at which a run's counts are halved.
	maxSlowRunSeconds = 32
	// minSlowSeconds keeps a single pause, such as for garbage collection, from causing a verdict.
	minSlowSeconds = 3
	// maxIndependentSamples limits the samples of one second that count as independent observations.
	maxIndependentSamples = 4

	// The evidence needed, as the binary logarithm of a likelihood ratio. It is high because the test is
	// repeated every second for every instance.
	lowerWeightBits   = 24
	ejectBits         = 32
	corroborationBits = 16
)

// IsSlowSecond reports whether at least a third of the samples are in bucket firstSlow or above.
func IsSlowSecond(samples outcome.SampleSet, firstSlow uint8) bool {
	total, slow := samples.Count(firstSlow)
	return slow > 0 && 3*slow >= total
}

// extend returns a copy of r, which may be nil, with x added. The result is nil unless the instance has
// responded slowly in the last few seconds that were sampled.
func (r *SlowRun) extend(c *Params, x *outcome.Latency, nowTick int64) *SlowRun {
	var next SlowRun
	if r != nil {
		next = *r
	}
	var own, peers outcome.BucketCounts
	peers.AddHistogram(next.Peers)
	peers.AddHistogram(x.Peers)
	baseline := peers.Median(0)
	firstSlow := outcome.FirstBucketAbove(c.Latency.Threshold(baseline, x.OtherZones))
	seconds := uint32(x.Seconds)
	if baseline > 0 && IsSlowSecond(x.Own, firstSlow) {
		next.SlowSeconds, next.SlowStreak, next.FastStreak = next.SlowSeconds+seconds, next.SlowStreak+seconds, 0
	} else if next.SlowStreak, next.FastStreak = 0, next.FastStreak+seconds; r == nil || next.FastStreak >= SlowRunRecovery {
		return nil
	}
	if len(x.Peers) > 0 {
		next.Last = nowTick
	}
	next.Seconds, next.OtherZones, next.SoleClient = next.Seconds+seconds, x.OtherZones, x.SoleClient
	next.Clients = slices.Clone(next.Clients)
	for _, s := range x.Own {
		next.countByClient(s, s.Bucket >= firstSlow)
	}
	own.AddHistogram(next.Own)
	own.AddSamples(x.Own)
	numOwn, _ := own.Count(0)
	numPeers, _ := peers.Count(0)
	if next.Seconds >= maxSlowRunSeconds {
		numOwn, numPeers, next.Seconds = (numOwn+1)/2, (numPeers+1)/2, next.Seconds/2
		for i := range next.Clients {
			next.Clients[i].Slow /= 2
			next.Clients[i].Total /= 2
		}
	}
	next.Own, next.Peers = own.Histogram(numOwn), peers.Histogram(numPeers)
	return new(next)
}

func (r *SlowRun) countByClient(s outcome.LatencySamples, slow bool) {
	add := func(client uint8, n uint32) {
		i := slices.IndexFunc(r.Clients, func(x ClientSamples) bool { return x.Client == client })
		if i < 0 {
			i, r.Clients = len(r.Clients), append(r.Clients, ClientSamples{Client: client})
		}
		if r.Clients[i].Total += n; slow {
			r.Clients[i].Slow += n
		}
	}
	if s.FromGateways > 0 {
		add(allGateways, uint32(s.FromGateways)*sampleUnit)
	}
	for set := uint64(s.Reporters); set != 0; set &= set - 1 {
		add(uint8(bits.TrailingZeros64(set)), uint32(s.FromOthers)*sampleUnit/uint32(s.Reporters.Count()))
	}
}

// trimmed sums the samples of all clients, except the workload that reported the most slow requests
// and, if another client remains, the one that reported the most fast requests.
func (r *SlowRun) trimmed() (sum ClientSamples) {
	clients := slices.Clone(r.Clients)
	dropTop := func(count func(ClientSamples) uint32) {
		top := -1
		for i, x := range clients {
			if x.Client != allGateways && count(x) > 0 && (top < 0 || count(x) > count(clients[top])) {
				top = i
			}
		}
		if top >= 0 {
			clients = slices.Delete(clients, top, top+1)
		}
	}
	if dropTop(func(x ClientSamples) uint32 { return x.Slow }); len(clients) > 1 {
		dropTop(func(x ClientSamples) uint32 { return x.Total - x.Slow })
	}
	for _, x := range clients {
		sum.Slow, sum.Total = sum.Slow+x.Slow, sum.Total+x.Total
	}
	return sum
}

// slowness is the result of comparing an instance's latency with its peers'.
type slowness struct {
	median, peerMedian time.Duration
	samples            uint32
	bits               uint32 // strength of the evidence that the instance has more slow requests
	mostlySlow         bool   // over half of the samples are slow, of all clients or of the trusted ones
	corroborated       bool   // the result does not depend on a single workload
}

// assess compares the latencies in r, which may be nil.
func (r *SlowRun) assess(c *Params) (a slowness) {
	if r == nil || c.Latency.Disabled {
		return a
	}
	var own, peers outcome.BucketCounts
	own.AddHistogram(r.Own)
	peers.AddHistogram(r.Peers)
	a.median, a.peerMedian = own.Median(0), peers.Median(0)
	firstSlow := outcome.FirstBucketAbove(c.Latency.Threshold(a.peerMedian, r.OtherZones))
	total, slow := own.Count(firstSlow)
	peerTotal, peerSlow := peers.Count(firstSlow)
	strength := func(slow, total uint32) uint32 {
		if limit := maxIndependentSamples * r.Seconds; total > limit {
			slow, total = uint32(uint64(slow)*uint64(limit)/uint64(total)), limit
		}
		return likelihoodBits(slow, total, peerSlow, peerTotal)
	}
	a.samples, a.mostlySlow = total, 2*slow > total
	if r.SlowSeconds < minSlowSeconds {
		return a
	}
	a.bits = strength(slow, total)
	trusted := []ClientSamples{r.trimmed()}
	if i := slices.IndexFunc(r.Clients, func(x ClientSamples) bool { return x.Client == allGateways }); i >= 0 {
		trusted = append(trusted, r.Clients[i])
	}
	for _, x := range trusted {
		// The threshold may have risen since the client's samples were classified.
		if n, k := x.Total/sampleUnit, min(x.Slow/sampleUnit, slow); 2*k > n && strength(k, n) >= corroborationBits {
			a.corroborated = true
		}
	}
	if a.corroborated && !a.mostlySlow { // one client's fast requests hide the others' median
		a.median, a.mostlySlow = own.Median(firstSlow), true
	}
	return a
}

// likelihoodBits measures the evidence that k of n is a higher rate than j of m. It returns the binary
// logarithm of the likelihood ratio between separate rates and a common one, as in the G-test.
func likelihoodBits(k, n, j, m uint32) uint32 {
	if uint64(k)*uint64(m) <= uint64(j)*uint64(n) {
		return 0
	}
	entropy := func(part, whole uint32) int64 { return xLog2X(whole) - xLog2X(part) - xLog2X(whole-part) }
	return uint32(max(entropy(k+j, n+m)-entropy(k, n)-entropy(j, m), 0) >> logFractionBits)
}

const logFractionBits = 20

// xLog2X returns x*log2(x) as a fixed-point number. Each squaring yields one bit of the logarithm.
func xLog2X(x uint32) int64 {
	if x == 0 {
		return 0
	}
	log := int64(bits.Len32(x) - 1)
	mantissa := uint64(x) << (31 - log) // from 1 to 2, in units of 1/2^31
	for range logFractionBits {
		mantissa, log = mantissa*mantissa>>31, log<<1
		if mantissa >= 1<<32 {
			mantissa, log = mantissa>>1, log|1
		}
	}
	return int64(x) * log
}
