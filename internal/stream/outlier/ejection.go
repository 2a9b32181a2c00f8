package outlier

import "time"

// EjectionRules decide when a client stops using a failing instance, and for how long.
type EjectionRules struct {
	// An instance is failing after ConsecutiveFailures, or if FailureRate of at least MinRequests recent requests have failed.
	ConsecutiveFailures int
	FailureRate         float64
	MinRequests         int
	// The first ejection lasts for BaseDuration, and each further one twice as long, up to MaxDuration.
	BaseDuration, MaxDuration time.Duration
	// MaxFraction of the instances can be ejected at once, or else one.
	MaxFraction float64
}

// DefaultRules apply in gateways and node proxies, and give Envoy its settings. A Go resolver can have others.
var DefaultRules = EjectionRules{
	ConsecutiveFailures: 5, FailureRate: 0.5, MinRequests: 20, BaseDuration: 5 * time.Second, MaxDuration: 5 * time.Minute, MaxFraction: 0.5,
}

// FailsOften reports whether an instance's recent results reach the failure rate.
func (r *EjectionRules) FailsOften(c Counts) bool {
	return c.Total() >= float64(r.MinRequests) && c.FailureRate() >= r.FailureRate
}

// StreakOnReturn returns the count of consecutive failures with which an instance returns, so that one more ejects it again.
func (r *EjectionRules) StreakOnReturn() int { return r.ConsecutiveFailures - 1 }

// Census describes the instances that are compared with each other.
type Census struct {
	Active, Ejected int
	Results         Counts // of the active ones
}

// Suspect is an active instance that is failing.
type Suspect struct {
	Results   Counts
	Streak    int // failures since the last success
	Ejections *Ejections
	// Proven is set if its failure needs no comparison with the others, as with a refused connection.
	Proven bool
	// HasFallback is set if requests have somewhere to go even without all of these instances.
	HasFallback bool
}

// Eject begins a suspect's ejection and updates the census, unless too few instances would remain or the others fail
// about as much. It reports whether it did.
func (r *EjectionRules) Eject(s Suspect, census *Census, uptime time.Duration) bool {
	limit := max(1, int(r.MaxFraction*float64(census.Active+census.Ejected)))
	atLimit := census.Active <= 1 || census.Ejected >= limit
	if atLimit && !s.HasFallback {
		return false
	}
	others := census.Results.Minus(s.Results)
	if !s.Proven && !s.Results.WorseThan(others, s.Streak, s.Ejections.Count) {
		return false
	}
	if r.Forgives(s.Ejections, uptime) {
		s.Ejections.Count = 0
	}
	s.Ejections.Until = uptime + r.nextDuration(s.Ejections)
	s.Ejections.Count++
	*census = Census{Active: census.Active - 1, Ejected: census.Ejected + 1, Results: others}
	return true
}

// Ejections is one instance's history of ejections. Times are the caller's uptime.
type Ejections struct {
	Count      int           // consecutive ejections; each doubles the duration
	Until      time.Duration // when the latest one expires
	RestoredAt time.Duration // when the instance was last put back into use
}

// Forgives reports whether an instance has been in use for longer than its next ejection would last.
func (r *EjectionRules) Forgives(e *Ejections, uptime time.Duration) bool {
	return uptime-e.RestoredAt > r.nextDuration(e)
}

func (r *EjectionRules) nextDuration(e *Ejections) time.Duration {
	d := r.BaseDuration
	for n := e.Count; n > 0 && d < r.MaxDuration; n-- {
		d *= 2
	}
	return min(d, r.MaxDuration)
}
