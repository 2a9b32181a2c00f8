// Package requestlog holds, in the leader's memory, what proxies have recently reported about each service's requests:
// the last minute's sums, and a sample of failures. It also passes the reports on to taps.
package requestlog

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/schema/requests"
)

const (
	// The sums cover the current period and the previous three.
	period, periods = 15 * time.Second, 4
	// maxKinds is the limit of each [requests.Table].
	maxKinds = 128

	maxFailures, maxFailuresOfKind = 50, 5
	// idleRetention is how long a service's sampled failures outlast its requests.
	idleRetention = time.Hour

	maxTapExamples = 32 // of one kind, between two reads
)

// Log receives the reports of proxies. It is safe for concurrent use.
type Log struct {
	Services requests.Catalog

	term leader.Local[termLog]
}

type termLog struct {
	began time.Time
	ended <-chan struct{}

	mu       sync.Mutex
	services map[string]*serviceLog
}

type serviceLog struct {
	sums       [periods]periodSums // indexed by number, modulo the length
	failures   []requests.Row      // each has one request; oldest first
	untaken    requests.Table      // the failures since TakeFailures
	taps       []*Tap
	reportedAt time.Time
}

type periodSums struct {
	number int // since the term began
	requests.Table
}

// Lead implements [leader.Component].
func (l *Log) Lead(t *leader.Term) {
	l.term.Set(t, &termLog{began: time.Now(), ended: t.Done(), services: map[string]*serviceLog{}})
}

// Add adds a reporter's summaries, unless this replica is not the leader.
func (l *Log) Add(reporter authz.Caller, reports []*pb.RequestReport) {
	if t := l.term.Load(); t != nil {
		requests.Accept(reporter, reports, l.Services, t.add)
	}
}

func (t *termLog) add(service string, rows []requests.Row) {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := t.serviceLocked(service)
	s.reportedAt = time.Now()
	number := t.periodAt(s.reportedAt)
	sums := &s.sums[number%periods]
	if sums.number != number {
		sums.number = number
		sums.Take()
	}
	for _, r := range rows {
		sums.Add(r)
		for _, tap := range s.taps {
			tap.unread.Add(r)
			notify.Signal(tap.ready)
		}
		if r.FailedOrRescued() {
			s.addFailure(r)
		}
	}
}

func (t *termLog) periodAt(now time.Time) int { return int(now.Sub(t.began) / period) }

func (t *termLog) serviceLocked(name string) *serviceLog {
	s := t.services[name]
	if s == nil {
		s = &serviceLog{untaken: requests.Table{MaxKinds: maxKinds, MaxExamples: 1}}
		for i := range s.sums {
			s.sums[i].MaxKinds = maxKinds
		}
		t.services[name] = s
	}
	return s
}

// addFailure keeps a few examples of each kind, so that a frequent failure does not displace the rare ones.
func (s *serviceLog) addFailure(r requests.Row) {
	for _, example := range r.Examples[max(len(r.Examples)-maxFailuresOfKind, 0):] {
		var alike []int
		for i, f := range s.failures {
			if f.Method == r.Method && f.Pattern == r.Pattern && f.Result == r.Result {
				alike = append(alike, i)
			}
		}
		if len(alike) == maxFailuresOfKind {
			s.failures = slices.Delete(s.failures, alike[0], alike[0]+1)
		} else if len(s.failures) == maxFailures {
			s.failures = slices.Delete(s.failures, 0, 1)
		}
		s.failures = append(s.failures, requests.Row{Kind: r.Kind, Count: 1, Examples: []*pb.RequestExample{example}})
	}
	r.Caller, r.Latency = "", nil
	s.untaken.Add(r)
}

// Recent is what has been reported about a service.
type Recent struct {
	Window   time.Duration  // the period that Sums covers
	Sums     []requests.Row // a kind can have several rows
	Failures []requests.Row // each has one request
}

// Recent returns a copy of a service's recent requests.
func (l *Log) Recent(service string) (Recent, error) {
	t, err := l.term.Get()
	if err != nil {
		return Recent{}, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	first := max(t.periodAt(now)-periods+1, 0)
	out := Recent{Window: max(now.Sub(t.began)-time.Duration(first)*period, time.Second)}
	if s := t.services[service]; s != nil {
		out.Failures = slices.Clone(s.failures)
		for i := range s.sums {
			if s.sums[i].number >= first {
				out.Sums = append(out.Sums, s.sums[i].Rows()...)
			}
		}
	}
	return out, nil
}

// TakeFailures returns the failed and rescued requests since the previous call, by service and without their callers.
// It also works while a term is ending.
func (l *Log) TakeFailures() map[string][]requests.Row {
	t := l.term.Latest()
	if t == nil {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	out := map[string][]requests.Row{}
	for name, s := range t.services {
		if rows := s.untaken.Take(); len(rows) > 0 {
			out[name] = rows
		}
	}
	return out
}

// Maintain implements [leader.Maintainer]. It forgets idle services.
func (l *Log) Maintain(context.Context) error {
	if t := l.term.Load(); t != nil {
		t.mu.Lock()
		defer t.mu.Unlock()
		maps.DeleteFunc(t.services, func(_ string, s *serviceLog) bool {
			return len(s.taps) == 0 && time.Since(s.reportedAt) > idleRetention
		})
	}
	return nil
}

// Tap receives a service's reports as they arrive. Those that a slow reader has not taken are summed.
type Tap struct {
	term    *termLog
	service *serviceLog
	unread  requests.Table // guarded by the term's lock
	ready   chan struct{}
}

// Tap returns a Tap, which the caller must close.
func (l *Log) Tap(service string) (*Tap, error) {
	t, err := l.term.Get()
	if err != nil {
		return nil, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	tap := &Tap{t, t.serviceLocked(service), requests.Table{MaxKinds: maxKinds, MaxExamples: maxTapExamples}, make(chan struct{}, 1)}
	tap.service.taps = append(tap.service.taps, tap)
	return tap, nil
}

// Next waits for reports, and returns their rows. It fails when ctx is done or the term ends.
func (tap *Tap) Next(ctx context.Context) ([]requests.Row, error) {
	select {
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-tap.term.ended:
		return nil, leader.ErrNotLeading
	case <-tap.ready:
	}
	tap.term.mu.Lock()
	defer tap.term.mu.Unlock()
	return tap.unread.Take(), nil
}

// Close ends the tap.
func (tap *Tap) Close() {
	tap.term.mu.Lock()
	defer tap.term.mu.Unlock()
	tap.service.taps = slices.DeleteFunc(tap.service.taps, func(other *Tap) bool { return other == tap })
}
