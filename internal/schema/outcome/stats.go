package outcome

import (
	"cmp"
	"math"
	"slices"
	"sync/atomic"
	"time"
)

// Stats holds the raw counts and timings of requests to one instance. No limit per client applies, so
// one client can dominate these numbers, and health decisions do not use them.
type Stats struct {
	Requests, Errors uint32
	Timing
}

// Timing holds the durations of a set of request attempts, and counts the responses that have no latency.
type Timing struct {
	BusyMicros uint64    // total duration, whatever the result
	Latency    Histogram // time to first byte of 2xx and 3xx responses, and the age of overdue ones
	Overdue    uint32    // entries of Latency for attempts that were still waiting for a response
	// ClientErrors counts the attempts for which [IsClientError] holds. They count as successes for the
	// instance's health, but are not in Latency, because rejecting a request is faster than serving it.
	ClientErrors uint32
}

// IsClientError reports whether a response that is not a failure of the instance rejects the request. That
// is so for a 4xx status, and for any other error that the health contract tolerates. Pass zero for a
// status that does not apply.
func IsClientError(httpStatus int, grpcCode uint32) bool { return httpStatus >= 400 || grpcCode != 0 }

// Histogram lists the non-empty latency buckets in ascending order, each as count*32 + index.
type Histogram []uint64

const latencyBuckets = 32

// bucketBounds holds the upper bound of each latency bucket, from 0.5 ms to 23 s. The last bucket also
// holds all longer durations. The bounds are part of the wire and storage formats.
var bucketBounds = func() (b [latencyBuckets]time.Duration) {
	for i := range b {
		b[i] = [2]time.Duration{500_000, 707_107}[i%2] << (i / 2)
	}
	return b
}()

// Quantile estimates the q-quantile by interpolating within its bucket. It is zero if h is empty.
func (h Histogram) Quantile(q float64) time.Duration {
	var rank float64
	for _, entry := range h {
		rank += float64(entry / latencyBuckets)
	}
	rank *= q
	for _, entry := range h {
		n := float64(entry / latencyBuckets)
		if rank <= n {
			lower, upper := bucketRange(uint8(entry % latencyBuckets))
			return lower + time.Duration(float64(upper-lower)*rank/n)
		}
		rank -= n
	}
	return 0
}

// Plus returns the sum of h and an untrusted histogram. It may modify h. Counts saturate instead of overflowing.
func (h Histogram) Plus(other Histogram) Histogram {
	const maxCount = 1 << 48
	for _, entry := range other[:min(len(other), latencyBuckets)] {
		bucket, n := entry%latencyBuckets, entry/latencyBuckets
		if n == 0 {
			continue
		}
		i, found := slices.BinarySearchFunc(h, bucket, func(own, bucket uint64) int { return cmp.Compare(own%latencyBuckets, bucket) })
		if !found {
			h = slices.Insert(h, i, bucket)
		}
		h[i] = min(h[i]/latencyBuckets+n, maxCount)*latencyBuckets + bucket
	}
	return h
}

// Accumulator sums untrusted request counts and timings without allocating. Sums saturate instead of
// overflowing.
type Accumulator struct {
	busyMicros       uint64
	requests, errors uint32
	overdue          uint32
	clientErrors     uint32
	latency          [latencyBuckets]uint32
}

// maxBusy limits the duration that one request adds to Timing.BusyMicros.
const maxBusy = time.Hour

// Add adds s, clamping values that are inconsistent with its request count.
func (a *Accumulator) Add(s *Stats) { a.add(s.Requests, min(s.Errors, s.Requests), &s.Timing) }

func (a *Accumulator) add(requests, errors uint32, t *Timing) {
	saturatingAdd(&a.requests, requests)
	saturatingAdd(&a.errors, errors)
	if t == nil {
		return
	}
	saturatingAdd(&a.busyMicros, min(t.BusyMicros, uint64(requests)*uint64(maxBusy/time.Microsecond)))
	overdue := min(t.Overdue, MaxCount)
	saturatingAdd(&a.overdue, overdue)
	saturatingAdd(&a.clientErrors, min(t.ClientErrors, requests-errors))
	remaining := min(uint64(requests-errors)+uint64(overdue), math.MaxUint32)
	for _, entry := range t.Latency[:min(len(t.Latency), latencyBuckets)] {
		n := min(entry/latencyBuckets, remaining)
		remaining -= n
		saturatingAdd(&a.latency[entry%latencyBuckets], uint32(n))
	}
}

func saturatingAdd[T uint16 | uint32 | uint64](sum *T, n T) { *sum += min(n, ^*sum) }

// Empty reports whether no requests have been added.
func (a *Accumulator) Empty() bool { return a.requests == 0 && a.overdue == 0 }

// Stats returns the sums.
func (a *Accumulator) Stats() Stats {
	entries := a.appendHistogram(make(Histogram, 0, latencyBuckets))
	return Stats{a.requests, a.errors, Timing{a.busyMicros, append(Histogram(nil), entries...), a.overdue, a.clientErrors}}
}

// take returns and resets the sums. It stores the histogram at the end of *buf.
func (a *Accumulator) take(buf *Histogram) Stats {
	start := len(*buf)
	*buf = a.appendHistogram(*buf)
	s := Stats{a.requests, a.errors, Timing{a.busyMicros, slices.Clip((*buf)[start:]), a.overdue, a.clientErrors}}
	*a = Accumulator{}
	return s
}

func (a *Accumulator) appendHistogram(h Histogram) Histogram {
	for i, n := range &a.latency {
		if n > 0 {
			h = append(h, uint64(n)*latencyBuckets+uint64(i))
		}
	}
	return h
}

// Recorder collects a client's timings for one instance. It is lock-free and safe for concurrent use.
type Recorder struct {
	busyMicros   atomic.Uint64
	overdue      atomic.Uint32
	clientErrors atomic.Uint32
	// Allocated on first use, because a client may know many instances that it never calls.
	latency atomic.Pointer[[latencyBuckets]atomic.Uint32]
}

// Record adds a request attempt's time to first byte and total duration. It ignores values that are
// not positive. For a failed attempt or a client error, timeToFirstByte must be zero.
func (r *Recorder) Record(timeToFirstByte, duration time.Duration) {
	if duration > 0 {
		r.busyMicros.Add(uint64(min(duration, maxBusy).Microseconds()))
	}
	if timeToFirstByte <= 0 {
		return
	}
	if r.latency.Load() == nil {
		r.latency.CompareAndSwap(nil, new([latencyBuckets]atomic.Uint32))
	}
	i, _ := slices.BinarySearch(bucketBounds[:latencyBuckets-1], timeToFirstByte)
	r.latency.Load()[i].Add(1)
}

// RecordOverdue adds an attempt that has waited age for its first byte and is still open. When the
// attempt ends, pass Record a zero timeToFirstByte, so that the attempt counts once.
func (r *Recorder) RecordOverdue(age time.Duration) {
	if age > 0 {
		r.Record(age, 0)
		r.overdue.Add(1)
	}
}

// RecordClientErrors adds n responses for which [IsClientError] holds.
func (r *Recorder) RecordClientErrors(n uint32) { r.clientErrors.Add(n) }

// FlushClientErrors returns and resets the number of client errors.
func (r *Recorder) FlushClientErrors() uint32 { return r.clientErrors.Swap(0) }

// FlushOverdue returns and resets the number of overdue attempts. Call it before [Recorder.Flush].
func (r *Recorder) FlushOverdue() uint32 { return r.overdue.Swap(0) }

// Flush returns the summed duration of all recorded requests and a histogram of their times to first
// byte. It resets both.
func (r *Recorder) Flush() (busyMicros uint64, latency Histogram) {
	if counts := r.latency.Load(); counts != nil {
		for i := range counts {
			if counts[i].Load() > 0 {
				latency = append(latency, uint64(counts[i].Swap(0))*latencyBuckets+uint64(i))
			}
		}
	}
	return r.busyMicros.Swap(0), latency
}
