package gateway

import (
	"testing"
	"time"
)

func TestConcurrencyMeter_CountsTimeInTheIntervalItWasSpent(t *testing.T) {
	t.Parallel()
	const ms = time.Millisecond
	var m concurrencyMeter
	m.add(1, 0) // lasts 2.5 s
	m.add(1, 100*ms)
	m.add(-1, 300*ms)
	got := [4]time.Duration{m.flush(1000 * ms), m.flush(2000 * ms)}
	m.add(-1, 2500*ms)
	got[2], got[3] = m.flush(3000*ms), m.flush(4000*ms)
	if want := [4]time.Duration{1200 * ms, 1000 * ms, 500 * ms, 0}; got != want {
		t.Errorf("flushed %v, want %v", got, want)
	}
}
