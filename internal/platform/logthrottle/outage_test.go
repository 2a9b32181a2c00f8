package logthrottle

import (
	"slices"
	"testing"
	"time"
)

func TestAnOutageIsSpokenOfFirstThenAtGrowingIntervalsAndOnceAtItsEnd(t *testing.T) {
	var o Throttle
	start := time.Now()
	var spoken []int // seconds
	for s := range 3600 {
		if o.Failed(start.Add(time.Duration(s) * time.Second)) {
			spoken = append(spoken, s)
		}
	}
	if want := []int{0, 10, 30, 70, 150, 310, 630, 1230, 1830, 2430, 3030}; !slices.Equal(spoken, want) {
		t.Errorf("spoken of after %v seconds, not %v", spoken, want)
	}
	now := start.Add(time.Hour)
	if downtime := o.Downtime(now); downtime != time.Hour {
		t.Errorf("away for %s", downtime)
	}
	if downtime, again := o.Recovered(now), o.Recovered(now); downtime != time.Hour || again != 0 {
		t.Errorf("back after %s, and again after %s", downtime, again)
	}
	if !o.Failed(now) {
		t.Error("the next outage is not spoken of")
	}
}

func TestWhatIsAwayForAMomentIsNotSpokenOf(t *testing.T) {
	o := Throttle{Grace: ReconnectGrace}
	start := time.Now()
	for range 2 {
		if o.Failed(start) || o.Failed(start.Add(ReconnectGrace-time.Millisecond)) {
			t.Error("a moment is spoken of")
		}
		if downtime := o.Recovered(start.Add(ReconnectGrace)); downtime != ReconnectGrace {
			t.Errorf("back after %s", downtime)
		}
	}
	var spoken []int // seconds
	for s := range 100 {
		if o.Failed(start.Add(time.Duration(s) * time.Second)) {
			spoken = append(spoken, s)
		}
	}
	if want := []int{5, 15, 35, 75}; !slices.Equal(spoken, want) {
		t.Errorf("spoken of after %v seconds, not %v", spoken, want)
	}
}
