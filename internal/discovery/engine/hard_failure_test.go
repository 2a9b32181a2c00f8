package engine

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/scheduler"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// fakeProber submits probe results chosen by the test.
type fakeProber struct {
	s        *scheduler.ProberStream
	targets  map[string]uint32 // handles by instance ID
	sequence uint64
}

func (r *fixture) newProber(l *runningEngine, name string) *fakeProber {
	r.t.Helper()
	s, err := l.ConnectProber(name, "z")
	if err != nil {
		r.t.Fatal(err)
	}
	return &fakeProber{s: s, targets: map[string]uint32{}}
}

// reportAll submits the same result for every target that is not in except.
func (w *fakeProber) reportAll(all eligibility.ProbeResult, except map[string]eligibility.ProbeResult) {
	for _, x := range w.s.NextUpdate().Targets {
		w.targets[x.ID] = x.NumericID
	}
	var results []scheduler.ProbeResult
	for id, h := range w.targets {
		result, ok := except[id]
		if !ok {
			result = all
		}
		results = append(results, scheduler.ProbeResult{Instance: h, Result: result})
	}
	w.sequence++
	w.s.Submit(w.sequence, results)
}

func (w *fakeProber) reportRefused(id string) {
	w.sequence++
	w.s.Submit(w.sequence, []scheduler.ProbeResult{{Instance: w.targets[id], Result: eligibility.Refused}})
}

func TestHardFailure_TwoProbersEjectUrgently(t *testing.T) {
	withFixture(t, func(r *fixture) {
		f := &recordingPublisher{}
		r.views = f
		r.hosts.run(6)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(2 * time.Second)
		one, two := r.newProber(l, "p1"), r.newProber(l, "p2")
		for range 30 {
			time.Sleep(time.Second)
			one.reportAll(eligibility.Good, nil)
			two.reportAll(eligibility.Good, nil)
		}
		time.Sleep(300 * time.Millisecond)
		f.drain()
		one.reportRefused("i1")
		time.Sleep(100 * time.Millisecond)
		synctest.Wait()
		if e, _ := l.View("s").Endpoint("i1"); !e.InRotation() {
			t.Fatal("instance ejected after only one of two probers was refused")
		}
		two.reportRefused("i1")
		time.Sleep(urgentPublishInterval)
		synctest.Wait()
		if e, _ := l.View("s").Endpoint("i1"); e.InRotation() {
			t.Errorf("still in rotation %s after the second refusal: %+v", urgentPublishInterval, e)
		}
		f.mu.Lock()
		lines := len(f.lines)
		f.mu.Unlock()
		if got := f.drain(); lines != 1 || got == "" || !strings.Contains(got, "urgent true") {
			t.Errorf("published %s, want one urgent view", got)
		}
		before := len(r.history())
		time.Sleep(3 * time.Second)
		synctest.Wait()
		if n := len(r.history()); n != before {
			t.Errorf("the tick recorded %d more transitions, want 0", n-before)
		}
	})
}

func TestHardFailure_TwoCallersEjectUrgently(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(4)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(10*time.Second + 300*time.Millisecond)
		a, b := l.NewClientReceiver("gateway/a"), l.NewClientReceiver("gateway/b")
		seen := []outcome.Observation{{Instance: "i1", Failed: 1, Refused: 1}, {Instance: "i2", OK: 3}, {Instance: "i3", OK: 3}}
		a.submit(1, seen)
		b.submit(1, seen)
		time.Sleep(urgentPublishInterval)
		synctest.Wait()
		if e, _ := l.View("s").Endpoint("i1"); e.InRotation() {
			t.Errorf("endpoint %+v is still in rotation: %s", e, l.verdicts())
		}
	})
}

func TestHardFailure_MidTickVerdictSurvivesFailover(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(4)
		first := r.startLeader()
		time.Sleep(10*time.Second + 300*time.Millisecond)
		seen := []outcome.Observation{{Instance: "i1", Failed: 1, Refused: 1}, {Instance: "i2", OK: 3}, {Instance: "i3", OK: 3}}
		first.NewClientReceiver("gateway/a").submit(1, seen)
		first.NewClientReceiver("gateway/b").submit(1, seen)
		time.Sleep(urgentPublishInterval)
		synctest.Wait()
		before := first.verdicts()
		first.stop() // before the tick is sealed
		second := r.startLeader()
		defer second.stop()
		synctest.Wait()
		r.wantVerdicts(second, before)
		for range 5 {
			time.Sleep(time.Second)
			synctest.Wait()
			if e, _ := second.View("s").Endpoint("i1"); e.InRotation() {
				t.Fatalf("i1 returned to rotation: %s", second.verdicts())
			}
		}
	})
}

func TestHardFailure_BusyPortEjectedOnceSuccessesStop(t *testing.T) {
	for _, closed := range []bool{true, false} { // an open port refuses each gateway only once
		withFixture(t, func(r *fixture) {
			r.hosts.run(4)
			l := r.startLeader()
			defer l.stop()
			time.Sleep(2 * time.Second)
			gateways, number := []*ClientReceiver{l.NewClientReceiver("gateway/a"), l.NewClientReceiver("gateway/b")}, uint64(0)
			second := func(i1 ...outcome.Observation) {
				number++
				for _, g := range gateways {
					g.submit(number, append(i1, outcome.Observation{Instance: "i2", OK: 20}, outcome.Observation{Instance: "i3", OK: 20}, outcome.Observation{Instance: "i4", OK: 20}))
				}
				time.Sleep(time.Second)
			}
			healthy := outcome.Observation{Instance: "i1", OK: 20}
			for range 30 {
				second(healthy)
			}
			second(outcome.Observation{Instance: "i1", OK: 12, Failed: 1, Refused: 1})
			for range 2 {
				if closed {
					second()
				} else {
					second(healthy)
				}
			}
			synctest.Wait()
			if e, _ := l.View("s").Endpoint("i1"); e.InRotation() == closed {
				t.Errorf("closed = %v: unexpected verdicts after 2s: %s", closed, l.verdicts())
			}
		})
	}
}
