package autoscale

import "time"

// Metric is what demand counts.
type Metric string

// The metrics.
const (
	Concurrency Metric = "concurrency" // requests that are queued or in flight
	Backlog     Metric = "backlog"     // unfinished tasks
	RequestRate Metric = "rps"         // answered requests a second
	CPU         Metric = "cpu"         // thousandths of a core
)

// WarmUp is how long after it becomes ready an instance's use of CPU may still be that of starting. It covers two of a
// host's measurements.
const WarmUp = 20 * time.Second

// Usage is what is known about the instance in one of a revision's slots.
type Usage struct {
	// Ready is how long it has been ready. It is zero if it is not.
	Ready    time.Duration
	MilliCPU int64
	Measured bool
}

// CPUSample returns the demand of a revision, without a time. An instance that is starting or has no measurement adds
// nothing, and makes the sample incomplete, so it can neither raise the count nor let it fall.
func CPUSample(instances []Usage) (s Sample) {
	for _, u := range instances {
		if u.Measured && u.Ready >= WarmUp {
			s.Demand += float64(u.MilliCPU)
		} else {
			s.Incomplete = true
		}
	}
	return s
}
