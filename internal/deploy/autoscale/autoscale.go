// Package autoscale computes an instance count from measurements of demand. It scales up quickly and
// down slowly, and never scales down while measurements are missing. The package uses no clock, I/O
// or goroutines.
package autoscale

import (
	"math"
	"slices"
	"time"
)

const (
	// MeanWindow is the period over which demand is averaged.
	MeanWindow = 6 * time.Second
	// ScaleDownDelay is the default for Spec.ScaleDownDelay.
	ScaleDownDelay = time.Minute
	// A sample of at least burstFactor times the capacity is used without averaging.
	burstFactor = 2
	// SettleTime is a Spec.SettleTime that allows for reports that arrive once a second.
	SettleTime = 2500 * time.Millisecond
	// ShedTime is how long a revision with a [Spec.Yielded] share takes to shed the instances that it no longer needs.
	ShedTime = 2 * MeanWindow
	// A queue is draining while it falls below this fraction of its length within Spec.SettleTime.
	drainingFraction = 0.9
)

// Spec holds the scaling settings of one revision.
type Spec struct {
	Min, Max int
	Metric   Metric
	// Target is the demand that one instance should handle. It must be positive.
	Target float64
	// ScaleDownDelay is the time for which demand must stay low before an instance is removed.
	ScaleDownDelay time.Duration
	// IdleTimeout replaces ScaleDownDelay for the last instance.
	IdleTimeout time.Duration
	// SettleTime is how long the first instances get to shorten the queue that formed while they started.
	SettleTime time.Duration
	// Yielded is the percentage of the traffic that a rollout with a surge limit has taken away. That demand will not
	// return, so ScaleDownDelay does not apply for [ShedTime] after it changes.
	Yielded int
}

// Instances returns the number of instances that demand needs, ignoring Min and Max.
func (s Spec) Instances(demand float64) int {
	const roundingError = 1e-9
	return int(math.Ceil(min(demand/s.Target, math.MaxInt32) - roundingError))
}

// Capacity returns the demand that n instances should handle, counting at least one.
func (s Spec) Capacity(n int) float64 { return s.Target * float64(max(n, 1)) }

// Clamp returns n limited to the range from Min to Max.
func (s Spec) Clamp(n int) int { return min(max(n, s.Min), s.Max) }

// Sample is one measurement of a [Metric].
type Sample struct {
	// At is the time of the measurement on a monotonic clock.
	At     time.Duration
	Demand float64
	// Unconfirmed is additional demand from sources that have stopped reporting. It keeps instances
	// running, but does not add any.
	Unconfirmed float64
	// Incomplete is set if an unknown amount of demand is missing.
	Incomplete bool
	// Starting is set while no instance serves yet. Demand then measures the wait, not the work.
	Starting bool
	// Occupied is the number of instances that the requests in flight fill. It keeps instances running, but does not add
	// any. Request rate and CPU both fall while requests wait for a slow dependency.
	Occupied int
}

// Reason identifies what determines an instance count.
type Reason string

// The reasons for a [Decision].
const (
	OnTarget         Reason = "OnTarget"         // the count matches the mean demand
	Burst            Reason = "Burst"            // demand has jumped, so it was not averaged
	FirstStarting    Reason = "FirstStarting"    // demand is a queue that waits for the first instance
	AtMinimum        Reason = "AtMinimum"        // demand needs fewer than Spec.Min
	AtMaximum        Reason = "AtMaximum"        // demand needs more than Spec.Max
	ScaleDownDelayed Reason = "ScaleDownDelayed" // more instances were needed recently
	ReportsMissing   Reason = "ReportsMissing"   // the count is kept because demand is not fully known
	InstancesBusy    Reason = "InstancesBusy"    // fewer instances could not hold the requests in flight
)

// Decision is an instance count and the numbers behind it.
type Decision struct {
	Count  int
	Reason Reason
	// Demand is the measurement that the decision is based on, and Needed the count that it requires.
	Demand float64
	Needed int
	// Wait is the time until the count may drop. It is set only for [ScaleDownDelayed].
	Wait time.Duration
}

// Scaler holds the recent history of one revision. The zero value is ready to use, and treats the
// count that it is first given as needed at that time. A new leader therefore keeps the count.
type Scaler struct {
	samples []Sample // within MeanWindow, oldest first
	// peaks lists when each count was last needed. Counts descend while times ascend.
	peaks []peak
	count int // the current count as of the previous call
	// burstEnd is the time at which the averaging window fully reflects the last burst.
	burstEnd time.Duration
	// queue is the demand that built up during a start, as of its last clear drop. It is zero otherwise.
	queue Sample
	// yielded is the last Spec.Yielded, and shedEnd the time at which demand fully reflects it.
	yielded int
	shedEnd time.Duration
}

type peak struct {
	at    time.Duration
	count int
}

// Decide records a sample and returns the count to run, given the current one. Samples must arrive in
// order and at regular intervals.
func (s *Scaler) Decide(spec Spec, current int, sample Sample) Decision {
	now, measured := sample.At, sample.Demand
	spec.ScaleDownDelay = s.scaleDownDelay(spec, now)
	queued := s.isStartQueue(spec, current, sample)
	if queued {
		sample.Demand = spec.Capacity(current)
	}
	s.samples = append(slices.DeleteFunc(s.samples, func(x Sample) bool { return now-x.At >= MeanWindow }), sample)
	d := Decision{Reason: OnTarget, Demand: s.meanDemand()}
	if sample.Demand > 0 && sample.Demand >= burstFactor*spec.Target*float64(current) {
		s.burstEnd = now + MeanWindow
	}
	if now < s.burstEnd && sample.Demand > d.Demand {
		d.Reason, d.Demand = Burst, sample.Demand
	}
	d.Needed = spec.Instances(d.Demand)

	// Added instances get the full delay, even if a rollout added them before their traffic arrived.
	if current > s.count || sample.Incomplete {
		s.recordPeak(now, current)
	}
	s.count = current
	presumed := min(spec.Instances(d.Demand+sample.Unconfirmed), current)
	occupied := min(sample.Occupied, current)
	s.recordPeak(now, min(max(d.Needed, presumed, occupied), spec.Max))
	held, wait := s.highestPeak(spec, now)

	d.Count = spec.Clamp(max(d.Needed, min(held, current)))
	switch {
	case queued:
		d.Reason, d.Demand = FirstStarting, measured
	case d.Needed > spec.Max:
		d.Reason = AtMaximum
	case d.Count == d.Needed:
	case d.Count == spec.Min:
		d.Reason = AtMinimum
	case sample.Incomplete || presumed >= d.Count:
		d.Reason = ReportsMissing
	case occupied >= d.Count:
		d.Reason = InstancesBusy
	default:
		d.Reason, d.Wait = ScaleDownDelayed, wait
	}
	return d
}

func (s *Scaler) scaleDownDelay(spec Spec, now time.Duration) time.Duration {
	if spec.Yielded > s.yielded {
		s.shedEnd = now + ShedTime
	}
	s.yielded = spec.Yielded
	if now < s.shedEnd {
		return min(spec.ScaleDownDelay, SettleTime)
	}
	return spec.ScaleDownDelay
}

// isStartQueue reports whether demand is above capacity only because the first instances are starting,
// or are still working off what arrived meanwhile.
func (s *Scaler) isStartQueue(spec Spec, current int, sample Sample) bool {
	switch {
	case sample.Demand <= spec.Capacity(current):
		s.queue = Sample{}
	case sample.Starting, sample.Demand < drainingFraction*s.queue.Demand:
		s.queue = sample
	case sample.At-s.queue.At >= spec.SettleTime:
		s.queue = Sample{}
	}
	return s.queue.Demand > 0
}

func (s *Scaler) meanDemand() (mean float64) {
	for _, x := range s.samples {
		mean += x.Demand
	}
	return mean / float64(len(s.samples))
}

// recordPeak notes that count instances are needed now.
func (s *Scaler) recordPeak(now time.Duration, count int) {
	if count > 0 {
		s.peaks = append(slices.DeleteFunc(s.peaks, func(p peak) bool { return p.count <= count }), peak{now, count})
	}
}

// highestPeak returns the highest count that was needed recently, and the time until it expires.
func (s *Scaler) highestPeak(spec Spec, now time.Duration) (count int, expiresIn time.Duration) {
	for len(s.peaks) > 0 {
		p := s.peaks[0]
		if left := p.at + spec.ScaleDownDelay - now; left > 0 && p.count > 1 {
			return p.count, left
		}
		if len(s.peaks) == 1 { // the newest peak marks the start of the idle period
			if left := p.at + spec.IdleTimeout - now; left > 0 {
				return 1, left
			}
		}
		s.peaks = s.peaks[1:]
	}
	return 0, 0
}
