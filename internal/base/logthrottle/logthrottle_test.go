package logthrottle

import (
	"slices"
	"testing"
	"time"
)

func TestThrottle_LogsAtGrowingIntervals(t *testing.T) {
	var o Throttle
	start := time.Now()
	var logged []int // seconds
	for s := range 3600 {
		if o.RecordFailure(start.Add(time.Duration(s) * time.Second)) {
			logged = append(logged, s)
		}
	}
	if want := []int{0, 10, 30, 70, 150, 310, 630, 1230, 1830, 2430, 3030}; !slices.Equal(logged, want) {
		t.Errorf("logged at seconds %v, want %v", logged, want)
	}
	now := start.Add(time.Hour)
	if downtime := o.Downtime(now); downtime != time.Hour {
		t.Errorf("Downtime = %s, want 1h", downtime)
	}
	if downtime, again := o.RecordSuccess(now), o.RecordSuccess(now); downtime != time.Hour || again != 0 {
		t.Errorf("RecordSuccess = %s, then %s; want 1h, then 0", downtime, again)
	}
	if !o.RecordFailure(now) {
		t.Error("the next outage was not logged")
	}
}

func TestThrottle_SuppressesDuringGracePeriod(t *testing.T) {
	o := Throttle{Grace: ReconnectGrace}
	start := time.Now()
	for range 2 {
		if o.RecordFailure(start) || o.RecordFailure(start.Add(ReconnectGrace-time.Millisecond)) {
			t.Error("logged during the grace period")
		}
		if downtime := o.RecordSuccess(start.Add(ReconnectGrace)); downtime != ReconnectGrace {
			t.Errorf("RecordSuccess = %s, want ReconnectGrace", downtime)
		}
	}
	var logged []int // seconds
	for s := range 100 {
		if o.RecordFailure(start.Add(time.Duration(s) * time.Second)) {
			logged = append(logged, s)
		}
	}
	if want := []int{5, 15, 35, 75}; !slices.Equal(logged, want) {
		t.Errorf("logged at seconds %v, want %v", logged, want)
	}
}
