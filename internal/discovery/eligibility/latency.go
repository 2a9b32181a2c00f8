package eligibility

import (
	"fmt"
	"math"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/view"
)

// LatencyCheck defines when an instance is slow compared with the other instances of its revision.
type LatencyCheck struct {
	Disabled bool    `json:"disabled"`
	Ratio    float64 `json:"ratio"` // how many times the others' median latency is slow
	Floor    float64 `json:"floor"` // seconds; no lower latency is slow
}

func defaultLatencyCheck() LatencyCheck {
	var t view.SlowThreshold
	return LatencyCheck{Ratio: t.Ratio(), Floor: t.Floor().Seconds()}
}

func (l LatencyCheck) ratioPercent() uint32 { return uint32(math.Round(l.Ratio * 100)) }

func (l LatencyCheck) floorMillis() uint32 { return uint32(math.Round(l.Floor * 1000)) }

// Published returns the settings for clients. Defaults are left as zero values.
func (l LatencyCheck) Published() view.SlowThreshold {
	t, defaults := view.SlowThreshold{Disabled: l.Disabled}, defaultLatencyCheck()
	if l.Ratio != defaults.Ratio {
		t.RatioPercent = l.ratioPercent()
	}
	if l.Floor != defaults.Floor {
		t.FloorMillis = l.floorMillis()
	}
	return t
}

// zoneAllowance is added to the peers' latency if they are in other zones, and so perhaps closer to
// the clients.
const zoneAllowance = 50 * time.Millisecond

// Threshold returns the latency from which a request is slow, given the peers' median latency.
func (l LatencyCheck) Threshold(peers time.Duration, otherZones bool) time.Duration {
	if otherZones {
		peers += zoneAllowance
	}
	return max(peers*time.Duration(l.ratioPercent())/100, time.Duration(l.floorMillis())*time.Millisecond)
}

func (l LatencyCheck) validate() (errs []error) {
	if !(l.Ratio >= 2 && l.Ratio <= 1000) {
		errs = append(errs, fmt.Errorf("latency.ratio is %g: must be between 2 and 1000; to ignore latency, set latency.disabled", l.Ratio))
	}
	if !(l.Floor >= 0.001 && l.Floor <= 10) {
		errs = append(errs, fmt.Errorf("latency.floor is %g s: must be between 0.001 and 10; for 20 ms, write 0.02", l.Floor))
	}
	return errs
}

// LatencyState holds an instance's latency evidence, and its history of ejections for slowness.
type LatencyState struct {
	Run       *SlowRun `json:",omitempty"` // nil unless the instance has recently responded slowly
	EjectedAt int64    `json:",omitempty"` // tick of the last ejection for slowness
	Repeats   uint8    `json:",omitempty"` // number of times that the recovery period has doubled
}

const (
	slowWeight = 250 // routing weight of a slow instance, in thousandths
	// slowEjectionDelay is how many seconds an instance stays at slowWeight before it can be ejected.
	slowEjectionDelay = 7
	// maxSlowRepeats limits how often the recovery period doubles for an instance that is still slow.
	maxSlowRepeats = 3
)

// observeLatency records latency evidence, unless the instance may still be warming up.
func (s *State) observeLatency(c *Params, x *outcome.Latency, nowTick int64) {
	warmingUp := x.Newer && s.ReadyAt != 0 && nowTick-s.ReadyAt < int64(max(c.Ramp, minSlowStart))
	if !c.Latency.Disabled && !warmingUp {
		s.Latency.Run = s.Latency.Run.extend(c, x, nowTick)
	}
}

// expire ends a run that has had no comparison with peers for too long.
func (l *LatencyState) expire(c *Params, nowTick int64) {
	if l.Run != nil && (c.Latency.Disabled || !c.Profile.Outcomes || nowTick-l.Run.Last > maxFailureRunGap) {
		l.Run = nil
	}
}

// recordEjection doubles the recovery period if the previous ejection for slowness was recent. This
// takes the place of quarantine: only requests can show that a slow instance has recovered, so a failed
// half-open test is not a flap.
func (l *LatencyState) recordEjection(c *Params, nowTick int64) {
	if l.EjectedAt != 0 && nowTick-l.EjectedAt < int64(c.RecoveryPeriod)<<l.Repeats+FlapWindow {
		l.Repeats = min(l.Repeats+1, maxSlowRepeats)
	} else {
		l.Repeats = 0
	}
	l.EjectedAt = nowTick
}

// recoveryPeriod returns how many seconds the ejected instance must appear healthy before it returns.
func (s *State) recoveryPeriod(c *Params) int64 {
	if s.Rule == PersistentlySlow && !c.Latency.Disabled {
		return int64(c.RecoveryPeriod) << s.Latency.Repeats
	}
	return int64(c.RecoveryPeriod)
}

// SlowAndNotRecovered reports whether the verdict is due to latency. That includes the half-open test
// after an ejection for slowness.
func (s *State) SlowAndNotRecovered() bool {
	return s.Rule == Slow || s.Rule == PersistentlySlow || s.Rule == HalfOpen && s.Latency.EjectedAt > s.Flaps.ticks()[flapLimit-1]
}

// isSlow reports whether latency should lower the weight. A slow instance stays so on weaker evidence.
func (a *slowness) isSlow(s *State) bool {
	needed := uint32(lowerWeightBits)
	if s.Rule == Slow {
		needed = corroborationBits
	}
	return a.mostlySlow && a.bits >= needed && (a.corroborated || s.Latency.Run.SoleClient)
}

// staysSlow reports whether latency should eject the instance: it is still slow after its weight was
// reduced, or it is slow in a half-open test.
func (a *slowness) staysSlow(c *Params, s *State, nowTick int64) bool {
	if !a.isSlow(s) || !a.corroborated || !c.outcomesCanEject() || s.Latency.Run.SlowStreak < minSlowSeconds {
		return false
	}
	// Clients avoid the instance, so its latest sample may be a few seconds old.
	lasted := nowTick-s.Since >= slowEjectionDelay && s.Latency.Run.Last-s.Since >= slowEjectionDelay/2
	return s.Rule == HalfOpen || s.Rule == Slow && lasted && a.bits >= ejectBits
}

func (r *SlowRun) describe(a *slowness) string {
	where := ""
	if r.OtherZones {
		where = " in other zones"
	}
	return fmt.Sprintf("median about %s against %s on the other instances of its revision%s (%d sampled requests)",
		formatLatency(a.median), formatLatency(a.peerMedian), where, a.samples)
}

// describeLatency returns a note on recent slow responses, or "".
func (s *State) describeLatency(a *slowness) string {
	if !a.mostlySlow {
		return ""
	}
	line := "latency: " + s.Latency.Run.describe(a)
	switch {
	case s.Verdict == Ineligible:
	case a.bits < lowerWeightBits && s.Rule != Slow:
		line += "; the difference could still be chance"
	case !a.corroborated:
		line += "; a gateway or a second client identity must confirm this before an ejection"
	}
	return line
}

// formatLatency rounds to two significant digits, because the histogram buckets are coarse.
func formatLatency(d time.Duration) string {
	unit := 100 * time.Microsecond
	for d >= 100*unit {
		unit *= 10
	}
	if d = d.Round(unit); d >= time.Second {
		return fmt.Sprintf("%g s", float64(d.Milliseconds())/1000)
	}
	return fmt.Sprintf("%g ms", float64(d.Microseconds())/1000)
}
