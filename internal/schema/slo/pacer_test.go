package slo

import (
	"fmt"
	"testing"
	"time"

	"pgregory.net/rapid"
)

func TestPacer_WindowGrowsToLimitAndRecovers(t *testing.T) {
	p := &Pacer{}
	busy := Load{Subscribers: 60_000, SendDelay: time.Second}
	var windows []time.Duration
	for range 7 {
		p.Adjust(busy)
		windows = append(windows, p.Window())
	}
	if got := fmt.Sprint(windows); got != "[2s 4s 8s 16s 25s 25s 25s]" {
		t.Errorf("windows under saturation: %s", got)
	}
	if reason, ok := p.Shedding(); !ok || reason != "updates wait 1s to be sent" {
		t.Errorf("Shedding = %q, %v", reason, ok)
	}
	seconds := 0
	for ; p.Window() > MinBatchWindow; seconds++ {
		p.Adjust(Load{Subscribers: 60_000})
	}
	if _, ok := p.Shedding(); ok || seconds != 15 || p.OverloadCount() != 1 {
		t.Errorf("recovered in %ds, shedding %v, episodes %d; want 15s, false, 1", seconds, ok, p.OverloadCount())
	}
}

func TestLoad_SaturationThresholds(t *testing.T) {
	for _, c := range []struct {
		load      Load
		saturated bool
	}{
		{Load{}, false},
		{Load{Subscribers: 3, Stuck: 3}, false},
		{Load{Subscribers: 100, Stuck: 24}, false},
		{Load{Subscribers: 100, Stuck: 25}, true},
		{Load{Subscribers: 8, Stuck: 8}, true},
		{Load{TickDuration: 400 * time.Millisecond}, false},
		{Load{TickDuration: 600 * time.Millisecond}, true},
		{Load{SendDelay: 250 * time.Millisecond}, false},
		{Load{SendDelay: 500 * time.Millisecond}, true},
	} {
		if reason := c.load.OverloadReason(); (reason != "") != c.saturated {
			t.Errorf("%+v: %q", c.load, reason)
		}
	}
}

// No change is deferred beyond MaxBatchWindow, or beyond the next tick unless the pacer is shedding.
func TestDeferred_DueWithinWindow(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		p, r := &Pacer{}, &DeferredChanges{}
		since := map[string]time.Duration{}
		for tick := range 120 {
			now := time.Duration(tick) * MinBatchWindow
			p.Adjust(Load{Subscribers: 10, SendDelay: time.Duration(rapid.IntRange(0, 500).Draw(t, "delay")) * time.Millisecond})
			for _, name := range rapid.SliceOfN(rapid.SampledFrom([]string{"a", "b", "c", "d"}), 0, 4).Draw(t, "changed") {
				if r.Add(name, now); since[name] == 0 {
					since[name] = now
				}
			}
			for _, name := range r.Services() {
				if !r.Due(name, now, p.Window()) {
					if age := now + MinBatchWindow - since[name]; age > MaxBatchWindow {
						t.Fatalf("%s will have waited %s", name, age)
					}
					if _, ok := p.Shedding(); !ok {
						t.Fatalf("%s is deferred although the pacer is not shedding", name)
					}
					continue
				}
				r.Done(name)
				delete(since, name)
			}
			if r.OldestAge(now) > MaxBatchWindow {
				t.Fatalf("OldestAge = %s, want at most MaxBatchWindow", r.OldestAge(now))
			}
		}
	})
}
