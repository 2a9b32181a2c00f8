package engine

import (
	"math"

	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
)

// errorRate tracks a service's overall request failures. Failures spread evenly across instances
// eject none of them, so they need their own alert.
type errorRate struct {
	results, failed float64 // exponentially decayed counts
	failingTicks    int     // consecutive ticks in which at least half failed
	alerting        bool
}

const (
	errorRateDecay       = 0.875 // fraction of the request counts that remains after each tick
	errorRateMinRequests = 50    // recent requests needed to raise an alert
	errorRateAlertTicks  = 10    // delay before alerting; lets a single bad instance be ejected first
)

// checkErrorRates raises and resolves HighErrorRate alerts.
func (ls *leaderState) checkErrorRates(tick evidence.Tick) {
	for _, row := range tick.Instances {
		if len(row.Outcomes) == 0 {
			continue
		}
		name, known := ls.eval.ServiceOf(row.Instance)
		if !known {
			continue
		}
		f := &ls.services.get(name).errors
		for _, o := range row.Outcomes {
			f.results += float64(o.OK) + float64(o.Failed)
			f.failed += float64(o.Failed)
		}
	}
	for name, s := range ls.services {
		f := &s.errors
		if f.advance() {
			ls.alerts.raise(name, alert.New(ReasonHighErrorRate,
				"{percent}% of requests are failing, evenly across instances. Check the latest "+
					"deployment and shared dependencies.", math.Round(100*f.failed/f.results)))
		} else {
			ls.alerts.resolve(name, ReasonHighErrorRate)
		}
		if f.results < 1 && !f.alerting {
			*f = errorRate{}
		}
	}
}

// advance ends one tick of counting and reports whether the high error rate alert is active. It
// stays active until fewer than a quarter of requests fail or traffic almost stops.
func (r *errorRate) advance() bool {
	mostFailed := r.results >= errorRateMinRequests && 2*r.failed >= r.results
	r.failingTicks++
	if !mostFailed {
		r.failingTicks = 0
	}
	switch {
	case r.failingTicks >= errorRateAlertTicks:
		r.alerting = true
	case r.results < errorRateMinRequests/10 || 4*r.failed < r.results:
		r.alerting = false
	}
	r.results, r.failed = r.results*errorRateDecay, r.failed*errorRateDecay
	return r.alerting
}
