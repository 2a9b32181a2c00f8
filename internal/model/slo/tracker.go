package slo

import (
	"cmp"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	// MaxPublications is the number of versions tracked per service. Acknowledgements of older ones are
	// not measured.
	MaxPublications = 256
	// Window is the length of the periods in which acknowledgements are totaled. Latency objectives are
	// evaluated over the current and the previous period.
	Window = 5 * time.Minute
)

// Tracker measures how quickly subscribers acknowledge the versions of one service's view. A
// subscriber is expected to acknowledge each version published after it joined, unless it leaves
// first. The zero value is ready to use.
type Tracker struct {
	// Latency is cumulative and indexed by Kind.
	Latency [numKinds]Histogram

	publications []publication // sorted by number
	past         [2]sums       // finalized totals of the current and the previous window
	rotatedAt    time.Duration // start of the current window
}

// publication tracks the acknowledgements of one published view version.
type publication struct {
	number          Number
	at              time.Duration
	kind            viewdiff.ChangeKind
	expected, acked int                  // numbers of subscribers
	inTime          [len(objectives)]int // timely acknowledgements per objective
	finalized       bool                 // included in Tracker.past
}

// sums counts, per latency objective, the acknowledgements received or overdue, and those on time.
type sums struct{ due, inTime [len(objectives)]int }

// Publish records a version and the number of acknowledgements expected for it.
func (t *Tracker) Publish(n Number, kind viewdiff.ChangeKind, expected int, now time.Duration) {
	if len(t.publications) >= MaxPublications {
		t.finalize(&t.publications[0], now)
		t.publications = slices.Delete(t.publications, 0, 1)
	}
	t.publications = append(t.publications, publication{number: n, at: now, kind: kind, expected: expected})
}

// Acknowledge records that a number of callers acknowledged the versions in (after, to].
func (t *Tracker) Acknowledge(after, to Number, callers int, now time.Duration) {
	for i := t.indexAfter(after); i < len(t.publications) && !to.Before(t.publications[i].number); i++ {
		t.publications[i].acknowledge(callers, now, &t.Latency)
	}
}

// AcknowledgeTotals records acknowledgements from clients that are reported only as counts, such as
// those behind a relay. now(v) is how many have reached version v, and before(v) is that count in the
// previous report. left is how many have departed since, and at is the current time.
func (t *Tracker) AcknowledgeTotals(before, now func(Number) int, left int, at time.Duration) {
	for i := range t.publications {
		p := &t.publications[i]
		if more := now(p.number) - before(p.number); more > 0 {
			p.acknowledge(more, at, &t.Latency)
		}
	}
	if left > 0 {
		t.leave(0, left)
	}
}

// acknowledge counts acknowledgements from a number of callers and adds their delay to latency.
func (p *publication) acknowledge(callers int, now time.Duration, latency *[numKinds]Histogram) {
	callers = min(callers, p.expected-p.acked)
	if callers <= 0 {
		return
	}
	p.acked += callers
	took := now - p.at
	for _, k := range Kinds() {
		if k.matches(p.kind) {
			latency[k].Add(took, uint64(callers))
		}
	}
	for i, objective := range objectives {
		if objective.Kind.matches(p.kind) && took <= objective.Within {
			p.inTime[i] += callers
		}
	}
}

// Leave records that a client departed at version after, so it will not acknowledge newer versions.
func (t *Tracker) Leave(after Number) { t.leave(t.indexAfter(after), 1) }

// LeaveAll records that the given number of clients departed at version after, and so will not
// acknowledge newer versions.
func (t *Tracker) LeaveAll(after Number, callers int) { t.leave(t.indexAfter(after), callers) }

// leave stops expecting a number of departed callers to acknowledge t.publications[from:].
func (t *Tracker) leave(from, callers int) {
	for i := from; i < len(t.publications); i++ {
		if p := &t.publications[i]; !p.finalized {
			p.expected = max(p.acked, p.expected-callers)
		}
	}
}

// indexAfter returns the index of the first publication after the given version.
func (t *Tracker) indexAfter(after Number) int {
	i, found := slices.BinarySearchFunc(t.publications, after, func(p publication, n Number) int { return p.number.Compare(n) })
	if found {
		i++
	}
	return i
}

// StaleSince returns when the given version became outdated, which is when the next tracked version
// was published. behind is false if there is no newer version.
func (t *Tracker) StaleSince(after Number) (at time.Duration, behind bool) {
	if i := t.indexAfter(after); i < len(t.publications) {
		return t.publications[i].at, true
	}
	return 0, false
}

// Last returns the newest tracked version of kind k, if any.
func (t *Tracker) Last(k Kind) (n Number, ok bool) {
	for _, p := range slices.Backward(t.publications) {
		if k.matches(p.kind) {
			return p.number, true
		}
	}
	return Number{}, false
}

// Compliance counts how many recent acknowledgements of view changes met a latency objective.
type Compliance struct {
	Objective
	// Due counts the acknowledgements received or overdue, and InTime those that met the deadline.
	Due, InTime int
}

// Missed reports whether the objective was violated.
func (s Compliance) Missed() bool { return float64(s.InTime) < s.Fraction*float64(s.Due) }

// Evaluate returns, for each latency objective, how many recent acknowledgements met its deadline.
func (t *Tracker) Evaluate(now time.Duration) []Compliance {
	if now-t.rotatedAt >= Window {
		t.past[1], t.past[0], t.rotatedAt = t.past[0], sums{}, now
	}
	live := sums{}
	for i := range t.publications {
		p := &t.publications[i]
		if p.finalized {
			continue
		}
		if p.acked == p.expected || now-p.at > maxDeadline {
			t.finalize(p, now)
			continue
		}
		live.add(p, now)
	}
	out := make([]Compliance, len(objectives))
	for i, objective := range objectives {
		out[i] = Compliance{objective, live.due[i] + t.past[0].due[i] + t.past[1].due[i], live.inTime[i] + t.past[0].inTime[i] + t.past[1].inTime[i]}
	}
	return out
}

// maxDeadline is the longest deadline of any objective.
var maxDeadline = slices.MaxFunc(objectives[:], func(a, b Objective) int { return cmp.Compare(a.Within, b.Within) }).Within

// finalize adds p's acknowledgement counts to the current period's totals, unless it already has.
func (t *Tracker) finalize(p *publication, now time.Duration) {
	if !p.finalized {
		p.finalized = true
		t.past[0].add(p, now)
	}
}

// add adds the acknowledgements of one published version to the totals of each latency objective that
// applies to it. Missing acknowledgements count as due once the deadline has passed.
func (s *sums) add(p *publication, now time.Duration) {
	for i, objective := range objectives {
		if !objective.Kind.matches(p.kind) {
			continue
		}
		if s.inTime[i] += p.inTime[i]; now-p.at > objective.Within {
			s.due[i] += p.expected
		} else {
			s.due[i] += p.acked
		}
	}
}

// Report summarizes how quickly changes to a service's endpoints reach its clients.
type Report struct {
	Service string
	// Published is the latest version, or zero.
	Published view.Version
	// Callers counts the callers connected directly or through a relay.
	Callers int
	// Disconnected counts subscribers expected to reconnect, and ExpectedWithin limits that wait.
	Disconnected   int
	ExpectedWithin time.Duration
	// Latency is indexed by [Kind] and covers the current leadership term.
	Latency []Histogram
	// Objectives covers the last one to two [Window] periods.
	Objectives []Compliance
}
