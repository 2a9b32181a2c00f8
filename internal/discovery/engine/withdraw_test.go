package engine

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

func TestWithdraw_RemovesRunningInstanceFromView(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(3)
		c := newFakeClient(t)
		c.unacked = []string{"service/web"}
		r.views = c
		l := r.startLeader()
		defer l.stop()
		time.Sleep(5*time.Second + 300*time.Millisecond)
		if stale := l.StaleCallers("s", []string{"i1"}); stale.Reason == "" {
			t.Errorf("StaleCallers before Withdraw has no reason: %s", stale.Text())
		}
		l.Withdraw("s", []string{"i1", "unknown"})
		time.Sleep(2 * urgentPublishInterval) // less than a tick
		synctest.Wait()
		if got := fmt.Sprint(c.picks()); got != "[i2 i3]" {
			t.Errorf("picks = %s, want [i2 i3]", got)
		}
		if stale := l.StaleCallers("s", []string{"i1"}); stale.Text() != "1 caller (service/web)" {
			t.Errorf("StaleCallers = %s, want service/web", stale.Text())
		}
		c.mu.Lock()
		c.unacked = nil
		c.mu.Unlock()
		if stale := l.StaleCallers("s", []string{"i1"}); !stale.Empty() {
			t.Errorf("StaleCallers after acknowledgment = %s, want empty", stale.Text())
		}
		if l.ServiceAlerts("s") != nil {
			t.Errorf("planned stop raised alerts: %v", l.ServiceAlerts("s"))
		}
		time.Sleep(100 * time.Second) // the instance is never stopped
		synctest.Wait()
		if got := fmt.Sprint(c.picks()); got != "[i1 i2 i3]" {
			t.Errorf("picks after the withdrawal expired = %s, want all three", got)
		}
	})
}

func TestWithdraw_SurvivesFailover(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(3)
		first := r.startLeader()
		time.Sleep(5 * time.Second)
		first.Withdraw("s", []string{"i1"})
		time.Sleep(time.Second)
		first.stop()
		c := newFakeClient(t)
		r.views, r.stopping = c, []string{"s-00001.0"}
		l := r.startLeader()
		defer l.stop()
		for range 50 {
			time.Sleep(100 * time.Millisecond)
			synctest.Wait()
			if got := fmt.Sprint(c.picks()); got != "[i2 i3]" {
				t.Fatalf("picks = %s, want [i2 i3]", got)
			}
		}
	})
}

// A host that undoes a handover starts an instance in a slot that is marked to stop, and the controller then keeps it.
func TestWithdraw_EndsWhenTheInstanceIsWantedAgain(t *testing.T) {
	slot := []string{"s-00001.2"}
	takeBack := func(l *runningEngine) { l.fake.setSlots(slot, nil) }
	for name, tc := range map[string]struct {
		withdraw func(*fixture, *runningEngine) *runningEngine
		keep     func(*runningEngine)
	}{
		"first reported in a stopping slot": {func(r *fixture, l *runningEngine) *runningEngine {
			l.fake.setSlots(nil, slot)
			r.hosts.run(3)
			return l
		}, takeBack},
		"loaded by a new leader": {func(r *fixture, l *runningEngine) *runningEngine {
			r.hosts.run(3)
			time.Sleep(5 * time.Second)
			l.stop()
			r.stopping = slot
			return r.startLeader()
		}, takeBack},
		"withdrawn from a stopping slot": {func(r *fixture, l *runningEngine) *runningEngine {
			r.hosts.run(3)
			time.Sleep(5 * time.Second)
			l.fake.setSlots(nil, slot)
			l.Withdraw("s", []string{"i3"})
			return l
		}, takeBack},
		"withdrawn from a current slot": {func(r *fixture, l *runningEngine) *runningEngine {
			l.fake.setSlots(slot, nil)
			r.hosts.run(3)
			time.Sleep(5 * time.Second)
			l.Withdraw("s", []string{"i3"})
			return l
		}, func(l *runningEngine) { l.Reinstate("s", "i3") }},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(r *fixture) {
				r.hosts.run(2)
				c := newFakeClient(t)
				r.views = c
				l := r.startLeader()
				time.Sleep(5 * time.Second)
				l = tc.withdraw(r, l)
				defer l.stop()
				time.Sleep(10 * time.Second)
				synctest.Wait()
				if got := fmt.Sprint(c.picks()); got != "[i1 i2]" {
					t.Fatalf("picks while the stop is planned = %s, want [i1 i2]", got)
				}
				tc.keep(l)
				time.Sleep(5 * time.Second)
				synctest.Wait()
				if got := fmt.Sprint(c.picks()); got != "[i1 i2 i3]" {
					t.Errorf("picks = %s, want all three", got)
				}
			})
		})
	}
}

func TestPublish_FirstExitIsImmediateAndNextAreBatched(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(4)
		c := newFakeClient(t)
		r.views = c
		l := r.startLeader()
		defer l.stop()
		time.Sleep(5*time.Second + 300*time.Millisecond)
		expect := func(when, want string) {
			t.Helper()
			synctest.Wait()
			if got := fmt.Sprint(c.picks()); got != want {
				t.Errorf("%s: picks = %s, want %s", when, got, want)
			}
		}
		expect("before", "[i1 i2 i3 i4]")
		r.hosts.set("i1", fleet.InstanceExited)
		time.Sleep(time.Millisecond)
		expect("after the first exit", "[i2 i3 i4]")
		for _, id := range []string{"i2", "i3"} {
			r.hosts.set(id, fleet.InstanceExited)
			time.Sleep(time.Millisecond)
			expect("within the window", "[i2 i3 i4]")
		}
		time.Sleep(urgentPublishInterval)
		expect("after the window", "[i4]")
	})
}
