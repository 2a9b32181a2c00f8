package gateway

import (
	"errors"
	"net/http"
	"sync/atomic"
	"syscall"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/dataplane/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/model/outcome"
)

// outcomeCounters accumulates one instance's request results and bytes between flushes.
type outcomeCounters struct {
	ok, failed, refused, unanswered atomic.Uint32
	bytes                           atomic.Uint64
	timing                          outcome.Recorder
}

// recordOutcome counts the attempt as a success or failure of its instance. Errors that are not the
// instance's fault, such as the gateway running out of file descriptors, count as neither.
func (a *attempt) recordOutcome(err error) {
	s := &a.backend.outcomes
	if a.conn != nil {
		s.bytes.Add(uint64(a.conn.written.Load() + a.conn.received.Load()))
	}
	switch {
	case a.exchange.canceler.isCanceled():
		if a.abandonedDuringStall(time.Now()) {
			a.exchange.g.metrics.unanswered.Inc()
			s.unanswered.Add(1)
			s.failed.Add(1)
		}
	case errors.Is(err, syscall.EMFILE), errors.Is(err, syscall.ENFILE), errors.Is(err, syscall.EADDRNOTAVAIL):
	case err == nil && a.head.status < http.StatusInternalServerError:
		s.ok.Add(1)
		s.timing.Record(a.latency, 0)
	case a.conn == nil && errors.Is(err, syscall.ECONNREFUSED):
		s.refused.Add(1)
		s.failed.Add(1)
	default:
		s.failed.Add(1)
	}
}

// flush returns the counts as a report on instance id, or nil if there are none, and resets them.
func (c *outcomeCounters) flush(id string) *pb.InstanceOutcomes {
	// Read the subsets of failed first, so that a concurrent update counts as a plain failure.
	r := &pb.InstanceOutcomes{Instance: id, Refused: c.refused.Swap(0), Unanswered: c.unanswered.Swap(0), Ok: c.ok.Swap(0), Failed: c.failed.Swap(0)}
	if r.Ok == 0 && r.Failed == 0 {
		return nil
	}
	r.Refused, r.Unanswered, r.Bytes = min(r.Refused, r.Failed), min(r.Unanswered, r.Failed), c.bytes.Swap(0)
	r.BusyMicros, r.Latency = c.timing.Flush()
	return r
}

// flushOutcomes returns and resets the outcome counts of all instances. If the gateway is
// disconnected from the control plane, it also ejects instances that fail more than their peers.
func (rt *requestRouter) flushOutcomes(disconnected bool, uptime time.Duration) ([]*pb.InstanceOutcomes, []dispatch.Ejection) {
	rt.mu.Lock()
	rows := rt.finalOutcomes
	rt.finalOutcomes = nil
	byQueue := make(map[*groupQueue]map[string]dispatch.Results, len(rt.queues))
	for _, gq := range rt.queues {
		byQueue[gq] = nil
	}
	for id, m := range rt.backends {
		r := m.outcomes.flush(id)
		if r == nil {
			continue
		}
		rows = append(rows, r)
		if byQueue[m.queue] == nil {
			byQueue[m.queue] = map[string]dispatch.Results{}
		}
		byQueue[m.queue][id] = dispatch.Results{OK: r.GetOk(), Failed: r.GetFailed()}
	}
	rt.mu.Unlock()
	var ejections []dispatch.Ejection
	for gq, results := range byQueue {
		gq.mu.Lock()
		out, cs := gq.q.EvaluateOutliers(results, disconnected, uptime)
		gq.executeLocked(cs, nil)
		gq.mu.Unlock()
		ejections = append(ejections, out...)
	}
	return rows, ejections
}
