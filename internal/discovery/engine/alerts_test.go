package engine

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// alertReasons returns the reasons of the active alerts.
func (l *runningEngine) alertReasons(t *testing.T) string {
	t.Helper()
	synctest.Wait()
	var out []string
	for _, a := range l.ServiceAlerts("s") {
		out = append(out, string(a.Reason))
		if a.Message == "" || a.Since.IsZero() {
			t.Errorf("alert has no message or start time: %+v", a)
		}
	}
	return strings.Join(out, " ")
}

// events summarizes the stored events, oldest first.
func (r *fixture) events() (out []string) {
	r.t.Helper()
	docs, _, err := r.store.List(context.Background(), store.Query{Kind: alert.KindEvent.Name})
	if err != nil {
		r.t.Fatal(err)
	}
	for _, d := range docs {
		var e alert.Event
		if err := json.Unmarshal(d.Body, &e); err != nil {
			r.t.Fatal(err)
		}
		out = append(out, fmt.Sprint(e.Service, " ", e.Kind, " ", strings.Split(e.Text, ":")[0]))
	}
	return out
}

func TestAlerts_NoHealthyInstancesAndGuardTripped(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(4)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3 * time.Second)
		expect := func(want string) {
			t.Helper()
			if got := l.alertReasons(t); got != want {
				t.Errorf("alerts = %q, want %q", got, want)
			}
		}
		expect("")
		for i, want := range []string{"", "", "GuardTripped", "NoHealthyInstances GuardTripped"} {
			r.hosts.set(fmt.Sprint("i", i+1), fleet.InstanceStarting)
			time.Sleep(2 * time.Second)
			expect(want)
		}
		for i := range 4 {
			r.hosts.set(fmt.Sprint("i", i+1), fleet.InstanceLive)
		}
		time.Sleep(40 * time.Second)
		expect("")
		want := []string{
			"s alert GuardTripped",
			"s alert NoHealthyInstances",
			"s alert NoHealthyInstances resolved",
			"s alert GuardTripped resolved",
		}
		if d := cmp.Diff(want, r.events()); d != "" {
			t.Error(d)
		}
	})
}

func TestAlerts_HealthUnknown(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(3)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(40 * time.Second)
		r.hosts.edit(func() { r.hosts.sinceLastSeen = time.Minute })
		time.Sleep(40 * time.Second)
		if got := l.alertReasons(t); got != "HealthUnknown" {
			t.Errorf("alerts = %q, want HealthUnknown", got)
		}
		r.wantVerdicts(l, "i1 unknown no-recent-evidence, i2 unknown no-recent-evidence, i3 unknown no-recent-evidence")
		r.hosts.edit(func() { r.hosts.sinceLastSeen = 0 })
		time.Sleep(15 * time.Second) // unchanged self-reports are repeated every 10s
		if got := l.alertReasons(t); got != "" {
			t.Errorf("alerts after recovery = %q, want none", got)
		}
	})
}

func TestAlerts_SlowPropagation(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(3)
		f := &recordingPublisher{}
		r.views = f
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3 * time.Second)
		f.setMissed(map[string]string{"s": "too late: gateway/g1", "unknown": "?"})
		time.Sleep(2 * time.Second)
		if got := l.alertReasons(t); got != "SlowPropagation" {
			t.Errorf("alerts = %q, want SlowPropagation", got)
		}
		f.setMissed(nil)
		time.Sleep(2 * time.Second)
		if got := l.alertReasons(t); got != "" {
			t.Errorf("alerts after recovery = %q, want none", got)
		}
		if d := cmp.Diff([]string{"s alert SlowPropagation", "s alert SlowPropagation resolved"}, r.events()); d != "" {
			t.Error(d)
		}
	})
}

func TestAlerts_NoneForPlannedStop(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(2)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3 * time.Second)
		r.hosts.set("i1", fleet.InstanceDraining)
		r.hosts.set("i2", fleet.InstanceDraining)
		time.Sleep(3 * time.Second)
		if got := l.alertReasons(t); got != "" {
			t.Errorf("alerts = %q, want none", got)
		}
	})
}

func TestAlerts_ClientsFailing(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(3)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3 * time.Second)
		callers := map[string]*ClientReceiver{}
		for _, zone := range []string{"a", "b", "c"} {
			callers[zone] = l.NewClientReceiver("caller/" + zone)
		}
		number := uint64(0)
		seconds := func(n int, bad string) {
			for range n {
				number++
				for zone, c := range callers {
					seen := []outcome.Observation{}
					for _, id := range []string{"i1", "i2", "i3"} {
						o := outcome.Observation{Instance: id, OK: 10}
						if zone == bad {
							o = outcome.Observation{Instance: id, Failed: 10, Refused: 10}
						}
						seen = append(seen, o)
					}
					c.Submit(outcome.Report{Sequence: number, Rows: seen, Caller: outcome.Caller{Zone: zone, Revision: "shop-00001"}})
				}
				time.Sleep(time.Second)
			}
		}
		seconds(5, "")
		if got := l.alertReasons(t); got != "" {
			t.Errorf("alerts = %q, want none", got)
		}
		seconds(20, "b")
		if got := l.alertReasons(t); got != "HighErrorRate ClientsFailing" { // a third of the requests fail
			t.Errorf("alerts = %q, want HighErrorRate and ClientsFailing", got)
		}
		r.wantVerdicts(l, "i1 eligible serving, i2 eligible serving, i3 eligible serving")
		seconds(20, "")
		if got := l.alertReasons(t); got != "" {
			t.Errorf("alerts after recovery = %q, want none", got)
		}
		want := []string{"s alert ClientsFailing", "s alert HighErrorRate", "s alert ClientsFailing resolved", "s alert HighErrorRate resolved"}
		if d := cmp.Diff(want, r.events()); d != "" {
			t.Error(d)
		}
	})
}

func TestAlerts_RemovalUnconfirmed(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(4)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3500 * time.Millisecond)
		all := r.hosts.all
		for _, c := range []struct {
			name, want string
			edit       func()
		}{
			{"report omits three of four", "RemovalUnconfirmed", func() { r.hosts.all, r.hosts.fullReports = all[:1], 1 }},
			{"complete report", "", func() { r.hosts.all, r.hosts.fullReports = all, 2 }},
			{"report omits them again", "RemovalUnconfirmed", func() { r.hosts.all, r.hosts.fullReports = all[:1], 3 }},
			{"second report confirms", "", func() { r.hosts.fullReports = 4 }},
		} {
			r.hosts.edit(c.edit)
			time.Sleep(time.Second)
			if got := l.alertReasons(t); got != c.want {
				t.Errorf("%s: alerts = %q, want %q", c.name, got, c.want)
			}
		}
		text := "RemovalUnconfirmed"
		want := []string{"s alert " + text, "s alert " + text + " resolved", "s alert " + text, "s alert " + text + " resolved"}
		if d := cmp.Diff(want, r.events()); d != "" {
			t.Error(d)
		}
	})
}

// ServiceAlerts returns the active alerts of one service.
func (e *Engine) ServiceAlerts(name string) []alert.Alert {
	all, _ := e.AllServiceAlerts(name)
	return all[name].Notes()
}
