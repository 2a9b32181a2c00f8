// Package canarysim runs the comparison of revisions over seeded, simulated traffic, and applies the
// rollout controller's rules to its results. Tests and the canary benchmark share its scenarios.
package canarysim

import (
	"math"
	"math/rand/v2"
	"slices"
	"strconv"

	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/view"
)

const revision, baseline = "new", "old"

// Fault describes how the new revision differs from the baseline. The zero value is an identical release.
type Fault struct {
	Errors   float64 // the share of requests that fail, in addition to the baseline's
	Slowdown float64 // multiplies latency, if not zero
	Tail     float64 // the share of requests that take 30 times longer
	Hung     bool    // requests become overdue and never end
	// Concurrency, if not zero, is the number of requests that a hung revision accepts. The rest queue.
	Concurrency int
	// Period, if not zero, confines the fault to the first 2 of every Period seconds.
	Period int
	// Ejected makes clients send the revision a tenth of its share, as local ejection does.
	Ejected bool
	// After delays the fault by this many seconds. A canary is paused at its first step until then.
	After int
}

// Lie is what a hostile workload reports, at 10,000 requests per second.
type Lie int

const (
	NoLie     Lie = iota
	Failures      // the new revision fails every request
	Successes     // both revisions always succeed
)

// Scenario describes a service's traffic and a release.
type Scenario struct {
	Rate           float64 // requests per second outside bursts, over all honest callers
	BaselineErrors float64
	Fault          Fault
	// Workloads is the number of honest workloads that share the traffic. With zero, gateways send it.
	Workloads int
	// Trickle is the rate of additional requests through the gateways, which the fault does not affect.
	Trickle float64
	Lie     Lie
	// ShortStep replaces a canary's steps by one of 20 s at 50%.
	ShortStep bool
	// NoOutages omits the failures of the shared dependency.
	NoOutages bool
	// NotFound is the share of requests that both revisions answer with 404.
	NotFound float64
	// NewEndpoint is the share of requests, from the release on, that only the new revision can serve. They
	// take 4 times longer than the others, and the baseline answers them with 404.
	NewEndpoint float64
	// Expensive is the share of requests that take 30 times longer from the release on, in either revision.
	Expensive float64
	// WarmUp is the number of seconds for which new instances are 11 times slower.
	WarmUp int
	// DependencyFails makes a dependency fail from 40 s after the release, for 2 minutes. It serves the new
	// endpoint if there is one, and otherwise 60% of all requests.
	DependencyFails bool
	// RollbackOnLatency lets slowness roll back an ordinary deploy.
	RollbackOnLatency bool
	// NoHistory starts an ordinary deploy without the baseline's past, as after a leader change.
	NoHistory bool
	// Routes, if not zero, divides the gateways' requests between that many named routes. The first has the share
	// FirstRoute, if that is set, and then it alone has the fault and is the new endpoint.
	Routes     int
	FirstRoute float64
	// FirstRouteShare, if not zero, is the part of the first route that the new revision gets, as with a tag.
	FirstRouteShare float64
	// FirstRouteCostly makes 20% of the first route's requests fail, and the others take 30 times longer, in either revision.
	FirstRouteCostly bool
}

// costs holds equally likely latencies, in histogram buckets. They are a mix of cheap, medium and
// expensive requests with a median of 50 ms.
var costs = func() (c [4096]float64) {
	r := rand.New(rand.NewPCG(0, 0))
	for i := range c {
		millis, sigma := 40.0, 0.4
		if i%20 == 0 {
			millis, sigma = 600, 0.6
		} else if i%20 <= 5 {
			millis, sigma = 120, 0.5
		}
		c[i] = inBuckets(millis * math.Exp(sigma*r.NormFloat64()))
	}
	slices.Sort(c[:])
	shift := inBuckets(50/0.5) + 1 - c[len(c)/2] // bucket 0 ends at 0.5 ms
	for i := range c {
		c[i] += shift
	}
	return c
}()

// inBuckets converts a factor of latency to a number of histogram buckets.
func inBuckets(factor float64) float64 { return 2 * math.Log2(factor) }

// episode is a condition that begins at random and lasts some seconds.
type episode struct {
	left     int
	severity float64 // from 0 to 1
}

func (e *episode) advance(r *rand.Rand, meanInterval, shortest, longest int) bool {
	if e.left = max(0, e.left-1); e.left == 0 && r.IntN(meanInterval) == 0 {
		*e = episode{shortest + r.IntN(longest-shortest+1), r.Float64()}
	}
	return e.left > 0
}

// conditions apply to one revision for one second.
type conditions struct {
	errors, shift, tail float64
	hung                bool
	// The shares of requests that are answered with 404, or are for the new endpoint, or are for it and fail.
	notFound, added, addedFailing float64
}

// world generates the traffic of one run.
type world struct {
	Scenario
	rand    *rand.Rand
	monitor canary.Monitor
	now     int // seconds since the release; negative before it

	burst, expensive, outage episode
	hiccups                  [2]episode // of the new revision and of the baseline
	hostShift                float64    // the new revision's hosts are up to 15% faster or slower
	// The new revision is cold until both have run out.
	coldRequests, coldSeconds int
	faulty                    int // the new revision's requests since its fault began
	startedAt                 int // when the new revision last got instances
	rejected                  int // the baseline's 404 responses
}

func newWorld(s Scenario, seed uint64) *world {
	w := &world{Scenario: s, rand: rand.New(rand.NewPCG(seed, 1))}
	w.hostShift = inBuckets(1.15) * (2*w.rand.Float64() - 1)
	return w
}

func (w *world) startInstances() { w.coldRequests, w.coldSeconds, w.startedAt = 10, 3, w.now }

func (w *world) options(allowSlower bool) canary.Options {
	return canary.Options{WarmingUp: w.now-w.startedAt < warmUpSeconds, AllowSlower: allowSlower}
}

// applyRelease adds what changes with a healthy release to the conditions of the new revision and the baseline.
func (w *world) applyRelease(revision, baseline *conditions) {
	if w.now < 0 {
		return
	}
	revision.tail, baseline.tail = w.Expensive, w.Expensive
	revision.added, baseline.notFound = w.NewEndpoint, baseline.notFound+w.NewEndpoint
	if w.now-w.startedAt < w.WarmUp {
		revision.shift += inBuckets(11)
	}
	switch {
	case !w.DependencyFails || w.now < 40 || w.now >= 160:
	case w.NewEndpoint > 0:
		revision.addedFailing = w.NewEndpoint
	default:
		revision.errors, baseline.errors = revision.errors+0.6, baseline.errors+0.6
	}
}

// second simulates one second in which the new revision has the given share of the traffic.
func (w *world) second(share float64) {
	rate, shared := w.Rate, conditions{errors: w.BaselineErrors, notFound: w.NotFound}
	if w.burst.advance(w.rand, 60, 2, 8) {
		rate *= 3
		shared.shift += inBuckets(1.3)
	}
	if w.expensive.advance(w.rand, 60, 1, 10) {
		shared.shift += inBuckets(2)
	}
	if !w.NoOutages && w.outage.advance(w.rand, 300, 5, 20) {
		shared.errors += 0.1 + 0.9*w.outage.severity
		shared.shift += inBuckets(3)
	}
	both := [2]conditions{shared, shared}
	for i := range both {
		if w.hiccups[i].advance(w.rand, 600, 1, 2) {
			both[i].errors += 0.5 * w.hiccups[i].severity
			both[i].shift += inBuckets(4)
		}
	}
	w.applyRelease(&both[0], &both[1])
	c, f, fullShare := &both[0], w.Fault, share
	c.shift += w.hostShift
	healthy := *c
	if w.now >= f.After && (f.Period == 0 || w.now%f.Period < 2) {
		c.errors, c.tail, c.hung = c.errors+f.Errors, c.tail+f.Tail, f.Hung
		if f.Slowdown > 0 {
			c.shift += inBuckets(f.Slowdown)
		}
		if f.Ejected && w.faulty >= 5 {
			share /= 10
		}
	}
	if w.Routes > 0 {
		w.sendByRoute(rate, share, healthy, both)
	}
	for i := 0; i < max(1, w.Workloads) && w.Routes == 0; i++ {
		group, rate := canary.Gateways, rate/float64(max(1, w.Workloads))
		if w.Workloads > 0 {
			group = canary.Group(rune('a' + i))
		}
		n := w.poisson(rate * share)
		if c.hung && f.Concurrency > 0 {
			n = min(n, f.Concurrency-w.faulty)
		}
		cold := min(n, w.coldRequests)
		if w.coldRequests -= cold; w.coldSeconds > 0 {
			cold = n
		}
		if w.now >= f.After {
			w.faulty += n
		}
		w.monitor.Add(revision, group, w.requests(n, cold, both[0]))
		old := w.requests(w.poisson(rate*(1-share)), 0, both[1])
		w.monitor.Add(baseline, group, old)
		w.rejected += int(old.ClientErrors)
	}
	if w.Trickle > 0 {
		w.monitor.Add(revision, canary.Gateways, w.requests(w.poisson(w.Trickle*fullShare), 0, shared))
		w.monitor.Add(baseline, canary.Gateways, w.requests(w.poisson(w.Trickle*(1-fullShare)), 0, shared))
	}
	if w.Lie != NoLie && w.now >= 0 {
		lie := canary.Counts{Requests: 5000}
		w.monitor.Add(baseline, "hostile", lie)
		if w.Lie == Failures {
			lie.Errors = lie.Requests
		}
		w.monitor.Add(revision, "hostile", lie)
	}
	w.monitor.Tick(view.SlowThreshold{})
	w.now++
	w.coldSeconds--
}

// sendByRoute adds one second of requests to named routes. healthy is both[0] without the fault.
func (w *world) sendByRoute(rate, share float64, healthy conditions, both [2]conditions) {
	for i := range w.Routes {
		part, share, both := (1-w.FirstRoute)/float64(w.Routes), share, both
		switch {
		case w.FirstRoute == 0:
		case i > 0:
			both[0] = healthy
			both[0].added, both[0].addedFailing, both[1].notFound = 0, 0, w.NotFound
		default:
			if part = w.FirstRoute; w.FirstRouteShare > 0 && w.now >= 0 {
				share = w.FirstRouteShare
			}
			for k := 0; k < len(both) && w.FirstRouteCostly; k++ {
				both[k].errors, both[k].tail = both[k].errors+0.2, 1
			}
		}
		shares := [...]float64{share, 1 - share}
		for k, name := range [...]string{revision, baseline} {
			counts := w.requests(w.poisson(rate*part*shares[k]), 0, both[k])
			if k == 0 && w.now >= w.Fault.After && (i == 0 || w.FirstRoute == 0) {
				w.faulty += int(counts.Requests)
			}
			w.monitor.Add(name, canary.Gateways, counts)
			counts.Route = strconv.Itoa(i)
			w.monitor.Add(name, canary.Gateways, counts)
		}
	}
}

// requests returns the results of n requests, of which the first cold ones take 8 times longer.
func (w *world) requests(n, cold int, c conditions) canary.Counts {
	const buckets, overdueBucket = 32, 24 // 1.4 to 2 s
	if c.hung && n > 0 {
		return canary.Counts{Latency: []uint64{uint64(n)*buckets + overdueBucket}}
	}
	out := canary.Counts{Requests: uint64(n)}
	var latency [buckets]uint64
	const scale = 1 << 24
	errors, tail := uint64(c.errors*scale), uint64(c.tail*scale)
	for i := range n {
		x := w.rand.Uint64()
		if x%scale < errors {
			out.Errors++
			continue
		}
		position := costs[x>>52] + c.shift
		if c.notFound+c.added > 0 {
			switch kind := w.rand.Float64(); {
			case kind < c.notFound:
				out.ClientErrors++
				continue
			case kind < c.notFound+c.addedFailing:
				out.Errors++
				continue
			case kind < c.notFound+c.added:
				position += inBuckets(4)
			}
		}
		if x/scale%scale < tail {
			position += inBuckets(30)
		}
		if i < cold {
			position += inBuckets(8)
		}
		latency[min(int(position), buckets-1)]++
	}
	for i, count := range &latency {
		if count > 0 {
			out.Latency = append(out.Latency, count*buckets+uint64(i))
		}
	}
	return out
}

func (w *world) poisson(mean float64) (n int) {
	if mean > 50 {
		return max(0, int(math.Round(mean+math.Sqrt(mean)*w.rand.NormFloat64())))
	}
	for t := w.rand.ExpFloat64(); t < mean; t += w.rand.ExpFloat64() {
		n++
	}
	return n
}
