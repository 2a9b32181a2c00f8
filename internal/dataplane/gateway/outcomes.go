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

// recordOutcome counts the attempt's result. It ignores local resource exhaustion, and client
// cancellations unless the instance is unresponsive.
func (a *attempt) recordOutcome(err error) {
	s := &a.backend.outcomes
	if a.c != nil {
		s.bytes.Add(uint64(a.c.written.Load() + a.c.received.Load()))
	}
	switch {
	case a.x.canceler.isCanceled():
		if a.unanswered(time.Now()) {
			a.x.g.metrics.unanswered.Inc()
			s.unanswered.Add(1)
			s.failed.Add(1)
		}
	case errors.Is(err, syscall.EMFILE), errors.Is(err, syscall.ENFILE), errors.Is(err, syscall.EADDRNOTAVAIL):
	case err == nil && a.head.status < http.StatusInternalServerError:
		s.ok.Add(1)
		s.timing.Record(a.latency, 0)
	case a.c == nil && errors.Is(err, syscall.ECONNREFUSED):
		s.refused.Add(1)
		s.failed.Add(1)
	default:
		s.failed.Add(1)
	}
}

// flush returns the counts as a report on instance id, or nil if there are none, and resets them.
func (s *outcomeCounters) flush(id string) *pb.InstanceOutcomes {
	// Read the subsets of failed first, so that a concurrent update counts as a plain failure.
	r := &pb.InstanceOutcomes{Instance: id, Refused: s.refused.Swap(0), Unanswered: s.unanswered.Swap(0), Ok: s.ok.Swap(0), Failed: s.failed.Swap(0)}
	if r.Ok == 0 && r.Failed == 0 {
		return nil
	}
	r.Refused, r.Unanswered, r.Bytes = min(r.Refused, r.Failed), min(r.Unanswered, r.Failed), s.bytes.Swap(0)
	r.BusyMicros, r.Latency = s.timing.Flush()
	return r
}

// flushOutcomes returns and resets the request outcomes of all instances. If disconnected from the
// control plane, it also ejects (temporarily stops using) those that fail more than their peers.
func (rt *router) flushOutcomes(disconnected bool, now time.Duration) ([]*pb.InstanceOutcomes, []dispatch.Ejection) {
	rt.mu.Lock()
	rows := rt.finalOutcomes
	rt.finalOutcomes = nil
	byShard := make(map[*shard]map[string]dispatch.Results, len(rt.shards))
	for _, sh := range rt.shards {
		byShard[sh] = nil
	}
	for id, m := range rt.backends {
		r := m.outcomes.flush(id)
		if r == nil {
			continue
		}
		rows = append(rows, r)
		if byShard[m.shard] == nil {
			byShard[m.shard] = map[string]dispatch.Results{}
		}
		byShard[m.shard][id] = dispatch.Results{OK: r.GetOk(), Failed: r.GetFailed()}
	}
	rt.mu.Unlock()
	var ejections []dispatch.Ejection
	for sh, results := range byShard {
		sh.mu.Lock()
		out, cs := sh.q.EvaluateOutliers(results, disconnected, now)
		sh.execute(cs, nil)
		sh.mu.Unlock()
		ejections = append(ejections, out...)
	}
	return rows, ejections
}
