package dispatch

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/dataplane/outlier"
)

// Results counts one second of request results for one instance.
type Results struct{ OK, Failed uint32 }

// Ejection reports that this gateway temporarily stopped using an instance.
type Ejection struct {
	Instance string
	Duration time.Duration
}

// Thresholds and durations for ejecting a failing instance. They match the resolver's.
const (
	ejectConsecutiveFailures = 5
	ejectMinRequests         = 20
	ejectFailureRate         = 0.5
	baseEjectionTime         = 5 * time.Second
	maxEjectionTime          = 5 * time.Minute
)

// requestHistory is an instance's recent request and ejection history.
type requestHistory struct {
	outlier.Counts
	consecutive  uint32 // failures since the last success
	ejected      bool
	ejectedUntil time.Duration // gateway uptime at which the current ejection expires
	ejections    int           // consecutive ejections
	restoredAt   time.Duration // gateway uptime at which the last ejection expired
}

// failing reports whether the instance is a candidate for ejection.
func (r *requestHistory) failing() bool {
	return r.consecutive >= ejectConsecutiveFailures || r.Total() >= ejectMinRequests && r.FailureRate() >= ejectFailureRate
}

// EvaluateOutliers records one second of request results, keyed by instance ID, and ends expired
// ejections. If the gateway is disconnected from the control plane, it also ejects failing instances.
// The caller must execute the returned commands.
func (q *Queue) EvaluateOutliers(results map[string]Results, disconnected bool, uptime time.Duration) (ejections []Ejection, commands []Command) {
	q.resetCommands()
	if len(results) == 0 && len(q.histories) == 0 {
		return nil, nil
	}
	changed := q.updateHistories(results, uptime)
	if disconnected { // otherwise the control plane decides, and needs the outcomes to do so
		ejections = q.ejectOutliers(uptime)
	}
	if len(ejections) > 0 || changed {
		q.updateSelectable()
	}
	return ejections, q.dispatch()
}

// updateHistories adds one second of request results to each instance's success and failure counts.
// It also restores the instances whose ejection has expired, and reports whether there were any.
func (q *Queue) updateHistories(results map[string]Results, uptime time.Duration) (restored bool) {
	for _, r := range q.histories {
		r.Counts = r.Decayed()
	}
	for id, s := range results {
		if q.instances[id] == nil {
			continue
		}
		r := q.histories[id]
		if r == nil {
			r = &requestHistory{}
			q.histories[id] = r
		}
		r.Counts = r.Plus(outlier.Counts{OK: float64(s.OK), Failed: float64(s.Failed)})
		if r.consecutive += s.Failed; s.OK > 0 {
			r.consecutive = 0
		}
	}
	for id, r := range q.histories {
		if r.ejected && uptime >= r.ejectedUntil {
			*r = requestHistory{consecutive: ejectConsecutiveFailures - 1, ejections: r.ejections, restoredAt: uptime} // one more failure ejects it again
			restored = true
		}
		expired := r.Total() < 0.5 && r.consecutive == 0 && uptime-r.restoredAt > ejectionDuration(r.ejections)
		if q.instances[id] == nil || expired && !r.ejected {
			delete(q.histories, id)
		}
	}
	return restored
}

// ejectOutliers ejects instances that fail more than their peers, worst first. At most half of the
// queue's instances are ejected, and never the last one.
func (q *Queue) ejectOutliers(uptime time.Duration) (ejections []Ejection) {
	active, ejected, sum := 0, 0, outlier.Counts{}
	var candidates []string
	for _, x := range q.ordered {
		r := q.histories[x.ID]
		switch {
		case x.state != Live || q.rules == nil || !q.rules.AllowsRevision(x.Revision, x.RevisionUID):
		case r != nil && r.ejected:
			ejected++
		case x.selectable:
			active++
			if r != nil {
				sum = sum.Plus(r.Counts)
				if r.failing() && !x.History.Penalized() { // a penalty keeps the trickle that shows recovery
					candidates = append(candidates, x.ID)
				}
			}
		}
	}
	slices.SortStableFunc(candidates, func(a, b string) int {
		return int(1000 * (q.histories[b].FailureRate() - q.histories[a].FailureRate()))
	})
	maxEjected := max(1, (active+ejected)/2)
	for _, id := range candidates {
		r := q.histories[id]
		others := sum.Minus(r.Counts)
		if active <= 1 || ejected >= maxEjected || !r.WorseThan(others, int(r.consecutive), r.ejections) {
			continue
		}
		if uptime-r.restoredAt > ejectionDuration(r.ejections) {
			r.ejections = 0
		}
		r.ejected, r.ejectedUntil = true, uptime+ejectionDuration(r.ejections)
		r.ejections++
		active, ejected, sum = active-1, ejected+1, others
		ejections = append(ejections, Ejection{id, r.ejectedUntil - uptime})
	}
	return ejections
}

// ejectionDuration returns the length of an ejection that follows the given number of earlier ones.
func ejectionDuration(earlierEjections int) time.Duration {
	return outlier.EjectionTime(earlierEjections, baseEjectionTime, maxEjectionTime)
}
