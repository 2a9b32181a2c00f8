package outcome

import (
	"math"
	"reflect"
	"testing"
	"time"
)

func TestRecorder_QuantileIsWithinOneBucket(t *testing.T) {
	var r Recorder
	for d := time.Millisecond; d < 20*time.Second; d += d / 7 {
		r.Record(d, time.Second)
		r.Record(-d, -d)
		busy, h := r.Flush()
		if got := h.Quantile(1); got < d || got >= d*3/2 || len(h) != 1 || busy != 1e6 {
			t.Errorf("%s: got %s from %v, busy %d", d, got, h, busy)
		}
	}
	r.Record(math.MaxInt64, math.MaxInt64)
	if busy, h := r.Flush(); h.Quantile(1) != bucketBounds[latencyBuckets-1] || busy != 3600e6 {
		t.Errorf("maximum duration: got %v, busy %d", h, busy)
	}
}

func TestAccumulator_ClampsHostileValues(t *testing.T) {
	hostile := Timing{math.MaxUint64, Histogram{math.MaxUint64, math.MaxUint64 - 1}, 0, 0}
	var a Accumulator
	a.add(3, 1, &hostile)
	a.Add(&Stats{1, 9, hostile})
	if got, want := a.Stats(), (Stats{4, 2, Timing{4 * 3600e6, Histogram{2*latencyBuckets + 31}, 0, 0}}); !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	for range 5 {
		a.Add(&Stats{math.MaxUint32, 1 << 31, hostile})
	}
	want := Stats{math.MaxUint32, math.MaxUint32, Timing{math.MaxUint64, Histogram{math.MaxUint32*latencyBuckets + 31}, 0, 0}}
	if got := a.Stats(); !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestRecordAndAdd_DoNotAllocate(t *testing.T) {
	var r Recorder
	var a Accumulator
	row := Stats{Requests: 1, Timing: Timing{1, Histogram{latencyBuckets}, 0, 0}}
	if n := testing.AllocsPerRun(10, func() { r.Record(1, 1); a.Add(&row) }); n != 0 {
		t.Errorf("got %v allocations", n)
	}
}
