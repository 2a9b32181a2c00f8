package admission

import "time"

// Population estimates the number of subscribers as the peak over the last one to two hours.
type Population struct {
	periodStart        time.Duration
	peak, previousPeak int
}

// peakPeriod is the minimum time for which a peak counts.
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
