package engine

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/probe/scheduler"
	"github.com/fairlead-platform/fairlead/internal/model/outcome"
)

// watcher is a prober that says what the test has it say.
type watcher struct {
	s       *scheduler.ProberStream
	targets map[string]uint32 // :: instance → handle
	number  uint64
}

func (r *rig) watcher(l *leading, name string) *watcher {
	r.t.Helper()
	s, err := l.Prober(name, "z")
	if err != nil {
		r.t.Fatal(err)
	}
	return &watcher{s: s, targets: map[string]uint32{}}
}

// says tells one result of every target, but for some.
func (w *watcher) says(all eligibility.Result, but map[string]eligibility.Result) {
	for _, x := range w.s.NextUpdate().Targets {
		w.targets[x.ID] = x.Handle
	}
	var looks []scheduler.ProbeResult
	for id, h := range w.targets {
		result, ok := but[id]
		if !ok {
			result = all
		}
		looks = append(looks, scheduler.ProbeResult{Instance: h, Result: result})
	}
	w.number++
	w.s.Submit(w.number, looks)
}

// refused tells one look.
func (w *watcher) refused(id string) {
	w.number++
	w.s.Submit(w.number, []scheduler.ProbeResult{{Instance: w.targets[id], Result: eligibility.Refused}})
}

func TestAClosedPortLeavesTheViewWithinTheWindowOfTheSecondRefusalAndAfterItsRecord(t *testing.T) {
	inRegion(t, func(r *rig) {
		f := &follower{r: r}
		r.views = f
		r.hosts.run(6)
		l := r.begin()
		defer l.stop()
		time.Sleep(2 * time.Second)
		one, two := r.watcher(l, "p1"), r.watcher(l, "p2")
		for range 30 {
			time.Sleep(time.Second)
			one.says(eligibility.Good, nil)
			two.says(eligibility.Good, nil)
		}
		time.Sleep(300 * time.Millisecond)
		f.take()
		one.refused("i1")
		time.Sleep(100 * time.Millisecond)
		synctest.Wait()
		if e, _ := l.View("s").Endpoint("i1"); !e.InRotation() {
			t.Fatal("one prober of two is believed")
		}
		two.refused("i1")
		time.Sleep(urgentWindow)
		synctest.Wait()
		if e, _ := l.View("s").Endpoint("i1"); e.InRotation() {
			t.Errorf("%s after the second refusal it is %+v", urgentWindow, e)
		}
		f.mu.Lock()
		lines := len(f.lines)
		f.mu.Unlock()
		if got := f.take(); lines != 1 || got == "" || !strings.Contains(got, "urgent true, after its record") {
			t.Errorf("handed over: %s", got)
		}
		before := len(r.history())
		time.Sleep(3 * time.Second)
		synctest.Wait()
		if n := len(r.history()); n != before {
			t.Errorf("the end of its second had %d more changes recorded", n-before)
		}
	})
}

func TestWhatTwoCallersAreRefusedLeavesTheViewWithinTheWindow(t *testing.T) {
	inRegion(t, func(r *rig) {
		r.hosts.run(4)
		l := r.begin()
		defer l.stop()
		time.Sleep(10*time.Second + 300*time.Millisecond)
		a, b := l.Reporter("gateway/a"), l.Reporter("gateway/b")
		seen := []outcome.Observation{{Instance: "i1", Failed: 1, Refused: 1}, {Instance: "i2", OK: 3}, {Instance: "i3", OK: 3}}
		a.Submit(1, seen)
		b.Submit(1, seen)
		time.Sleep(urgentWindow)
		synctest.Wait()
		if e, _ := l.View("s").Endpoint("i1"); e.InRotation() {
			t.Errorf("it is %+v: %s", e, l.verdicts())
		}
	})
}

func TestALeaderThatEndsRightAfterAnEarlyVerdictIsFollowedByOneOfTheSameVerdict(t *testing.T) {
	inRegion(t, func(r *rig) {
		r.hosts.run(4)
		first := r.begin()
		time.Sleep(10*time.Second + 300*time.Millisecond)
		seen := []outcome.Observation{{Instance: "i1", Failed: 1, Refused: 1}, {Instance: "i2", OK: 3}, {Instance: "i3", OK: 3}}
		first.Reporter("gateway/a").Submit(1, seen)
		first.Reporter("gateway/b").Submit(1, seen)
		time.Sleep(urgentWindow)
		synctest.Wait()
		before := first.verdicts()
		first.stop() // its second was never sealed
		second := r.begin()
		defer second.stop()
		synctest.Wait()
		r.expect(second, before)
		for range 5 {
			time.Sleep(time.Second)
			synctest.Wait()
			if e, _ := second.View("s").Endpoint("i1"); e.InRotation() {
				t.Fatalf("it came back: %s", second.verdicts())
			}
		}
	})
}

func TestABusyPortThatRefusesTwoGatewaysIsOutOnceNobodyGetsThrough(t *testing.T) {
	for _, closed := range []bool{true, false} { // or it only refused each of them once
		inRegion(t, func(r *rig) {
			r.hosts.run(4)
			l := r.begin()
			defer l.stop()
			time.Sleep(2 * time.Second)
			gateways, number := []*Reporter{l.Reporter("gateway/a"), l.Reporter("gateway/b")}, uint64(0)
			second := func(i1 ...outcome.Observation) {
				number++
				for _, g := range gateways {
					g.Submit(number, append(i1, outcome.Observation{Instance: "i2", OK: 20}, outcome.Observation{Instance: "i3", OK: 20}, outcome.Observation{Instance: "i4", OK: 20}))
				}
				time.Sleep(time.Second)
			}
			well := outcome.Observation{Instance: "i1", OK: 20}
			for range 30 {
				second(well)
			}
			second(outcome.Observation{Instance: "i1", OK: 12, Failed: 1, Refused: 1})
			for range 2 {
				if closed {
					second()
				} else {
					second(well)
				}
			}
			synctest.Wait()
			if e, _ := l.View("s").Endpoint("i1"); e.InRotation() == closed {
				t.Errorf("closed %v: two seconds later %s", closed, l.verdicts())
			}
		})
	}
}
