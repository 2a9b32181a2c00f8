package controller_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// exitEvents returns the service's events about unexpected process exits.
func (r *fixture) exitEvents(name string) []string {
	var out []string
	for _, e := range list[alert.Event](r, alert.KindEvent.Name, name) {
		if e.Kind == "instance" {
			out = append(out, e.Text)
		}
	}
	return out
}

func TestExitEvents_AreRateLimited(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		first := r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		time.Sleep(time.Minute)
		if events := r.exitEvents("hello"); len(events) != 0 {
			t.Fatalf("exit events = %q, want none", events)
		}
		r.hosts.Kill(r.live("hello-00001")[0].ID)
		r.within(5*time.Second, "the exit is recorded", func() bool { return len(r.exitEvents("hello")) == 1 })
		if text := r.exitEvents("hello")[0]; !strings.Contains(text, "instance hello-00001.0 on host") || !strings.Contains(text, "exited unexpectedly: signal: killed") {
			t.Errorf("event = %q, want the slot and signal", text)
		}

		r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour {
			return hosttest.Behaviour{ExitAfter: time.Second, ExitStatus: "exit status 9"}
		})
		r.hosts.Kill(r.live("hello-00001")[0].ID)
		time.Sleep(10 * time.Minute) // the process crashes at least every 30s
		events := r.exitEvents("hello")
		if n := len(events); n < 8 || n > 11 {
			t.Errorf("got %d events in 10m, want 8 to 11: %q", n, events)
		}
		if last := events[len(events)-1]; !strings.Contains(last, "exit status 9") || !strings.Contains(last, "exits since the last event") {
			t.Errorf("last event = %q, want the exit status and count", last)
		}

		r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour { return hosttest.Behaviour{} })
		time.Sleep(2 * time.Minute)
		before := len(r.exitEvents("hello"))
		first.stop()
		r.start(options{})
		time.Sleep(5 * time.Minute)
		if now := r.exitEvents("hello"); len(now) != before {
			t.Errorf("the new leader repeated events: %q", now[before:])
		}
	})
}

func TestExitEvents_IncludeThoseOfAnOutage(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		for want := 1; want <= 2; want++ {
			c.stop()
			r.hosts.Kill(r.live("hello-00001")[0].ID)
			time.Sleep(time.Minute)
			c = r.start(options{})
			time.Sleep(time.Minute)
			if events := r.exitEvents("hello"); len(events) != want || strings.Contains(events[want-1], "exits since") {
				t.Fatalf("events = %q, want %d of one exit each", events, want)
			}
		}
	})
}

func TestExitEvents_IgnorePlannedStops(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.write("hello", func(d *service.Desired) { d.RestartGeneration++ })
		time.Sleep(time.Minute)
		r.write("hello", func(d *service.Desired) { d.Instances = 1 })
		time.Sleep(time.Minute)
		r.deploy("hello", "two")
		r.awaitServing(10*time.Second, "hello", "hello-00002")
		time.Sleep(time.Minute)
		if events := r.exitEvents("hello"); len(events) != 0 {
			t.Errorf("exit events = %q, want none", events)
		}
	})
}

func TestExitEvents_RecordForcedKillOncePerRevision(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		for range 3 {
			c.RecordForcedKill(r.live("hello-00001")[0])
		}
		time.Sleep(time.Second)
		events := slices.DeleteFunc(list[alert.Event](r, alert.KindEvent.Name, "hello"), func(e alert.Event) bool {
			return e.Reason != controller.ReasonGracePeriodExpired
		})
		if len(events) != 1 || events[0].Details["grace_period"] != "10s" {
			t.Errorf("events = %+v, want one with the default grace period", events)
		}
	})
}
