package engine

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// isFailing reports whether at least one in seven requests failed. It is used only to measure the time
// from failure to ejection.
func isFailing(succeeded, failed uint32) bool {
	return failed > 0 && 6*uint64(failed) >= uint64(succeeded)
}

// receiver holds what the streams of outcomes from clients and from relays have in common.
type receiver struct {
	engine   *Engine
	id       reporterID
	sequence uint64 // the highest so far
}

// ClientReceiver receives the request outcomes that one client streams. Not safe for concurrent use.
type ClientReceiver struct {
	receiver
	stream   *evidence.ClientStream
	identity authz.Caller // checked against each service's allowed callers
	group    canary.Group
	labels   outcome.Caller   // the client's zone and revision
	unsent   []outcome.Unsent // for the next batch

	term        *leaderState             // the leadership term in which lookupCache was filled
	regroupings uint64                   // of that term, at the time
	lookupCache []cachedInstance         // entry i is the registry lookup for the last report's i-th instance
	rows        []outcome.InstanceCounts // reused buffer
}

// cachedInstance is the result of a registry lookup. A stream reports the same instances every
// second, and lookups by ID would dominate the processing cost.
type cachedInstance struct {
	id, service, revision string
	numericID             uint32
}

// lookup returns an instance's numeric ID and service, cached by its position in the client's report.
func (r *ClientReceiver) lookup(position int, id string) cachedInstance {
	if position < len(r.lookupCache) && r.lookupCache[position].id == id {
		return r.lookupCache[position]
	}
	var x cachedInstance
	if x.numericID, x.service = r.term.reg.NumericID(id); x.numericID == 0 {
		return x // not cached: it may be registered by the next report
	}
	if row, known := r.term.reg.ByNumericID(x.numericID); known {
		x.id, x.revision = row.ID, row.Revision // id would retain the whole report
	}
	if position > 0 && position <= len(r.lookupCache) && r.lookupCache[position-1].service == x.service {
		x.service = r.lookupCache[position-1].service // a shared string compares faster
	}
	if position < len(r.lookupCache) {
		r.lookupCache[position] = x
	} else if position == len(r.lookupCache) && position < outcome.MaxBatchInstances {
		r.lookupCache = append(r.lookupCache, x)
	}
	return x
}

// NewClientReceiver returns a receiver for one client's outcomes. identity has the form ROLE/NAME or
// agent/NAME/WORKLOAD.
func (e *Engine) NewClientReceiver(identity string) *ClientReceiver {
	caller := authz.ParseCaller(identity)
	id := reporterID{stream: e.lastStream.Add(1)}
	if caller.Role == "gateway" {
		id = reporterID{gateway: caller.Name}
	}
	return &ClientReceiver{receiver: receiver{engine: e, id: id}, stream: evidence.NewClientStream(identity), identity: caller, group: canary.GroupOf(caller)}
}

// CountDiscarded counts n rows of outcomes that were rejected before they reached a receiver.
func (e *Engine) CountDiscarded(reason outcome.DiscardReason, n int) {
	if t := e.currentLeaderState(); t != nil {
		t.ingest.CountDiscarded(reason, n)
	}
}

// SetCaller sets the client zone and revision to which later reports are attributed.
func (r *ClientReceiver) SetCaller(c outcome.Caller) { r.labels = c }

// SetUnsent adds calls that reached no instance to the next batch.
func (r *ClientReceiver) SetUnsent(u []outcome.Unsent) { r.unsent = u }

// AddWireBytes adds the bytes of clients' reports, and of the requests they cover, to the traffic metrics.
func (r *receiver) AddWireBytes(reportBytes, requestBytes uint64) {
	if t := r.engine.currentLeaderState(); t != nil {
		t.ingest.AddReceivedBytes(outcomeTraffic, reportBytes)
		t.ingest.AddReceivedBytes(requestTraffic, requestBytes)
	}
}

// Submit ingests one second of outcomes and loads. Those for services whose policy denies the caller
// are discarded and counted. It returns false if this replica is not the leader.
func (r *ClientReceiver) Submit(sequence uint64, observations []outcome.Observation, loads ...outcome.Load) bool {
	t := r.engine.currentLeaderState()
	if t == nil {
		return false
	}
	r.rows = r.rows[:0]
	forbidden, denied, last := 0, false, ""
	fresh := sequence > r.sequence && len(observations) <= outcome.MaxBatchInstances
	r.sequence = max(r.sequence, sequence)
	var service *serviceState
	calls := make(outcome.CallList, 0, 8)
	t.mu.Lock()
	if r.term != t || r.regroupings != t.regroupings {
		r.term, r.regroupings, r.lookupCache = t, t.regroupings, nil
	}
	for i, o := range observations {
		x := r.lookup(i, o.Instance)
		if x.service != last {
			allowed := t.eval.AllowedCallers(x.service)
			last, denied = x.service, len(allowed) > 0 && authz.Check(r.identity, x.service, allowed) != nil
			if !denied {
				r.recordGatewayUse(x.service, allowed)
				service = t.services.get(x.service)
				service.lastRequest = time.Now()
			}
		}
		if denied {
			forbidden++
			continue
		}
		calls = calls.With(r.identity, x.service, o.OK, o.Failed)
		if fresh && service != nil {
			service.recordRequests(x.revision, r.group, canary.CountsOf(&o))
		}
		if isFailing(o.OK, o.Failed) {
			t.latency.recordFailure(x.numericID, time.Now())
		}
		r.rows = append(r.rows, outcome.InstanceCounts{
			Instance: x.numericID, OK: o.OK, Failed: o.Failed, Refused: o.Refused, Unanswered: o.Unanswered,
			Timing: o.Timing,
		})
	}
	for _, u := range r.unsent {
		if t.services[u.Service] != nil {
			calls = calls.WithUnsent(r.identity, u, t.eval.AllowedCallers(u.Service))
		}
	}
	r.unsent = nil
	t.mu.Unlock()
	t.ingest.CountDiscarded(outcome.NotAllowed, forbidden)
	if t.ingest.AddOutcomes(r.stream, evidence.Batch{Sequence: sequence, Caller: r.labels, Instances: r.rows}) {
		for _, l := range t.addLoads(r.id, r.group, loads, outcome.MaxBatchInstances, r.checkLoad) {
			calls = calls.With(r.identity, l.Service, l.OK, l.Failed)
		}
		t.calls.Add(calls)
	}
	for i := range r.rows {
		r.rows[i].Timing = nil // do not retain it
	}
	if slices.ContainsFunc(observations, func(o outcome.Observation) bool { return o.Refused > 0 }) {
		t.requestFlush()
	}
	return true
}

// checkLoad returns the reason to discard a load, or "". The caller must hold r.term.mu.
func (r *ClientReceiver) checkLoad(l *outcome.Load) outcome.DiscardReason {
	switch {
	case !l.Valid():
		return outcome.OutOfRange
	case authz.Check(r.identity, l.Service, r.term.eval.AllowedCallers(l.Service)) != nil:
		return outcome.NotAllowed
	}
	return ""
}

// RelayReceiver receives outcomes that a relay summed over its clients. Not safe for concurrent use.
type RelayReceiver struct {
	receiver
	stream evidence.RelayDeduplicator

	// Reused for each batch.
	records   []*registry.Instance
	instances []cachedInstance
	rows      []evidence.MergedOutcomes
}

// NewRelayReceiver returns a receiver for the request outcomes that one relay forwards.
func (e *Engine) NewRelayReceiver() *RelayReceiver {
	return &RelayReceiver{receiver: receiver{engine: e, id: reporterID{stream: e.lastStream.Add(1)}}}
}

// Submit ingests one message of merged outcomes. It returns false if this replica is not the leader.
func (r *RelayReceiver) Submit(m outcome.MergedBatch) bool {
	t := r.engine.currentLeaderState()
	if t == nil {
		return false
	}
	clear(r.rows) // or the tail of a longer message would stay reachable
	rows := slices.Grow(r.rows[:0], len(m.Instances))[:len(m.Instances)]
	r.rows = rows
	refused := false
	fresh := m.Sequence > r.sequence && len(m.Instances) <= outcome.MaxRelayBatchInstances
	r.sequence = max(r.sequence, m.Sequence)
	last, service := "", &serviceState{}
	var calls []outcome.Calls
	t.mu.Lock()
	if fresh {
		t.services.recordSamples(m.RevisionSamples)
		calls = slices.DeleteFunc(m.Calls, func(c outcome.Calls) bool { return t.services[c.Service] == nil })
	}
	for i, x := range r.lookUp(t.reg, m.Instances) {
		o, numericID := &m.Instances[i], x.numericID
		refused = refused || o.Refused != 0
		if x.service != last {
			last, service = x.service, t.services.get(x.service)
			service.lastRequest = time.Now()
		}
		if fresh {
			service.recordRequests(x.revision, canary.Relayed, canary.CountsOfStats(&o.Stats))
		}
		if isFailing(o.OK, o.Failed) {
			t.latency.recordFailure(numericID, time.Now())
		}
		rows[i] = evidence.MergedOutcomes{Instance: numericID, Outcomes: o.Outcomes, Partition: o.Partition, Stats: o.Stats, Samples: o.Samples}
	}
	t.mu.Unlock()
	t.calls.Add(calls)
	batch := evidence.MergedBatch{Sequence: m.Sequence, Reports: uint32(m.Reports), Labels: m.Labels, Subtotals: m.ServiceSubtotals, Instances: rows}
	if t.ingest.AddMerged(&r.stream, batch) {
		// The relay has checked its clients' loads.
		t.addLoads(r.id, canary.Relayed, m.Loads, outcome.MaxRelayBatchInstances, func(*outcome.Load) outcome.DiscardReason { return "" })
	}
	if refused {
		t.requestFlush()
	}
	return true
}

// lookUp returns the registry's entry for each row, or a zero one. Cache misses are most of the cost of
// a row, and in short loops of their own they overlap.
func (r *RelayReceiver) lookUp(reg *registry.Registry, rows []outcome.MergedOutcomes) []cachedInstance {
	r.records, r.instances = r.records[:0], slices.Grow(r.instances[:0], len(rows))[:len(rows)]
	for i := range rows {
		r.records = append(r.records, reg.Peek(rows[i].Instance))
	}
	clear(r.instances)
	for i, x := range r.records {
		if out := &r.instances[i]; x != nil {
			out.numericID, out.service, out.revision = x.NumericID, x.Service, x.Revision
		}
	}
	return r.instances
}
