package gateway

import (
	"time"

	"github.com/fairlead-platform/fairlead/view"
)

var defaultAttributes view.Attributes

// attributes returns the settings in the service's view, or the defaults if there is no view.
func (gq *groupQueue) attributes() *view.Attributes {
	if v := gq.view.Load(); v != nil {
		return &v.Attributes
	}
	return &defaultAttributes
}

// updatePenalties runs once a second to count overdue requests, and to start and end penalties.
func (rt *requestRouter) updatePenalties(now time.Time) {
	queues := rt.allQueues()
	for _, gq := range queues {
		gq.detector.Tick()
	}
	for _, b := range rt.active.list() {
		b.queue.detector.RecordOverdue(&b.inst.History, &b.waits, &b.outcomes.timing, now)
	}
	for _, gq := range queues {
		gq.mu.Lock()
		gq.q.EvaluatePenalties(&gq.detector, gq.attributes().Slow, now.Sub(rt.start))
		gq.mu.Unlock()
	}
}

// evaluatePenaltiesIfDue reacts to a result without waiting for the next call to updatePenalties.
func (gq *groupQueue) evaluatePenaltiesIfDue() {
	uptime := time.Since(gq.router.start)
	if !gq.detector.Due(uptime) {
		return
	}
	gq.mu.Lock()
	defer gq.mu.Unlock()
	if gq.detector.Due(uptime) {
		gq.q.EvaluatePenalties(&gq.detector, gq.attributes().Slow, uptime)
	}
}
