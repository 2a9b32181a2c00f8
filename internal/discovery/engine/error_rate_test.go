package engine

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/discovery/inventory"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

func TestAlerts_HighErrorRate(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(3)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3 * time.Second)
		c := l.NewClientReceiver("gateway/g")
		number := uint64(0)
		seconds := func(n int, failing ...string) {
			for range n {
				number++
				seen := []outcome.Observation{}
				for _, id := range []string{"i1", "i2", "i3"} {
					o := outcome.Observation{Instance: id, OK: 10}
					for _, f := range failing {
						if f == id {
							o = outcome.Observation{Instance: id, Failed: 10}
						}
					}
					seen = append(seen, o)
				}
				c.submit(number, seen)
				time.Sleep(time.Second)
			}
		}
		seconds(20)
		if got := l.alertReasons(t); got != "" {
			t.Errorf("alerts = %q, want none", got)
		}
		seconds(20, "i1", "i2", "i3")
		if got := l.alertReasons(t); got != "HighErrorRate" {
			t.Errorf("alerts = %q, want HighErrorRate", got)
		}
		r.wantVerdicts(l, "i1 eligible serving, i2 eligible serving, i3 eligible serving")
		seconds(30)
		if got := l.alertReasons(t); got != "" {
			t.Errorf("alerts after recovery = %q, want none", got)
		}
		text := "HighErrorRate"
		if d := cmp.Diff([]string{"s alert " + text, "s alert " + text + " resolved"}, r.events()); d != "" {
			t.Error(d)
		}
		seconds(20, "i1")
		if got := l.alertReasons(t); got != "" {
			t.Errorf("alerts with one failing instance = %q, want none", got)
		}
	})
}

func TestErrorRate_DecaysWithoutTraffic(t *testing.T) {
	f := errorRate{results: 1000, failed: 1000}
	for range errorRateAlertTicks {
		f.advance()
		f.results, f.failed = f.results+100, f.failed+100
	}
	if !f.alerting {
		t.Fatal("not alerting at a 100% error rate")
	}
	for range 100 {
		f.advance()
	}
	if f.alerting || f.results >= 1 {
		t.Errorf("error rate did not decay: %+v", f)
	}
}

func TestErrorRate_AlertsAtAnyRequestRate(t *testing.T) {
	for _, interval := range []int{1, 5, 60} { // in ticks
		var r errorRate
		request := func(ok, failed int) (alerting bool) {
			r.add(ok, failed)
			for range interval {
				alerting = r.advance()
			}
			return alerting
		}
		for i := range 100 {
			if request(i%2, 1-i%2) {
				t.Fatalf("every %d ticks: alerting although every second request succeeds", interval)
			}
		}
		for i := 1; i < 2*errorRateMinStreak; i++ {
			if got := request(0, 1); got != (i >= errorRateMinStreak) {
				t.Fatalf("every %d ticks: alerting = %t after %d failures", interval, got, i)
			}
		}
		for range errorRateMinStreak {
			request(1, 0)
		}
		if r.alerting {
			t.Errorf("every %d ticks: still alerting after the recovery", interval)
		}
	}
	var burst errorRate
	burst.add(0, errorRateMinRequests)
	for range errorRateIdleTicks {
		if burst.advance() {
			t.Fatal("alerting for one burst of failures")
		}
	}
}

func TestAlerts_ClearedWhenServiceIsDeleted(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(3)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3 * time.Second)
		c := l.NewClientReceiver("gateway/g")
		for number := range uint64(20) {
			c.submit(number+1, []outcome.Observation{{Instance: "i1", Failed: 10}, {Instance: "i2", Failed: 10}, {Instance: "i3", Failed: 10}})
			time.Sleep(time.Second)
		}
		r.hosts.edit(func() { r.hosts.all = nil })
		l.fake.mu.Lock()
		l.fake.deleted = true
		l.fake.mu.Unlock()
		time.Sleep((inventory.ExitedRetentionTicks + 2*cleanupInterval) * time.Second)
		synctest.Wait()
		l.inspect("s", func(x *shard) {
			if len(x.services)+len(x.alerts.active) > 0 {
				t.Errorf("services = %v, alerts = %v, want none", x.services, x.alerts.active)
			}
		})
	})
}
