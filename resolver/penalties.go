package resolver

import (
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/stream/outlier"
)

// PenaltyReason is why the client sends an endpoint only a trickle of requests.
type PenaltyReason string

const (
	PenalizedFailing PenaltyReason = "failing"
	PenalizedSlow    PenaltyReason = "slow"
)

// PenalizedEndpoint is an endpoint that is clearly slower, or fails clearly more often, than the others
// of its revision. It receives 1% of its share (10% if it fails fewer than half of its requests), and a
// request at least every four seconds, until three in a row succeed in time. The others of its revision
// receive the rest. Each [Route] is compared separately, and its penalty applies only to its own requests.
type PenalizedEndpoint struct {
	ID, Address string
	Reason      PenaltyReason
}

// Wait measures the time from the end of a request to the first byte of its response. While that is
// overdue, the resolver counts the request as slow, so that it avoids an endpoint that hangs before
// any request times out. A Wait is safe for concurrent use.
type Wait struct {
	entry  outlier.Wait
	list   *outlier.Waits
	begun  time.Time
	sent   atomic.Int64 // time from begun to the end of the request; zero before
	waited atomic.Int64 // time from then to the end of the wait
}

// BeginWait returns the request's [Wait], whose latency Done then records. Call it at most once, before
// Done, and only if a prompt response is expected. Unlike [Resolver.Pick], it allocates and locks.
func (p *Pick) BeginWait() *Wait {
	w := &Wait{begun: time.Now()}
	if p.endpoint != nil {
		p.wait, w.list = w, &p.endpoint.waits
		if p.route != "" {
			w.entry.Route = p.endpoint.history.ForRoute(p.route)
		}
		w.list.Begin(&w.entry, (*sentRequest)(w))
	}
	return w
}

// Sent starts or restarts the clock. Call it when the whole request has been written.
func (w *Wait) Sent() { w.sent.Store(int64(max(1, time.Since(w.begun)))) }

// End stops the clock. Call it when the response begins; otherwise [Pick.Done] does. If Sent has not
// been called by then, the request has no latency.
func (w *Wait) End() {
	if w.list == nil || !w.list.End(&w.entry) {
		return
	}
	if at, sent := (*sentRequest)(w).SentAt(); sent {
		w.waited.Store(int64(time.Since(at)))
	}
}

// sentRequest keeps the method of [outlier.Request] out of the public API.
type sentRequest Wait

func (r *sentRequest) SentAt() (at time.Time, sent bool) {
	d := time.Duration(r.sent.Load())
	return r.begun.Add(d), d > 0
}

// recordResult adds a finished request to the history of the endpoint's route, and updates the penalties if
// that may change them. wait is nil unless the request had a [Wait], which must have ended.
func (sb *serviceBalancer) recordResult(s *endpointStats, route string, o Outcome, measured *Measurement, wait *outlier.Wait) {
	history, latency := s.history.ForRoute(route), measured.Latency
	if o == Good && wait != nil {
		s.waits.RecordResponse()
	}
	evaluate := false
	switch {
	case o == Refused, o == Failed && measured.connectionFailed():
		evaluate = sb.detector.RecordConnectionFailure(&s.history)
	case o == Failed:
		evaluate = sb.detector.RecordFailure(history)
	case o == Good && (wait == nil || !wait.Sampled()):
		evaluate = sb.detector.RecordSuccess(history, latency)
	case o == Unknown && wait != nil:
		evaluate = sb.detector.RecordCanceled(history, wait, latency)
	}
	if !evaluate {
		return
	}
	if uptime := sb.clock(); sb.detector.Due(uptime) && sb.mu.TryLock() {
		defer sb.mu.Unlock()
		if sb.evaluatePenaltiesLocked(uptime) {
			sb.rebuildPickTableLocked()
		}
	}
}

// recordOverdueLocked counts the open requests that are already slow, and reports whether that ejected an endpoint.
func (sb *serviceBalancer) recordOverdueLocked(now time.Time, uptime time.Duration) (ejected bool) {
	sb.detector.Tick()
	for _, m := range sb.endpoints {
		if m.inflight.Load() > 0 && sb.detector.RecordOverdue(&m.history, &m.waits, &m.timing, now) {
			ejected = sb.ejectIfStillHungLocked(m.endpointStats, uptime) || ejected
		}
	}
	return ejected
}

// evaluatePenaltiesLocked starts and ends penalties, and reports whether the pick table must be rebuilt.
func (sb *serviceBalancer) evaluatePenaltiesLocked(uptime time.Duration) (changed bool) {
	policy, zone := outlier.Policy{Disabled: sb.ejection.Disabled}, sb.zone
	if v := sb.view; v != nil {
		if policy.Slow = v.Slow; v.AnyZone {
			zone = ""
		}
	}
	return sb.detector.Evaluate(func(yield func(outlier.Member) bool) {
		for _, m := range sb.endpoints {
			member := outlier.Member{History: &m.history, Group: outlier.Group{Revision: m.Revision}, Ejected: m.ejected.Load()}
			if m.FailingRoutes != "" || m.ejectedRoutes.Load() != nil {
				member.FailsRoute = m.failsRoute
			}
			if zone != "" && m.Zone != zone {
				member.Group.Tier = 1
			}
			if !m.isActivator() && !yield(member) { // a gateway's results depend on the instances behind it
				return
			}
		}
	}, policy, uptime)
}

// penalizedEndpoints returns the endpoints that have a penalty and are not ejected, sorted by ID.
func (sb *serviceBalancer) penalizedEndpoints() (out []PenalizedEndpoint) {
	sb.mu.Lock()
	defer sb.mu.Unlock()
	for _, m := range sb.endpoints {
		if p := m.history.AnyPenalty(); p != outlier.None && !m.ejected.Load() {
			out = append(out, PenalizedEndpoint{m.ID, m.Address, PenaltyReason(p.String())})
		}
	}
	return out
}
