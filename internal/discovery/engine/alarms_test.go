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
	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/model/event"
	"github.com/fairlead-platform/fairlead/internal/model/outcome"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// alarmed are the kinds of alarms in force, and those that the metric shows.
func (l *leading) alarmed(t *testing.T) string {
	t.Helper()
	synctest.Wait()
	var out []string
	for _, a := range l.ServiceAlerts("s") {
		out = append(out, string(a.Reason))
		if a.Message == "" || a.Since.IsZero() {
			t.Errorf("an alarm says %+v", a)
		}
	}
	reg := prometheus.NewRegistry()
	reg.MustRegister(newStateCollector(l.Engine))
	families, err := reg.Gather()
	if err != nil {
		t.Fatal(err)
	}
	shown := 0
	for _, f := range families {
		if f.GetName() == "fairlead_discovery_alerts" {
			shown = len(f.GetMetric())
		}
	}
	if shown != len(out) {
		t.Errorf("the metric shows %d alarms of %d", shown, len(out))
	}
	return strings.Join(out, " ")
}

// events of kind alarm, oldest first.
func (r *rig) events() (out []string) {
	r.t.Helper()
	docs, _, err := r.store.List(context.Background(), store.Query{Kind: event.KindEvent})
	if err != nil {
		r.t.Fatal(err)
	}
	for _, d := range docs {
		var e event.Event
		if err := json.Unmarshal(d.Body, &e); err != nil {
			r.t.Fatal(err)
		}
		out = append(out, fmt.Sprint(e.Service, " ", e.Kind, " ", strings.Split(e.Text, ":")[0]))
	}
	return out
}

func TestTheLastEligibleInstanceAndTheGuardAreAlarmsUntilTheyAreOver(t *testing.T) {
	inRegion(t, func(r *rig) {
		r.hosts.run(4)
		l := r.begin()
		defer l.stop()
		time.Sleep(3 * time.Second)
		expect := func(want string) {
			t.Helper()
			if got := l.alarmed(t); got != want {
				t.Errorf("alarms are %q, want %q", got, want)
			}
		}
		expect("")
		for i, want := range []string{"", "", "GuardTripped", "NoHealthyInstances GuardTripped"} {
			r.hosts.set(fmt.Sprint("i", i+1), workload.InstanceStarting)
			time.Sleep(2 * time.Second)
			expect(want)
		}
		for i := range 4 {
			r.hosts.set(fmt.Sprint("i", i+1), workload.InstanceLive)
		}
		time.Sleep(40 * time.Second)
		expect("")
		want := []string{
			"s alarm GuardTripped",
			"s alarm NoHealthyInstances",
			"s alarm NoHealthyInstances resolved",
			"s alarm GuardTripped resolved",
		}
		if d := cmp.Diff(want, r.events()); d != "" {
			t.Error(d)
		}
	})
}

func TestLostObservationIsAnAlarmAndNobodyLeaves(t *testing.T) {
	inRegion(t, func(r *rig) {
		r.hosts.run(3)
		l := r.begin()
		defer l.stop()
		time.Sleep(40 * time.Second)
		r.hosts.edit(func() { r.hosts.silent = time.Minute })
		time.Sleep(40 * time.Second)
		if got := l.alarmed(t); got != "HealthUnknown" {
			t.Errorf("alarms are %q", got)
		}
		r.expect(l, "i1 unknown no-recent-evidence, i2 unknown no-recent-evidence, i3 unknown no-recent-evidence")
		r.hosts.edit(func() { r.hosts.silent = 0 })
		time.Sleep(15 * time.Second) // what is as before is told once in ten
		if got := l.alarmed(t); got != "" {
			t.Errorf("alarms are %q after it is seen again", got)
		}
	})
}

func TestAMissedBudgetOfWithdrawalsIsAnAlarmUntilItIsKept(t *testing.T) {
	inRegion(t, func(r *rig) {
		r.hosts.run(3)
		f := &follower{r: r}
		r.views = f
		l := r.begin()
		defer l.stop()
		time.Sleep(3 * time.Second)
		f.say(map[string]string{"s": "too late: gateway/g1", "unknown": "?"})
		time.Sleep(2 * time.Second)
		if got := l.alarmed(t); got != "SlowPropagation" {
			t.Errorf("alarms are %q", got)
		}
		f.say(nil)
		time.Sleep(2 * time.Second)
		if got := l.alarmed(t); got != "" {
			t.Errorf("alarms are %q once it is kept", got)
		}
		if d := cmp.Diff([]string{"s alarm SlowPropagation", "s alarm SlowPropagation resolved"}, r.events()); d != "" {
			t.Error(d)
		}
	})
}

func TestAPlannedStopIsNoAlarm(t *testing.T) {
	inRegion(t, func(r *rig) {
		r.hosts.run(2)
		l := r.begin()
		defer l.stop()
		time.Sleep(3 * time.Second)
		r.hosts.set("i1", workload.InstanceDraining)
		r.hosts.set("i2", workload.InstanceDraining)
		time.Sleep(3 * time.Second)
		if got := l.alarmed(t); got != "" {
			t.Errorf("alarms are %q", got)
		}
	})
}

func TestAZoneOfCallersThatFailsEverywhereIsAnAlarmAndNobodyLeaves(t *testing.T) {
	inRegion(t, func(r *rig) {
		r.hosts.run(3)
		l := r.begin()
		defer l.stop()
		time.Sleep(3 * time.Second)
		callers := map[string]*Reporter{}
		for _, zone := range []string{"a", "b", "c"} {
			callers[zone] = l.Reporter("caller/" + zone)
			callers[zone].SetCaller(outcome.Caller{Zone: zone, Revision: "shop-00001"})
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
					c.Submit(number, seen)
				}
				time.Sleep(time.Second)
			}
		}
		seconds(5, "")
		if got := l.alarmed(t); got != "" {
			t.Errorf("alarms are %q to begin with", got)
		}
		seconds(20, "b")
		if got := l.alarmed(t); got != "ClientsFailing" {
			t.Errorf("alarms are %q", got)
		}
		r.expect(l, "i1 eligible serving, i2 eligible serving, i3 eligible serving")
		seconds(20, "")
		if got := l.alarmed(t); got != "" {
			t.Errorf("alarms are %q once they do well", got)
		}
		text := "ClientsFailing"
		if d := cmp.Diff([]string{"s alarm " + text, "s alarm " + text + " resolved"}, r.events()); d != "" {
			t.Error(d)
		}
	})
}

func TestAHostThatDropsTooMuchAtOnceIsAnAlarmUntilItIsBelievedAgain(t *testing.T) {
	inRegion(t, func(r *rig) {
		r.hosts.run(4)
		l := r.begin()
		defer l.stop()
		time.Sleep(3500 * time.Millisecond)
		all := r.hosts.all
		for _, c := range []struct {
			what, want string
			edit       func()
		}{
			{"an answer that lacks three of four", "RemovalUnconfirmed", func() { r.hosts.all, r.hosts.answers = all[:1], 1 }},
			{"the right one again", "", func() { r.hosts.all, r.hosts.answers = all, 2 }},
			{"one that lacks them once more", "RemovalUnconfirmed", func() { r.hosts.all, r.hosts.answers = all[:1], 3 }},
			{"another that does", "", func() { r.hosts.answers = 4 }},
		} {
			r.hosts.edit(c.edit)
			time.Sleep(time.Second)
			if got := l.alarmed(t); got != c.want {
				t.Errorf("%s: alarms are %q, want %q", c.what, got, c.want)
			}
		}
		text := "RemovalUnconfirmed"
		want := []string{"s alarm " + text, "s alarm " + text + " resolved", "s alarm " + text, "s alarm " + text + " resolved"}
		if d := cmp.Diff(want, r.events()); d != "" {
			t.Error(d)
		}
	})
}
