// Package admission limits the rate at which subscribers reconnect after a mass disconnection. In any
// ten seconds it admits 5% of the population or a configurable floor, whichever is greater. It does
// no I/O, and callers supply the time.
package admission

import (
	"cmp"
	"slices"
	"sort"
	"time"
)

const (
	// Window is the sliding window over which admissions are counted.
	Window = 10 * time.Second
	// DefaultFloor is the default for the lowest limit on a region's admissions per Window.
	DefaultFloor = 500
	// burst is how many subscribers a gate admits at once before it paces them.
	burst = 50
	// percent is the percentage of the population admitted per window.
	percent = 5
	// maxRetryAfter caps retry delays, so that a schedule based on an underestimated population does
	// not lock subscribers out.
	maxRetryAfter = 5 * time.Minute
	// retryGrace is how long past its retry time a subscriber is still expected, to allow for its
	// jitter.
	retryGrace = 3 * time.Second
)

// Floor is the lowest value that a region's limit on new subscriber connections per Window can take,
// however few subscribers it has. Zero means DefaultFloor.
type Floor int

// Limit returns how many of population subscribers may connect per Window: 5%, but at least f.
func (f Floor) Limit(population int) int {
	return max(cmp.Or(int(f), DefaultFloor), population*percent/100)
}

// Share returns each server's admissions per window for a region with population subscribers. The
// regional limit is split evenly, unless the whole population fits within it.
func (f Floor) Share(population, servers int) int {
	limit := f.Limit(population)
	if population <= limit || servers <= 1 {
		return limit
	}
	return max(1, limit/servers)
}

// TimeToAdmit returns how long n subscribers take to be admitted at limit per window.
func TimeToAdmit(n, limit int) time.Duration {
	return time.Duration(n) * Window / time.Duration(max(1, limit))
}

// Class is a subscriber's admission priority.
type Class int

const (
	// HighPriority is for gateways, hosts, relays and clients with no cached view.
	HighPriority Class = iota
	// LowPriority is for clients that can keep routing from cached views.
	LowPriority
)

const numClasses = LowPriority + 1

// Gate limits one server's admissions per window, and assigns rejected subscribers retry times that
// match that rate. Up to a fifth of the limit is reserved for waiting LowPriority subscribers, so
// that clients claiming an empty cache cannot starve them.
//
// It is not safe for concurrent use. All times must come from one monotonic clock.
type Gate struct {
	limit     int
	all       []time.Duration             // admissions of the last window, in order
	admitted  [numClasses][]time.Duration // the same, by class
	expected  [numClasses][]time.Duration // retry times assigned to rejected subscribers
	nextRetry [numClasses]time.Duration   // the next retry time to assign
}

// New returns a Gate that admits limit subscribers per window.
func New(limit int) *Gate { return &Gate{limit: max(1, limit)} }

// SetLimit changes the number of admissions per window.
func (g *Gate) SetLimit(limit int) { g.limit = max(1, limit) }

// Limit returns the number of admissions per window.
func (g *Gate) Limit() int { return g.limit }

// Admit admits one subscriber, or returns how long it must wait before retrying.
func (g *Gate) Admit(now time.Duration, c Class) (admitted bool, retry time.Duration) {
	g.prune(now)
	if g.nextFree(c) > now {
		return false, g.scheduleRetry(now, c)
	}
	g.all = append(g.all, now)
	g.admitted[c] = append(g.admitted[c], now)
	if len(g.expected[c]) > 0 {
		g.expected[c] = g.expected[c][1:]
	}
	return true, 0
}

// prune discards expired admissions and retry times.
func (g *Gate) prune(now time.Duration) {
	g.all = dropThrough(g.all, now-Window)
	for c := range numClasses {
		g.admitted[c] = dropThrough(g.admitted[c], now-Window)
		g.expected[c] = dropThrough(g.expected[c], now-retryGrace)
	}
}

// dropThrough removes the times up to and including at. If none remain, it releases the slice.
func dropThrough(times []time.Duration, at time.Duration) []time.Duration {
	n := sort.Search(len(times), func(i int) bool { return times[i] > at })
	if n > 0 && n == len(times) {
		return nil
	}
	return times[n:]
}

// nextFree returns when class c can next be admitted, which may be in the past. Low-priority
// admissions are paced across the window, so that high-priority subscribers never wait long.
func (g *Gate) nextFree(c Class) time.Duration {
	at := belowLimitAt(g.all, g.limit, Window)
	reserved := max(1, g.limit/5)
	if c == HighPriority {
		return max(at, belowLimitAt(g.admitted[HighPriority], max(1, g.limit-min(reserved, len(g.expected[LowPriority]))), Window))
	}
	available := g.limit - len(g.admitted[HighPriority]) - len(g.expected[HighPriority])
	return max(at, belowLimitAt(g.admitted[LowPriority], max(reserved, available), Window), belowLimitAt(g.admitted[LowPriority], g.pace(), Window/10))
}

// belowLimitAt returns when a sliding window of length span will hold fewer than limit of times.
func belowLimitAt(times []time.Duration, limit int, span time.Duration) time.Duration {
	if len(times) < limit {
		return 0
	}
	return times[len(times)-limit] + span
}

// pace returns how many low-priority subscribers may connect per tenth of a Window. It allows a
// margin, because their randomized retries arrive unevenly.
func (g *Gate) pace() int { return max(min(burst, g.limit), g.limit/10+g.limit/50) }

// scheduleRetry assigns the class's next retry time and returns the delay until then.
func (g *Gate) scheduleRetry(now time.Duration, c Class) time.Duration {
	at := max(g.nextFree(c), g.nextRetry[c])
	if c == LowPriority {
		at = max(at, min(g.nextRetry[HighPriority], now+Window))
	}
	if at > now+maxRetryAfter {
		return maxRetryAfter
	}
	g.nextRetry[c] = at + Window/time.Duration(g.limit)
	i, _ := slices.BinarySearch(g.expected[c], at)
	g.expected[c] = slices.Insert(g.expected[c], i, at)
	return at - now
}

// Population estimates the number of subscribers as the peak over the last one to two hours.
type Population struct {
	periodStart        time.Duration
	peak, previousPeak int
}

// peakPeriod is the minimum time for which Population remembers its highest subscriber count.
const peakPeriod = time.Hour

// RestorePopulation returns a Population with a size that was persisted before a restart.
func RestorePopulation(size int, now time.Duration) Population {
	return Population{periodStart: now, peak: max(0, size)}
}

// Observe records the current number of connected subscribers.
func (p *Population) Observe(now time.Duration, connected int) {
	switch past := now - p.periodStart; {
	case past >= 2*peakPeriod:
		p.periodStart, p.peak, p.previousPeak = now, 0, 0
	case past >= peakPeriod:
		p.periodStart, p.peak, p.previousPeak = now, 0, p.peak
	}
	p.peak = max(p.peak, connected)
}

// Size returns the estimated number of subscribers.
func (p *Population) Size() int { return max(p.peak, p.previousPeak) }
