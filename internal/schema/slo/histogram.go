package slo

import (
	"slices"
	"time"
)

// BucketBounds are the inclusive upper bounds of the histogram buckets. An extra bucket counts overflow.
var BucketBounds = [...]time.Duration{
	10 * time.Millisecond, 25 * time.Millisecond, 50 * time.Millisecond, 100 * time.Millisecond, 250 * time.Millisecond, 500 * time.Millisecond,
	time.Second, 1500 * time.Millisecond, 2500 * time.Millisecond, 5 * time.Second, 10 * time.Second, 15 * time.Second, 30 * time.Second, time.Minute,
}

// Histogram counts durations in fixed buckets.
type Histogram struct {
	Counts [len(BucketBounds) + 1]uint64
	Sum    time.Duration
}

// Add counts a duration n times.
func (h *Histogram) Add(d time.Duration, n uint64) {
	i, _ := slices.BinarySearch(BucketBounds[:], d)
	h.Counts[i] += n
	h.Sum += d * time.Duration(n)
}

// Count returns the number of samples.
func (h *Histogram) Count() (n uint64) {
	for _, c := range h.Counts {
		n += c
	}
	return n
}

// Merge adds the samples of o to h.
func (h *Histogram) Merge(o *Histogram) {
	for i, c := range o.Counts {
		h.Counts[i] += c
	}
	h.Sum += o.Sum
}

// Quantile returns the upper bound of the bucket that contains quantile q (0 to 1), or zero if h is
// empty. overflow is true if the quantile exceeds the last bound.
func (h *Histogram) Quantile(q float64) (upperBound time.Duration, overflow bool) {
	all := h.Count()
	if all == 0 {
		return 0, false
	}
	need, seen := q*float64(all), uint64(0)
	for i, b := range BucketBounds {
		if seen += h.Counts[i]; float64(seen) >= need {
			return b, false
		}
	}
	return BucketBounds[len(BucketBounds)-1], true
}
