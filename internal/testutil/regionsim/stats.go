package regionsim

import (
	"fmt"
	"maps"
	"math"
	"sync"
	"sync/atomic"
	"time"
)

// ViolationKind names a rule that the subscribers check.
type ViolationKind string

const (
	VersionDecreased ViolationKind = "VersionDecreased" // a subscriber was sent an older view than it had
	DigestMismatch   ViolationKind = "DigestMismatch"   // a version has more than one content
	ServiceEmptied   ViolationKind = "ServiceEmptied"   // a view lost its last endpoint in rotation
	FalseWithdrawal  ViolationKind = "FalseWithdrawal"  // a healthy instance was withdrawn without a plan
	UnrequestedView  ViolationKind = "UnrequestedView"  // a subscriber was sent another service's view
)

// Violation counts the times that a rule was broken, and describes the first.
type Violation struct {
	Count int
	First string
}

type violationLog struct {
	mu     sync.Mutex
	byKind map[ViolationKind]Violation
}

// add records a violation, and returns it as an error.
func (l *violationLog) add(kind ViolationKind, format string, args ...any) error {
	err := fmt.Errorf(format, args...)
	l.mu.Lock()
	defer l.mu.Unlock()
	v := l.byKind[kind]
	if v.Count++; v.Count == 1 {
		v.First = time.Now().Format(time.TimeOnly) + ": " + err.Error()
	}
	l.byKind[kind] = v
	return err
}

// Violations returns the rules that have been broken since Start.
func (r *Region) Violations() map[ViolationKind]Violation {
	r.violations.mu.Lock()
	defer r.violations.mu.Unlock()
	return maps.Clone(r.violations.byKind)
}

const (
	bucketWidth = 10 * time.Millisecond
	numBuckets  = 30_000
)

// Histogram counts durations of up to five minutes, rounded up to 10 ms. The zero value is empty.
type Histogram struct {
	buckets []uint64
	Count   uint64
}

// Add counts one duration.
func (h *Histogram) Add(d time.Duration) { h.add(d, 1) }

func (h *Histogram) add(d time.Duration, n uint64) {
	if h.buckets == nil {
		h.buckets = make([]uint64, numBuckets)
	}
	h.buckets[min(int(d/bucketWidth), numBuckets-1)] += n
	h.Count += n
}

// Quantile returns the least duration that covers the fraction q of the samples, or zero without any.
func (h *Histogram) Quantile(q float64) time.Duration {
	rank, sum := uint64(math.Ceil(q*float64(h.Count))), uint64(0)
	for i, n := range h.buckets {
		if sum += n; sum >= rank && n > 0 {
			return time.Duration(i+1) * bucketWidth
		}
	}
	return 0
}

// Within returns the fraction of the samples that are below d, or zero without any.
func (h *Histogram) Within(d time.Duration) float64 {
	var sum uint64
	for _, n := range h.buckets[:min(len(h.buckets), int(d/bucketWidth))] {
		sum += n
	}
	return float64(sum) / float64(max(1, h.Count))
}

// Propagation holds the times from a process's exit or readiness until subscribers acknowledged it.
type Propagation struct {
	// Withdrawals and Additions have one sample for each change and subscriber.
	Withdrawals, Additions Histogram
	// WithdrawalsTo99 has one sample for each exit: the time to reach 99% of the service's subscribers.
	WithdrawalsTo99 Histogram
}

type latencyLog struct {
	mu      sync.Mutex
	current Propagation
}

func (l *latencyLog) record(kind changeKind, d time.Duration, reached99 bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if kind == addition {
		l.current.Additions.Add(d)
		return
	}
	l.current.Withdrawals.Add(d)
	if reached99 {
		l.current.WithdrawalsTo99.Add(d)
	}
}

// TakePropagation returns the samples since the previous call. Changes that have not arrived yet count
// as having taken five minutes, and are forgotten, so stop the churn and call AwaitPropagated first.
func (r *Region) TakePropagation() Propagation {
	r.latencies.mu.Lock()
	p := r.latencies.current
	r.latencies.current = Propagation{}
	r.latencies.mu.Unlock()
	for _, s := range r.serviceList {
		s.mu.Lock()
		s.dropReplacedLocked()
		for key, c := range s.pending {
			if key.kind == addition {
				p.Additions.add(math.MaxInt32*time.Millisecond, uint64(c.waiting))
				continue
			}
			p.Withdrawals.add(math.MaxInt32*time.Millisecond, uint64(c.waiting))
			if c.waiting > len(c.seen)/100 {
				p.WithdrawalsTo99.add(math.MaxInt32*time.Millisecond, 1)
			}
		}
		clear(s.pending)
		s.mu.Unlock()
	}
	return p
}

type counters struct {
	rows, relayedRows, probes, deliveries, changes, deploys, failedDeploys atomic.Uint64
}

// Counters holds the totals of the simulator's activity since Start.
type Counters struct {
	Rows, Results uint64 // outcome rows that subscribers sent, and the requests in them
	RelayedRows   uint64 // rows that the simulated relays stood for
	Probes        uint64 // probe results sent
	Deliveries    uint64 // view changes that subscribers acknowledged
	Changes       uint64 // crashes, and restarted instances that became ready
	Deploys       uint64 // background deploys that succeeded
	FailedDeploys uint64
	// Disconnects counts the streams of any kind that ended or were rejected.
	Disconnects uint64
}

// Counters returns the current totals.
func (r *Region) Counters() Counters {
	c := Counters{
		Rows: r.counters.rows.Load(), Probes: r.counters.probes.Load(), Deliveries: r.counters.deliveries.Load(),
		Changes: r.counters.changes.Load(), Deploys: r.counters.deploys.Load(), FailedDeploys: r.counters.failedDeploys.Load(),
	}
	c.Results, c.RelayedRows = c.Rows*resultsPerRow, r.counters.relayedRows.Load()
	for _, l := range r.disconnects.byName() {
		n, _ := l.read()
		c.Disconnects += uint64(n)
	}
	return c
}

// disconnects records the ends of streams, by kind.
type disconnects struct{ hosts, gateway, probers, subscribers, relays errorLog }

func (d *disconnects) byName() map[string]*errorLog {
	return map[string]*errorLog{"host": &d.hosts, "credit": &d.gateway, "prober": &d.probers, "subscriber": &d.subscribers, "relay": &d.relays}
}

// LastErrors describes, for each kind of stream, how many have ended and why the latest did.
func (r *Region) LastErrors() map[string]string {
	all := map[string]string{}
	for name, l := range r.disconnects.byName() {
		if n, last := l.read(); n > 0 {
			all[name] = fmt.Sprintf("%d ended; last: %v", n, last)
		}
	}
	if n, last := r.deployErrors.read(); n > 0 {
		all["deploy"] = fmt.Sprintf("%d failed; last: %v", n, last)
	}
	return all
}
