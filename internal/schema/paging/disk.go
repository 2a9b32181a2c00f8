package paging

import (
	"fmt"
	"slices"
	"time"
)

const (
	// A disk is nearly full if its free space is below both of these.
	lowFraction, lowBytes = 0.1, 2 << 30
	// Growth counts only below this fraction of free space, because most large writes end by themselves.
	watchedFraction = 0.25
	// A trend is extended to this multiple of the time for which it has lasted.
	horizon = 12
	// A forecast stands for this long through a pause, unless space is freed.
	forecastLifetime = 10 * time.Minute

	diskSampleInterval = 10 * time.Second
	trendParts         = 3
)

// trendWindows are the times over which growth is measured, shortest first.
var trendWindows = []time.Duration{time.Minute, 10 * time.Minute, time.Hour}

// DiskSample is the state of a disk at one time, in bytes.
type DiskSample struct {
	At         time.Time
	Free, Size int64
}

func (s DiskSample) freeFraction() float64 { return float64(s.Free) / float64(s.Size) }

// DiskWatch tells whether a disk is nearly full, or will fill if it grows as it has. The zero value knows nothing yet.
type DiskWatch struct {
	samples []DiskSample // oldest first
	// forecast is the latest time to fill that was within the horizon, and forecastAt the state of the disk then.
	forecast   time.Duration
	forecastAt DiskSample
}

// Observe records a sample, and describes the disk if it needs a person. Otherwise it returns "".
func (w *DiskWatch) Observe(s DiskSample) (problem string) {
	if s.Size <= 0 {
		return ""
	}
	w.record(s)
	if left, fills := w.timeToFill(s); fills {
		w.forecast, w.forecastAt = left, s
	}
	freed := s.Free > w.forecastAt.Free+s.Size/100
	if freed || s.At.Sub(w.forecastAt.At) > forecastLifetime {
		w.forecast, w.forecastAt = 0, DiskSample{}
	}
	used := fmt.Sprintf("%d%% full", int(100*(1-s.freeFraction())))
	switch {
	case w.forecast > 0:
		return used + ", and will fill " + describeWait(w.forecast) + " at its recent rate"
	case s.freeFraction() < lowFraction && s.Free < lowBytes:
		return used
	}
	return ""
}

func (w *DiskWatch) record(s DiskSample) {
	if n := len(w.samples); n > 0 && s.At.Sub(w.samples[n-1].At) < diskSampleInterval {
		return
	}
	oldest := s.At.Add(-slices.Max(trendWindows) - time.Minute)
	w.samples = append(slices.DeleteFunc(w.samples, func(x DiskSample) bool { return x.At.Before(oldest) }), s)
}

func (w *DiskWatch) timeToFill(now DiskSample) (left time.Duration, fills bool) {
	if now.freeFraction() >= watchedFraction || now.Free <= 0 {
		return 0, false
	}
	for _, window := range trendWindows {
		rate := w.steadyGrowth(now, window)
		if rate*(horizon*window).Seconds() >= float64(now.Free) {
			return time.Duration(float64(now.Free) / rate * float64(time.Second)), true
		}
	}
	return 0, false
}

// steadyGrowth returns the bytes per second by which the disk grew in the slowest part of a window, so that a single
// large write is no trend. It is zero if the window has not been observed.
func (w *DiskWatch) steadyGrowth(end DiskSample, window time.Duration) float64 {
	var rates []float64
	for range trendParts {
		i, exact := slices.BinarySearchFunc(w.samples, end.At.Add(-window/trendParts), func(s DiskSample, t time.Time) int { return s.At.Compare(t) })
		if !exact {
			i--
		}
		if i < 0 {
			return 0
		}
		start := w.samples[i]
		rates = append(rates, float64(start.Free-end.Free)/end.At.Sub(start.At).Seconds())
		end = start
	}
	return slices.Min(rates)
}

// describeWait rounds coarsely, so that the text seldom changes.
func describeWait(d time.Duration) string {
	switch {
	case d <= 15*time.Minute:
		return "within 15 minutes"
	case d <= time.Hour:
		return "within an hour"
	}
	return fmt.Sprintf("within %d hours", int((d+time.Hour-1)/time.Hour))
}
