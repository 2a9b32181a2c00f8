package engine

import (
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/model/outcome"
	"github.com/fairlead-platform/fairlead/internal/platform/authz"
)

// badSampleDivisor sets when the detection latency metric considers an instance to be failing: when
// at least 1/badSampleDivisor of its requests fail in a second, well above a healthy rate.
const badSampleDivisor = 7

// Reporter receives the request outcomes on one caller's stream. It is not safe for concurrent use.
type Reporter struct {
	engine *Engine
	r      *evidence.Reporter
	caller authz.Caller
	from   outcome.Caller

	term  *term            // the term in which cache is valid
	cache []cachedInstance // indexed by position in the previous report
	rows  []outcome.Row    // reused buffer
}

// cachedInstance is the result of a registry lookup. A stream reports the same instances every
// second, and lookups by ID would dominate the processing cost.
type cachedInstance struct {
	id, service string
	handle      uint32
}

// lookup returns an instance's numeric ID and service, cached by its position i in the report.
func (r *Reporter) lookup(i int, id string) cachedInstance {
	if i < len(r.cache) && r.cache[i].id == id {
		return r.cache[i]
	}
	x := cachedInstance{id: id}
	if x.handle, x.service = r.term.reg.Handle(id); x.handle == 0 {
		return x // not cached: it may be registered by the next report
	}
	if i > 0 && i <= len(r.cache) && r.cache[i-1].service == x.service {
		x.service = r.cache[i-1].service // a shared string compares faster
	}
	if i < len(r.cache) {
		r.cache[i] = x
	} else if i == len(r.cache) && i < outcome.MaxRows {
		r.cache = append(r.cache, x)
	}
	return x
}

// Reporter returns a Reporter for a caller whose identity has the form ROLE/NAME.
func (e *Engine) Reporter(identity string) *Reporter {
	role, name, _ := strings.Cut(identity, "/")
	return &Reporter{engine: e, r: evidence.NewReporter(identity), caller: authz.Caller{Role: role, Name: name}}
}

// SetCaller sets the client zone and revision to which later reports are attributed.
func (r *Reporter) SetCaller(c outcome.Caller) { r.from = c }

// AddWireBytes adds the bytes of a report, and of the requests it covers, to the traffic metrics.
func (r *Reporter) AddWireBytes(reportBytes, requestBytes uint64) {
	r.engine.addWireBytes(reportBytes, requestBytes)
}

func (e *Engine) addWireBytes(report, calls uint64) {
	if t := e.currentTerm(); t != nil {
		t.ingest.RecordBytes(outcomeBytes, report)
		t.ingest.RecordBytes(callBytes, calls)
	}
}

// Submit ingests one second of outcomes. Outcomes for services whose policy denies the caller are
// discarded and counted. It returns false if this replica is not the leader.
func (r *Reporter) Submit(sequence uint64, observations []outcome.Observation) bool {
	t := r.engine.currentTerm()
	if t == nil {
		return false
	}
	if r.term != t {
		r.term, r.cache = t, nil
	}
	r.rows = r.rows[:0]
	forbidden, denied, last := 0, false, ""
	t.mu.Lock()
	for i, o := range observations {
		x := r.lookup(i, o.Instance)
		if x.service != last {
			allowed := t.eval.Callers(x.service)
			last, denied = x.service, len(allowed) > 0 && authz.Check(r.caller, x.service, allowed) != nil
		}
		if denied {
			forbidden++
			continue
		}
		if failed := uint64(o.Failed); failed > 0 && failed*badSampleDivisor >= uint64(o.OK)+failed {
			t.detection.recordFailure(x.handle, time.Now())
		}
		r.rows = append(r.rows, outcome.Row{Instance: x.handle, OK: o.OK, Failed: o.Failed, Refused: o.Refused, Unanswered: o.Unanswered, Timing: o.Timing})
	}
	t.mu.Unlock()
	t.ingest.Discard(outcome.NotAllowed, forbidden)
	t.ingest.AddOutcomes(r.r, evidence.Batch{Number: sequence, Caller: r.from, Rows: r.rows})
	for i := range r.rows {
		r.rows[i].Timing = nil // do not retain it
	}
	if slices.ContainsFunc(observations, func(o outcome.Observation) bool { return o.Refused > 0 }) {
		t.requestFlush()
	}
	return true
}

// Relay receives request results that a relay summed over its clients. Not safe for concurrent use.
type Relay struct {
	engine *Engine
	r      evidence.Relay
}

// Relay returns a Relay for a new stream.
func (e *Engine) Relay() *Relay { return &Relay{engine: e} }

// AddWireBytes adds the bytes of the reports that the relay received, and of the requests they cover,
// to the traffic metrics.
func (r *Relay) AddWireBytes(reportBytes, requestBytes uint64) {
	r.engine.addWireBytes(reportBytes, requestBytes)
}

// Submit ingests one second of merged outcomes. It returns false if this replica is not the leader.
func (r *Relay) Submit(m outcome.MergedBatch) bool {
	t := r.engine.currentTerm()
	if t == nil {
		return false
	}
	rows := make([]evidence.MergedRow, len(m.Rows))
	t.mu.Lock()
	for i, o := range m.Rows {
		handle, _ := t.reg.Handle(o.Instance)
		rows[i] = evidence.MergedRow{Instance: handle, Outcomes: o.Outcomes, Partition: o.Partition, Stats: o.Stats}
	}
	t.mu.Unlock()
	t.ingest.AddMerged(&r.r, evidence.MergedBatch{Number: m.Number, Reports: uint32(m.Reports), Callers: m.Callers, Groups: m.Groups, Rows: rows})
	if slices.ContainsFunc(m.Rows, func(o outcome.Merged) bool { return o.Refused != 0 }) {
		t.requestFlush()
	}
	return true
}
