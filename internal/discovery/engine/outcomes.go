package engine

import (
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/model/outcome"
	"github.com/fairlead-platform/fairlead/internal/platform/authz"
)

// badShare is from which share of a second's results they speak against an
// instance, as its inverse: well above what a fleet in good health fails by itself.
const badShare = 7

// Reporter is one stream of one caller, by the caller's identity. It is used by
// one goroutine at a time.
type Reporter struct {
	p      *Plane
	r      *evidence.Reporter
	caller authz.Caller
	from   outcome.Caller

	of    *term         // whose numbers known has
	known []place       // the instances of the second before, by their places in it
	rows  []outcome.Row // of the second in hand; kept to be used again
}

// place is an instance that a stream named: it names the same ones each second,
// and to find one of thousands by its identity takes longer than all the rest.
type place struct {
	id, service string
	handle      uint32
}

// name finds what stands at a place of the second in hand.
func (r *Reporter) name(i int, id string) place {
	if i < len(r.known) && r.known[i].id == id {
		return r.known[i]
	}
	x := place{id: id}
	if x.handle, x.service = r.of.reg.Handle(id); x.handle == 0 {
		return x // it may be known in the next
	}
	if i > 0 && i <= len(r.known) && r.known[i-1].service == x.service {
		x.service = r.known[i-1].service // one string, which is compared at a glance
	}
	if i < len(r.known) {
		r.known[i] = x
	} else if i == len(r.known) && i < outcome.MaxRows {
		r.known = append(r.known, x)
	}
	return x
}

// Reporter makes the state of a stream, by the caller's identity: ROLE/NAME.
func (p *Plane) Reporter(identity string) *Reporter {
	role, name, _ := strings.Cut(identity, "/")
	return &Reporter{p: p, r: evidence.NewReporter(identity), caller: authz.Caller{Role: role, Name: name}}
}

// From says where the caller's calls come from, from its next second on.
func (r *Reporter) From(c outcome.Caller) { r.from = c }

// Weighed notes in how many bytes a second came in, and how many the calls took
// that it tells of.
func (r *Reporter) Weighed(report, calls uint64) {
	if t := r.p.current(); t != nil {
		t.ingest.Weighed(outcomeBytes, report)
		t.ingest.Weighed(callBytes, calls)
	}
}

// Take takes a second in. What is said of services whose policies do not allow
// the caller is discarded, and counted. False says that this control observes
// nothing now.
func (r *Reporter) Take(number uint64, seen []outcome.Observation) bool {
	t := r.p.current()
	if t == nil {
		return false
	}
	if r.of != t {
		r.of, r.known = t, nil
	}
	r.rows = r.rows[:0]
	forbidden, refused, last := 0, false, ""
	t.mu.Lock()
	for i, o := range seen {
		x := r.name(i, o.Instance)
		if x.service != last {
			allowed := t.eval.Callers(x.service)
			last, refused = x.service, len(allowed) > 0 && authz.Check(r.caller, x.service, allowed) != nil
		}
		if refused {
			forbidden++
			continue
		}
		if failed := uint64(o.Failed); failed > 0 && failed*badShare >= uint64(o.OK)+failed {
			t.detection.sample(x.handle, time.Now())
		}
		r.rows = append(r.rows, outcome.Row{Instance: x.handle, OK: o.OK, Failed: o.Failed, Refused: o.Refused, Unanswered: o.Unanswered, Timing: o.Timing})
	}
	t.mu.Unlock()
	t.ingest.Discard(outcome.NotAllowed, forbidden)
	t.ingest.Outcomes(r.r, evidence.Batch{Number: number, Caller: r.from, Rows: r.rows})
	for i := range r.rows {
		r.rows[i].Timing = nil // do not retain it
	}
	if slices.ContainsFunc(seen, func(o outcome.Observation) bool { return o.Refused > 0 }) {
		t.hurry()
	}
	return true
}

// Relay is one stream of one relay. It is used by one goroutine at a time.
type Relay struct {
	p *Plane
	r evidence.Relay
}

// Relay makes the state of a stream.
func (p *Plane) Relay() *Relay { return &Relay{p: p} }

// Weighed notes in how many bytes a second came in from those who report to the
// relay, and how many the calls took that it tells of.
func (r *Relay) Weighed(report, calls uint64) {
	if t := r.p.current(); t != nil {
		t.ingest.Weighed(outcomeBytes, report)
		t.ingest.Weighed(callBytes, calls)
	}
}

// Take takes a second in. False says that this control observes nothing now.
func (r *Relay) Take(m outcome.MergedSecond) bool {
	t := r.p.current()
	if t == nil {
		return false
	}
	rows := make([]evidence.MergedRow, len(m.Rows))
	t.mu.Lock()
	for i, o := range m.Rows {
		handle, _ := t.reg.Handle(o.Instance)
		rows[i] = evidence.MergedRow{Instance: handle, Outcomes: o.Outcomes, Apart: o.Apart, Stats: o.Stats}
	}
	t.mu.Unlock()
	t.ingest.Merged(&r.r, evidence.MergedBatch{Number: m.Number, Reports: uint32(m.Reports), Callers: m.Callers, Groups: m.Groups, Rows: rows})
	if slices.ContainsFunc(m.Rows, func(o outcome.Merged) bool { return o.Refusing != 0 }) {
		t.hurry()
	}
	return true
}
