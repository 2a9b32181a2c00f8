package engine

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// expectAllAlerts checks the reasons of all services' alerts, and the lengths of their histories.
func (l *runningEngine) expectAllAlerts(t *testing.T, want string) {
	t.Helper()
	synctest.Wait()
	all, _ := l.AllServiceAlerts("")
	got := ""
	for name, alerts := range all {
		for _, a := range alerts {
			got += fmt.Sprintf("%s:%s:%d", name, a.Reason, len(a.History))
		}
	}
	if got != want {
		t.Errorf("alerts = %q, want %q", got, want)
	}
}

func TestAlerts_QuarantineHasHistoryOfAllLeaders(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(3)
		l := r.startLeader()
		time.Sleep(3 * time.Second)
		for _, want := range []string{"", "", "s:InstanceQuarantined:5"} {
			r.hosts.set("i2", fleet.InstanceStarting)
			time.Sleep(3 * time.Second)
			l.expectAllAlerts(t, want)
			r.hosts.set("i2", fleet.InstanceLive)
			time.Sleep(40 * time.Second)
			l.stop()
			l = r.startLeader()
			time.Sleep(2 * time.Second)
			l.expectAllAlerts(t, want)
		}
		defer l.stop()
		time.Sleep(time.Minute)
		l.expectAllAlerts(t, "")
	})
}

func TestAlerts_LastInstanceRemoved(t *testing.T) {
	withFixture(t, func(r *fixture) {
		l := r.startLeader()
		time.Sleep(time.Second)
		// expire registers an instance and lets its lease run out.
		expire := func() {
			l.renewFor(t, l.register(t, 1), 20*time.Second)
			l.expectAllAlerts(t, "")
			for len(l.verdictsOf("m")) > 0 {
				time.Sleep(time.Second)
			}
			l.expectAllAlerts(t, "m:LastInstanceRemoved:0")
		}
		expire()
		l.stop()
		l = r.startLeader()
		defer l.stop()
		time.Sleep(time.Second)
		l.expectAllAlerts(t, "m:LastInstanceRemoved:0")
		expire()
		time.Sleep(lastRemovalAlertPeriod)
		l.expectAllAlerts(t, "")

		ids := l.register(t, 1)
		l.renewFor(t, ids, 20*time.Second)
		if err := l.Deregister(ann, ids[0]); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		l.expectAllAlerts(t, "")
	})
}

func TestAlerts_LastInstanceRemovedWhileInUse(t *testing.T) {
	withFixture(t, func(r *fixture) {
		l := r.startLeader()
		defer l.stop()
		time.Sleep(time.Second)
		ids := l.register(t, 2)
		for i, want := range []string{"", "m:LastInstanceRemoved:0"} {
			l.renewFor(t, ids[i:], 20*time.Second)
			l.query("m", func(sh *shard) { sh.services["m"].lastRequest = time.Now() })
			if err := l.Deregister(ann, ids[i]); err != nil {
				t.Fatal(err)
			}
			time.Sleep(5 * time.Second)
			l.expectAllAlerts(t, want)
		}
	})
}
