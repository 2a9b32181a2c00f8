package gateway

import (
	"errors"
	"net/http"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"google.golang.org/grpc/codes"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/gateway/upstream"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/stream/outlier"
	"github.com/fairlead-platform/fairlead/view"
)

// outcomeCounters accumulates one instance's request results between flushes.
type outcomeCounters struct {
	ok, failed, refused, unanswered atomic.Uint32
	timing                          outcome.Recorder
	routes                          outcome.RouteRecorder
	// routeFailed is the part of failed that says nothing about the instance's other routes.
	routeFailed atomic.Uint32
}

// recordResponse counts a complete response as a success or failure of the instance. The service's
// health contract lists the statuses that are failures.
func (a *attempt) recordResponse(r *result) {
	if a.backend == nil {
		return
	}
	b, route := a.backend, a.exchange.entry.Route
	switch failures := &b.queue.attributes().FailureCodes; {
	case failures.HTTPFailure(r.status), a.exchange.info.grpc && failures.GRPCFailure(uint32(r.grpcCode)):
		a.countRouteFailure()
	case r.grpcCode != codes.Canceled:
		b.outcomes.ok.Add(1)
		if outcome.IsClientError(r.status, uint32(r.grpcCode)) {
			b.outcomes.recordClientError(route)
		} else if b.outcomes.routes.RecordSuccess(route, a.latency); !a.wait.Reported() {
			b.outcomes.timing.Record(a.latency, 0)
		}
		if !a.wait.Sampled() && b.queue.detector.RecordSuccess(a.history(), a.latency) {
			b.queue.evaluatePenaltiesIfDue()
		}
	}
}

// recordClientError marks one of the successes as a rejection of its request.
func (c *outcomeCounters) recordClientError(route string) {
	c.timing.RecordClientErrors(1)
	c.routes.RecordClientError(route)
}

// history returns the instance's results for the request's route.
func (a *attempt) history() *outlier.History {
	return a.backend.inst.History.ForRoute(a.exchange.entry.Route)
}

// countRouteFailure counts an error response or a timeout, which a dependency of one route can cause.
func (a *attempt) countRouteFailure() {
	b, route := a.backend, a.exchange.entry.Route
	if b.outcomes.failed.Add(1); route != "" {
		b.outcomes.routeFailed.Add(1)
		b.outcomes.routes.RecordFailure(route)
	}
	if b.queue.detector.RecordFailure(a.history()) {
		b.queue.evaluatePenaltiesIfDue()
	}
}

// countInstanceFailure counts a failure of the connection or the process, which affects every route.
func (a *attempt) countInstanceFailure() {
	b := a.backend
	b.outcomes.failed.Add(1)
	b.outcomes.routes.RecordFailure(a.exchange.entry.Route)
	if b.queue.detector.RecordConnectionFailure(b.inst.History) {
		b.queue.evaluatePenaltiesIfDue()
	}
}

// failed reports whether the result is a server error.
func (r *result) failed() bool {
	if r.refused {
		return false
	}
	switch r.grpcCode {
	case codes.Unavailable, codes.Internal, codes.Unknown, codes.DataLoss, codes.DeadlineExceeded:
		return true
	}
	return r.status >= http.StatusInternalServerError
}

// recordFailure counts an error against the instance, unless the gateway ran out of resources.
func (a *attempt) recordFailure(err error) {
	if errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE) || errors.Is(err, syscall.EADDRNOTAVAIL) {
		return
	}
	if a.refused {
		a.backend.outcomes.refused.Add(1)
	}
	if a.call.Delivery() == upstream.Delivered && a.ctx.Err() != nil { // it timed out
		a.countRouteFailure()
	} else {
		a.countInstanceFailure()
	}
}

// recordAbandoned counts a request that the client gave up on. It is a failure only if the instance is
// stalled. Otherwise a long wait for the response counts toward a penalty.
func (a *attempt) recordAbandoned() {
	b, now := a.backend, time.Now()
	if a.abandonedDuringStall(now) {
		a.exchange.g.metrics.unanswered.Inc()
		b.outcomes.unanswered.Add(1)
		a.exchange.result.unanswered = true
		a.countInstanceFailure()
		return
	}
	a.exchange.result.stalled = !a.responded && a.wait.Reported() && a.exchange.body.complete()
	sentAt, sent := a.call.SentAt()
	if sent && !a.responded && b.queue.detector.RecordCanceled(a.history(), &a.wait, now.Sub(sentAt)) {
		b.queue.evaluatePenaltiesIfDue()
	}
}

// flushOutcomes returns the instance's counts, or nil if there are none, and resets them. It returns
// them in the form for local ejection too.
func (b *backend) flushOutcomes() (*pb.InstanceOutcomes, dispatch.Results) {
	c, id := &b.outcomes, b.inst.ID
	// Read the subsets first, so that a concurrent update counts as a plain result.
	routes, routeFailed := c.routes.Flush(), c.routeFailed.Swap(0)
	r := &pb.InstanceOutcomes{Instance: id, Refused: c.refused.Swap(0), Unanswered: c.unanswered.Swap(0), Ok: c.ok.Swap(0), Failed: c.failed.Swap(0)}
	if r.Overdue = c.timing.FlushOverdue(); r.Ok == 0 && r.Failed == 0 && r.Overdue == 0 {
		return nil, dispatch.Results{}
	}
	r.Refused, r.Unanswered, r.Bytes = min(r.Refused, r.Failed), min(r.Unanswered, r.Failed), b.pool.FlushBytes()
	r.BusyMicros, r.Latency = c.timing.Flush()
	r.ClientErrors = c.timing.FlushClientErrors()
	for _, x := range routes {
		r.Routes = append(r.Routes, &pb.RouteOutcomes{Route: x.Route, Ok: x.OK, Failed: x.Failed, ClientErrors: x.ClientErrors, Latency: x.Latency})
	}
	return r, dispatch.Results{OK: r.Ok, Failed: r.Failed - min(routeFailed, r.Failed), Routes: routes}
}

// flushOutcomes returns and resets the outcome counts of all instances. If the gateway is
// disconnected from the control plane, it also ejects instances that fail more than their peers.
func (rt *requestRouter) flushOutcomes(disconnected bool, uptime time.Duration) ([]*pb.InstanceOutcomes, []dispatch.Ejection) {
	rt.avoidUnready(disconnected)
	active := rt.active.listAndPrune()
	rt.mu.Lock()
	rows := rt.finalOutcomes
	rt.finalOutcomes = nil
	byQueue := map[*groupQueue]map[string]dispatch.Results{}
	for _, m := range active {
		id := m.inst.ID
		if _, fromView := rt.viewBackends[m]; !fromView && rt.backends[id] != m {
			continue
		}
		r, results := m.flushOutcomes()
		if r == nil {
			continue
		}
		rows = append(rows, r)
		if byQueue[m.queue] == nil {
			byQueue[m.queue] = map[string]dispatch.Results{}
		}
		byQueue[m.queue][id] = results
	}
	rt.mu.Unlock()
	var ejections []dispatch.Ejection
	for _, gq := range rt.allQueues() {
		gq.mu.Lock()
		out, cs := gq.q.EvaluateOutliers(byQueue[gq], disconnected, uptime)
		gq.executeLocked(cs, nil)
		gq.mu.Unlock()
		ejections = append(ejections, out...)
	}
	return rows, ejections
}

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
		b.queue.detector.RecordOverdue(b.inst.History, &b.waits, &b.outcomes.timing, now)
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

// DefaultAbandonedAfter is how long an instance may be unresponsive before requests that clients
// abandon count as its failures. It equals the default probe interval and exceeds typical GC pauses,
// cold starts and disk stalls.
const DefaultAbandonedAfter = 5 * time.Second

// stallTracker measures how long clients waited for an instance before disconnecting. Any data from
// the instance resets it.
type stallTracker struct {
	mu            sync.Mutex
	reads         uint64        // number of reads from the instance before the stall
	waited        time.Duration // total client wait; overlapping waits count once
	lastAbandoned time.Time     // time of the latest disconnect
}

// recordAbandoned adds the wait of a client that gave up, and returns the total wait in this stall.
// readCount is the number of reads from the instance so far. A changed count starts a new stall.
func (s *stallTracker) recordAbandoned(readCount uint64, sentAt, now time.Time) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.reads != readCount {
		s.reads, s.waited, s.lastAbandoned = readCount, 0, time.Time{}
	}
	own := now.Sub(sentAt)
	s.waited = max(s.waited+min(own, now.Sub(s.lastAbandoned)), own)
	s.lastAbandoned = now
	return s.waited
}

// abandonedDuringStall reports whether the client gave up because the instance is stalled. An
// instance is stalled if it keeps clients waiting for AbandonedAfter without sending any data, while
// its peers respond or its clients cannot even connect.
func (a *attempt) abandonedDuringStall(now time.Time) bool {
	b, limit := a.backend, a.exchange.g.cfg.AbandonedAfter
	if a.exchange.g.aborted.Err() != nil || b.pool.Reads() != a.readsBefore {
		return false
	}
	if a.call.Delivery() == upstream.Unreachable { // a client that leaves at once can interrupt any dial
		return now.Sub(a.start) >= limit/10 && b.stall.recordAbandoned(a.readsBefore, a.start, now) >= limit
	}
	sentAt, sent := a.call.SentAt()
	return sent && b.stall.recordAbandoned(a.readsBefore, sentAt, now) >= limit && b.queue.responses.Load() != a.responsesBefore
}
