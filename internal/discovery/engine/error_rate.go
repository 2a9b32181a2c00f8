package engine

import (
	"math"

	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
)

// errorRate tracks a service's overall request failures. Failures spread evenly across instances
// eject none of them, so they need their own alert.
type errorRate struct {
	results, failed float64 // exponentially decayed counts
	failingTicks    int     // consecutive ticks in which at least half failed
	idleTicks       int     // consecutive ticks without a result
	streak          int     // consecutive failures; detects an outage at a low request rate
	streakTicks     int     // ticks since the streak began
	alerting        bool
}

const (
	errorRateDecay       = 0.875 // fraction of the request counts that remains after each tick
	errorRateMinRequests = 50    // recent requests needed to raise an alert
	errorRateAlertTicks  = 10    // delay before alerting; lets a single bad instance be ejected first
	errorRateMinStreak   = 20    // consecutive failures that raise an alert at any request rate
	errorRateIdleTicks   = 90    // time without requests after which earlier failures are forgotten
)

// checkErrorRates raises and resolves HighErrorRate alerts.
func (sh *shard) checkErrorRates(tick evidence.Tick) {
	for _, row := range tick.Instances {
		if len(row.Outcomes) == 0 {
			continue
		}
		x := sh.eval.Instance(row.Instance)
		if x == nil {
			continue
		}
		f := &sh.services.get(x.Service).errors
		for _, o := range row.Outcomes {
			f.add(int(o.OK), int(o.Failed))
		}
	}
	for name, s := range sh.services {
		f := &s.errors
		if f.advance() {
			sh.alerts.raise(name, condition.HighErrorRate.Raise(
				"{percent}% of requests are failing, evenly across instances. Check the latest "+
					"deployment and shared dependencies.", math.Round(100*f.failed/f.results)))
		} else {
			sh.alerts.resolve(name, condition.HighErrorRate)
		}
	}
}

func (r *errorRate) add(ok, failed int) {
	if ok+failed > 0 {
		r.results, r.failed, r.idleTicks = r.results+float64(ok+failed), r.failed+float64(failed), 0
	}
	if r.streak += failed; ok > 0 {
		r.streak, r.streakTicks = 0, 0
	}
}

// advance ends one tick of counting and reports whether the high error rate alert is active. It
// stays active until fewer than a quarter of requests fail or traffic stops.
func (r *errorRate) advance() bool {
	mostFailed := r.results >= errorRateMinRequests && 2*r.failed >= r.results
	r.failingTicks++
	if !mostFailed {
		r.failingTicks = 0
	}
	if r.streak > 0 {
		r.streakTicks++
	}
	allFailed := r.idleTicks == 0 && r.streak >= errorRateMinStreak && r.streakTicks >= errorRateAlertTicks && 2*r.failed >= r.results
	switch r.idleTicks++; {
	case r.idleTicks > errorRateIdleTicks:
		*r = errorRate{}
	case r.failingTicks >= errorRateAlertTicks, allFailed:
		r.alerting = true
	case 4*r.failed < r.results:
		r.alerting = false
	}
	r.results, r.failed = r.results*errorRateDecay, r.failed*errorRateDecay
	return r.alerting
}
