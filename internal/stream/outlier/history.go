package outlier

import (
	"math"
	"slices"
	"sync/atomic"
	"time"
)

// Penalty is the reason for which an instance receives only a trickle of requests.
type Penalty uint32

const (
	// None means that the instance receives its normal share.
	None Penalty = iota
	// Failing means that the instance fails clearly more often than its peers.
	Failing
	// Slow means that most of the instance's requests take much longer than its peers'.
	Slow
)

func (p Penalty) String() string { return [...]string{"none", "failing", "slow"}[p] }

const (
	historySize = 32
	// failureMemory is the number of results for which [History.FailedRecently] remembers a failure.
	failureMemory = 16
	// trickleInterval is the number of picks of a penalized instance for each request that it receives.
	trickleInterval = 100
	// partialFailureInterval replaces it while most requests succeed. Such requests cost callers less,
	// and the control plane needs many more of them for a verdict.
	partialFailureInterval = 10
	// trickleWeight is the least result of [History.WeightFactor].
	trickleWeight = 0.005
)

// History holds one instance's latest results and its penalty. The zero value is ready to use. Its
// methods are safe for concurrent use, and do not lock. Only [History.ForRoute] allocates.
type History struct {
	count      atomic.Uint32 // results so far
	cleanAfter atomic.Uint32 // the count at which the latest failure is forgotten
	threshold  atomic.Uint32 // the level above which a request is slow; zero until the first evaluation
	penalty    atomic.Uint32
	skips      atomic.Int32 // picks left until a penalized instance receives a request
	evaluated  uint32       // count at the last evaluation
	ring       [historySize]atomic.Uint32
	routes     atomic.Pointer[map[string]*History] // by rule name; copy-on-write

	// Like evaluated, these are used only by [Detector.Evaluate].
	normalAt      [2]uint32     // count when it last failed no more than its peers, and was last no slower
	activeAt      time.Duration // when an evaluation last found a new result
	trialAt       time.Duration // when a penalized instance is next due a request
	trialInterval time.Duration
}

// Penalty returns the instance's current penalty.
func (h *History) Penalty() Penalty { return Penalty(h.penalty.Load()) }

// Penalized reports whether the instance has a penalty.
func (h *History) Penalized() bool { return h.Penalty() != None }

// Admit reports whether a request for which this penalized instance was picked should go to it. If
// not, the caller picks another instance of the same revision.
func (h *History) Admit() bool {
	if h.skips.Add(-1) > 0 {
		return false
	}
	if h.Penalty() == Failing && 2*h.recentFailures() < recentResults {
		h.skips.Store(partialFailureInterval)
	} else {
		h.skips.Store(trickleInterval)
	}
	return true
}

func (h *History) recentFailures() (n int) {
	count := h.count.Load()
	for i := range uint32(recentResults) {
		if h.at(count-i).level() == failure {
			n++
		}
	}
	return n
}

// FailsOften reports whether over a quarter of the latest requests failed, whatever the peers' results.
func (h *History) FailsOften() bool { return 4*h.recentFailures() > recentResults }

// WeightFactor returns the fraction of its normal share that the instance should receive. For a
// penalized one it starts at 0.5%, and doubles with each good result in a row.
func (h *History) WeightFactor() float64 {
	if !h.Penalized() {
		return 1
	}
	factor, count := trickleWeight, h.count.Load()
	for i := uint32(0); i < recentResults && h.at(count-i).level() <= h.slowAbove(); i++ {
		factor *= 2
	}
	return min(factor, 1)
}

// FailedRecently reports whether one of the latest requests failed. Such an instance must not be
// preferred for its low load: fast failures keep it idle, so it would attract ever more requests.
func (h *History) FailedRecently() bool {
	remaining := h.cleanAfter.Load() - h.count.Load()
	return remaining > 0 && remaining <= failureMemory
}

func (h *History) add(s sample) (count uint32) {
	count = h.count.Add(1)
	// At high rates the value seldom changes, and a store would invalidate other cores' cache lines.
	if slot := &h.ring[count%historySize]; slot.Load() != uint32(s) {
		slot.Store(uint32(s))
	}
	return count
}

func (h *History) at(count uint32) sample { return sample(h.ring[count%historySize].Load()) }

func (h *History) slowAbove() level { return level(h.threshold.Load()) }

// appendTo appends the latest results to buf, newest first.
func (h *History) appendTo(buf samples) samples {
	count := h.count.Load()
	for i := range min(count, historySize) {
		buf = append(buf, h.at(count-i))
	}
	return buf
}

// A level is a latency in 16 bits, accurate to 1%. Levels are ordered like the latencies, and zero
// means a success that was not timed.
type level uint16

// failure is the level of a failed request. It exceeds that of any latency.
const failure level = math.MaxUint16

func levelOf(d time.Duration) level { return level(math.Float32bits(float32(max(d, 0))) >> 16) }

func (l level) duration() time.Duration { return time.Duration(math.Float32frombits(uint32(l) << 16)) }

// A sample is one result: a level, and the detector's logical clock when it was recorded.
type sample uint32

func newSample(clock uint32, l level) sample { return sample(clock<<16) | sample(l) }

func (s sample) level() level { return level(s) }

// age orders samples from new to old, although the clock wraps around. The offset lets results that
// were recorded after clock was read count as the newest.
func (s sample) age(clock uint32) uint16 { return uint16(clock) + 1024 - uint16(s>>16) }

// samples lists an instance's results, newest first.
type samples []sample

func (s samples) latest(n int) samples { return s[:min(n, len(s))] }

// median returns the median latency of the timed successes, or zero if there are none.
func (s samples) median() level {
	levels := make([]level, 0, historySize)
	for _, one := range s {
		if l := one.level(); l != 0 && l != failure {
			levels = append(levels, l)
		}
	}
	return lowerMedian(levels)
}

func lowerMedian(levels []level) level {
	if len(levels) == 0 {
		return 0
	}
	slices.Sort(levels)
	return levels[(len(levels)-1)/2]
}
