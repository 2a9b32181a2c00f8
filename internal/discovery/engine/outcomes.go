package engine

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// intake receives the request outcomes of relays and of the leader's own clients, and queues them for the shards. It
// merges those of the latter as a relay would. It is safe for concurrent use.
type intake struct {
	ls *leaderState

	reportBytes, requestBytes atomic.Uint64 // of clients' reports, and of the requests that they cover
	secondEndedAt             atomic.Pointer[time.Time]
	shedAt                    atomic.Pointer[time.Time] // when evidence was last shed; nil if never

	mu     sync.Mutex
	merger *outcome.Merger
}

const (
	// maxTickDelay is how long after a tick the relays' reports are still queued. A leader that is further behind
	// sheds them, or each tick would take longer than the last. It sheds successes and failures alike, so rates
	// stay true.
	maxTickDelay = 2500 * time.Millisecond
	// maxRelayBytesPerTick is about ten times what a relay with 6,000 clients sends in a second.
	maxRelayBytesPerTick = 16 << 20
)

func (in *intake) init(ls *leaderState) {
	in.ls, in.merger = ls, outcome.NewMerger(in, &ls.counters.Discarded)
}

// Locate implements [outcome.Catalog].
func (in *intake) Locate(instance string) (service, revision string, ok bool) {
	e, ok := in.ls.index.Get(instance)
	return e.Service, e.Revision, ok
}

// Describe implements [outcome.Catalog].
func (in *intake) Describe(service string) *outcome.ServiceInfo {
	if h := in.ls.summaries.handle(service); h != nil {
		return &h.summary.Load().info
	}
	return nil
}

// Describe returns what is needed to check a report about a service. It returns nil if the service is unknown, or
// this replica is not the leader.
func (e *Engine) Describe(service string) *outcome.ServiceInfo {
	if t := e.currentLeaderState(); t != nil {
		return t.intake.Describe(service)
	}
	return nil
}

// endSecond queues what the leader's own clients have reported since the last call.
func (in *intake) endSecond() {
	in.secondEndedAt.Store(new(time.Now()))
	in.mu.Lock()
	defer in.mu.Unlock()
	in.merger.Flush(in.queueOwn)
	for _, id := range in.ls.index.TakeMoved() {
		in.merger.Forget(id)
	}
}

func (in *intake) queueOwn(r outcome.EncodedReport) { in.queue(reporterID{}, r) }

// queue keeps a copy of a report until the service's shard takes it. That is at once if connections were refused.
func (in *intake) queue(from reporterID, r outcome.EncodedReport) {
	h := in.ls.summaries.handle(r.Service)
	if h == nil {
		in.ls.counters.Discarded.Add(outcome.UnknownInstance, r.Rows)
		in.addMissingCalls(r)
		return
	}
	if h.reports.add(from, r.Data); r.Refused {
		sh := in.ls.shardOf(r.Service)
		sh.mu.Lock()
		defer sh.mu.Unlock()
		if sh.refusing == nil {
			sh.refusing = map[string]bool{}
		}
		sh.refusing[r.Service] = true
		sh.requestFlush()
	}
}

// addMissingCalls counts the failed calls in a relay's report about a service that does not exist.
func (in *intake) addMissingCalls(encoded outcome.EncodedReport) {
	var r outcome.ServiceReport
	if r.Decode(encoded.Service, encoded.Data) != nil {
		return
	}
	var missing outcome.CallList
	for _, c := range r.Calls {
		missing = missing.WithMissing(c.Caller, encoded.Service, c.Errors)
	}
	in.ls.calls.Add(missing)
}

// reportBuffer holds a service's reports while they are applied.
type reportBuffer struct {
	report    outcome.ServiceReport
	successes outcome.SuccessTable
}

var reportBuffers = sync.Pool{New: func() any { return new(reportBuffer) }}

// takeReports applies the reports about a service that are waiting.
func (sh *shard) takeReports(name string) {
	s := sh.services[name]
	if s == nil {
		return
	}
	sh.keepRunning()
	b := reportBuffers.Get().(*reportBuffer)
	defer reportBuffers.Put(b)
	r := &b.report
	b.successes.Reset(sh.eval.Health(name).Len())
	defer b.successes.Reports(r, func(r *outcome.ServiceReport) { sh.ingest.AddOutcomes(name, r, nil) })
	s.handle.reports.drain(func(q queuedReport, data []byte) {
		if sh.keepRunning(); b.successes.Decode(r, name, data) != nil {
			sh.counters.Discarded.Add(outcome.OutOfRange, max(len(r.Rows), 1))
			return
		}
		r.Routes = slices.DeleteFunc(r.Routes, func(x outcome.RouteReport) bool { return !slices.Contains(sh.inputs.routeNames[name], x.Route) })
		sh.ingest.AddOutcomes(name, r, func(numericID uint32) { sh.latency.recordFailure(numericID, q.at) })
		relayed := q.relay != reporterID{}
		s.addRequests(r, relayed, q.at)
		s.addConvictions(r)
		r.Loads = slices.DeleteFunc(r.Loads, func(l outcome.Load) bool {
			if !s.hasRevision(l.Revision) {
				sh.counters.Discarded.Add(outcome.UnknownRevision, 1)
			}
			return !s.hasRevision(l.Revision)
		})
		for i := range r.Loads {
			s.addLoad(&r.Loads[i], relayed, q.at)
			s.recordAvoided(&r.Loads[i], sh.eval)
		}
		if relayed { // the leader has both from each of its own clients
			sh.concurrency.record(q.relay, r.Loads, q.at)
			sh.calls.Add(r.Calls)
		}
	})
}

// receiver holds what the streams of outcomes from clients and from relays have in common.
type receiver struct {
	engine *Engine
	id     reporterID
}

// AddWireBytes adds the bytes of clients' reports, and of the requests they cover, to the traffic metrics.
func (r *receiver) AddWireBytes(reportBytes, requestBytes uint64) {
	if t := r.engine.currentLeaderState(); t != nil {
		t.intake.reportBytes.Add(reportBytes)
		t.intake.requestBytes.Add(requestBytes)
	}
}

// CountDiscarded counts n rows of outcomes that were rejected before they reached a receiver.
func (e *Engine) CountDiscarded(reason outcome.DiscardReason, n int) {
	if t := e.currentLeaderState(); t != nil {
		t.counters.Discarded.Add(reason, n)
	}
}

// ClientReceiver receives the request outcomes that one client streams. Not safe for concurrent use.
type ClientReceiver struct {
	receiver
	stream *outcome.Stream
}

// NewClientReceiver returns a receiver for one client's outcomes. identity has the form ROLE/NAME or
// agent/NAME/WORKLOAD.
func (e *Engine) NewClientReceiver(identity string) *ClientReceiver {
	caller := authz.ParseCaller(identity)
	id := reporterID{stream: e.lastStream.Add(1)}
	if caller.Role == "gateway" {
		id = reporterID{gateway: caller.Name}
	}
	return &ClientReceiver{receiver{e, id}, outcome.NewStream(identity, string(canary.GroupOf(caller)))}
}

// Submit ingests one second of outcomes and loads. Those for services whose policy denies the caller
// are discarded and counted. It returns false if this replica is not the leader.
func (r *ClientReceiver) Submit(report outcome.Report) bool {
	t := r.engine.currentLeaderState()
	if t == nil {
		return false
	}
	in := &t.intake
	in.mu.Lock()
	defer in.mu.Unlock()
	accepted := in.merger.Add(r.stream, report)
	if accepted == nil {
		return true
	}
	t.calls.Add(accepted.Calls)
	if len(accepted.Loads) > 0 || r.id.gateway != "" {
		t.concurrency.record(r.id, accepted.Loads, time.Now())
	}
	for _, c := range accepted.Calls {
		// Default deny affects a gateway's requests in report mode if the service is cluster-local.
		if record := r.engine.cfg.OnUnlisted; record != nil && r.id.gateway != "" && !c.Missing && authz.IsReporting(t.summaries.get(c.Service).info.Callers) {
			record(authz.Use{Service: c.Service, Caller: c.Caller.String(), Anonymous: true})
		}
	}
	for _, service := range accepted.Failing { // refusals must not wait, and the time of a first failure is measured
		in.merger.FlushService(service, in.queueOwn)
	}
	return true
}

// RelayReceiver receives outcomes that a relay summed over its clients. Not safe for concurrent use.
type RelayReceiver struct {
	receiver
	sequence uint64 // the highest so far
	tick     int64
	bytes    int // received in that tick
}

// NewRelayReceiver returns a receiver for the request outcomes that one relay forwards.
func (e *Engine) NewRelayReceiver() *RelayReceiver {
	return &RelayReceiver{receiver: receiver{e, reporterID{stream: e.lastStream.Add(1)}}}
}

// Submit ingests one message of merged outcomes. It returns false if this replica is not the leader.
func (r *RelayReceiver) Submit(sequence uint64, reports []outcome.EncodedReport) bool {
	t := r.engine.currentLeaderState()
	if t == nil {
		return false
	}
	if tick := t.LastTick(); tick != r.tick {
		r.tick, r.bytes = tick, 0
	}
	const queuedReportBytes = 64
	behind, repeated := time.Since(*cmp.Or(t.intake.secondEndedAt.Load(), &t.startedAt)) > maxTickDelay, sequence <= r.sequence
	r.sequence = max(r.sequence, sequence)
	for _, report := range reports {
		switch size := len(report.Data) + queuedReportBytes; {
		case repeated:
			t.counters.Discarded.Add(outcome.Repeated, report.Rows)
		case behind && !report.Refused, r.bytes+size > maxRelayBytesPerTick:
			t.counters.Discarded.Add(outcome.Overloaded, report.Rows)
			t.intake.shedAt.Store(new(time.Now()))
		default:
			r.bytes += size
			t.intake.queue(r.id, report)
		}
	}
	return true
}
