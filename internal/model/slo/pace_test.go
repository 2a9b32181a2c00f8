package slo

import (
	"fmt"
	"testing"
	"time"

	"pgregory.net/rapid"
)

func TestSaturationLengthensOnlyTheRestAndAtMostTo25Seconds(t *testing.T) {
	p := &Pacer{}
	busy := Load{Subscribers: 60_000, SendDelay: time.Second}
	var windows []time.Duration
	for range 7 {
		p.Step(busy)
		windows = append(windows, p.Window())
	}
	if got := fmt.Sprint(windows); got != "[2s 4s 8s 16s 25s 25s 25s]" {
		t.Errorf("windows under saturation: %s", got)
	}
	if reason, ok := p.Shedding(); !ok || reason != "what is to be sent waits 1s for its turn" {
		t.Errorf("it says %q, %v", reason, ok)
	}
	seconds := 0
	for ; p.Window() > MinBatchWindow; seconds++ {
		p.Step(Load{Subscribers: 60_000})
	}
	if _, ok := p.Shedding(); ok || seconds != 15 || p.Episodes() != 1 {
		t.Errorf("after %d calm seconds it sheds: %v, episodes %d", seconds, ok, p.Episodes())
	}
}

func TestOneSubscriberThatDoesNotReadIsNoSaturation(t *testing.T) {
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
		if reason := c.load.SaturationReason(); (reason != "") != c.saturated {
			t.Errorf("%+v: %q", c.load, reason)
		}
	}
}

// Nothing waits longer than the window that was in force, however the load
// goes; and without load nothing waits beyond the next turn.
func TestWhatWaitsGoesWithinTheWindow(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		p, r := &Pacer{}, &Deferred{}
		since := map[string]time.Duration{}
		for turn := range 120 {
			now := time.Duration(turn) * MinBatchWindow
			p.Step(Load{Subscribers: 10, SendDelay: time.Duration(rapid.IntRange(0, 500).Draw(t, "delay")) * time.Millisecond})
			for _, name := range rapid.SliceOfN(rapid.SampledFrom([]string{"a", "b", "c", "d"}), 0, 4).Draw(t, "changed") {
				if r.Add(name, now); since[name] == 0 {
					since[name] = now
				}
			}
			for _, name := range r.Waiting() {
				if !r.Due(name, now, p.Window()) {
					if age := now + MinBatchWindow - since[name]; age > MaxBatchWindow {
						t.Fatalf("%s will have waited %s", name, age)
					}
					if _, ok := p.Shedding(); !ok {
						t.Fatalf("%s waits though nothing is shed", name)
					}
					continue
				}
				r.Done(name)
				delete(since, name)
			}
			if r.Oldest(now) > MaxBatchWindow {
				t.Fatalf("something waits for %s", r.Oldest(now))
			}
		}
	})
}
