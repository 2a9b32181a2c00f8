package drill

import (
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/view"
)

func at(epoch, counter uint64) view.Version {
	return view.Version{Incarnation: "i", Epoch: epoch, Counter: counter}
}

func gateway(name string, serves view.Version) routing.Router {
	return routing.Router{Role: "gateway", Name: name, Serving: serves, Persisted: serves, View: at(1, 5), Connected: true}
}

func caller(name string, holds view.Version) routing.Router {
	return routing.Router{Role: "service", Name: name, View: holds, Connected: true}
}

func standing(published view.Version, routers ...routing.Router) routing.Status {
	return routing.Status{Service: "payments", Published: published, Routers: routers, Callers: len(routers)}
}

// asked is a drill of a minute that begins by one table and ends by another.
func asked(before, after routing.Status) *Drill {
	d := New("x", time.Minute, nil, []routing.Status{before}, 0)
	d.StartRecovery(time.Minute)
	d.ObserveConnections(time.Minute+sec, nil)
	d.CheckRouting(time.Minute+sec, []routing.Status{after})
	return d
}

func TestBeforeADrillBeginsItIsSaidByNameWhoWouldNotSurviveIt(t *testing.T) {
	behind := gateway("late", at(1, 3))
	behind.MayRoute, behind.StaleUntil = []string{"payments-00001"}, "it acknowledges"
	away := gateway("gone", at(1, 4))
	away.Connected = false
	disk := gateway("disk", at(1, 4))
	disk.Persisted, disk.MayRoute = at(1, 3), []string{"payments-00001"}
	s := standing(at(1, 5), gateway("g", at(1, 4)), gateway("new", view.Version{}), behind, away, disk, caller("web", at(1, 5)), caller("job", view.Version{}))
	s.UnreachableRelays = []string{"relay/r1"}
	want := []string{
		"GatewayOutdated[gateway:disk revisions:payments-00001 saved_table:i/1/3 service:payments table:i/1/4]",
		"GatewayUnreachable[gateway:gone]",
		"GatewayOutdated[gateway:late revisions:payments-00001 saved_table:i/1/3 service:payments table:i/1/3]",
		"NoRouteTable[gateway:new]", "RelayUnreachable[relay:relay/r1]", "NoView[name:job role:service services:payments]",
	}
	if got := codes(Warnings([]routing.Status{s})); got != strings.Join(want, " ") {
		t.Errorf("warnings = %s", got)
	}
	// Of a service without a view nobody could hold one, whether control is there or not.
	if got := Warnings([]routing.Status{standing(view.Version{}, caller("job", view.Version{}))}); got != nil {
		t.Errorf("said: %q", got)
	}
}

func TestAtTheEndOfADrillEverybodyInTheTableBeforeIsAskedForAndThoseMissingAreNamed(t *testing.T) {
	before := standing(at(1, 5), gateway("g", at(1, 4)), gateway("h", at(1, 4)), caller("web", at(1, 5)), caller("web", at(1, 5)), caller("job", at(1, 5)), caller("own", at(1, 5)))
	good := standing(at(2, 5), gateway("g", at(2, 4)), gateway("h", at(2, 4)), caller("web", at(2, 5)), caller("web", at(2, 5)), caller("job", at(1, 5)), caller("own", at(2, 5)), caller("another", view.Version{}))
	d := asked(before, good)
	if v := d.Verdict(); d.State != Finished || !v.Passed || v.RoutersChecked != 5 {
		t.Errorf("all are back: %s, %+v", d.State, v)
	}
	if r := d.router("service", "job"); r.Services != 1 || r.Current != 0 || len(r.Violations) > 0 {
		t.Errorf("one that holds what it held: %+v", r)
	}

	left := caller("job", at(1, 5))
	left.Connected = false
	d = asked(before, standing(at(2, 5), gateway("g", at(2, 4)), gateway("h", view.Version{}), caller("web", at(2, 5)), left, caller("own", view.Version{})))
	if d.State != Recovery {
		t.Error("it does not wait for those who are missing")
	}
	d.CheckRouting(time.Minute+recoveryTimeout, []routing.Status{standing(at(2, 5), gateway("g", at(2, 4)), gateway("h", view.Version{}), caller("web", at(2, 5)), left, caller("own", view.Version{}))})
	v := d.Verdict()
	want := "RoutingRegressed[clients:gateway/h, service/job, service/own, service/web count:4 total:5] RouteTableLost[] " +
		"ClientsMissing[count:1 service:payments total:1] ViewLost[service:payments] ClientsMissing[count:1 service:payments total:2]"
	all := v.Violations
	for _, r := range d.Routers {
		all = append(all, r.Violations...)
	}
	if v.Passed || d.State != Finished || codes(all) != want {
		t.Errorf("%s: %+v", d.State, v)
	}
}

func TestAnEarlierViewOrTableThanBeforeTheDrillSpeaksAgainstTheClaim(t *testing.T) {
	before := standing(at(3, 5), gateway("g", at(3, 4)), caller("web", at(3, 5)))
	d := asked(before, standing(at(4, 6), gateway("g", at(3, 3)), caller("web", at(3, 4))))
	d.CheckRouting(time.Minute+recoveryTimeout, []routing.Status{standing(at(4, 6), gateway("g", at(3, 3)), caller("web", at(3, 4)))})
	v := d.Verdict()
	if text := codes(d.router("gateway", "g").Violations) + codes(d.router("service", "web").Violations); v.Passed || !strings.Contains(text, "RouteTableRegressed[after:i/3/3") || !strings.Contains(text, "ViewRegressed[after:i/3/4") {
		t.Errorf("%+v", v)
	}
}

func TestOfThoseWhoAreTooManyToBeNamedTheNumberIsAskedFor(t *testing.T) {
	before := standing(at(1, 5), caller("web", at(1, 5)))
	before.Omitted, before.Callers = 4000, 4001
	after := before
	after.Routers, after.Callers = []routing.Router{caller("job", at(1, 5))}, 3990
	after.UnreachableRelays = []string{"relay/r1"}
	d := asked(before, after)
	d.CheckRouting(time.Minute+recoveryTimeout, []routing.Status{after})
	if v := d.Verdict(); v.Passed || codes(v.Violations) != "ClientsMissing[count:11 service:payments total:4001] RelayUnreachable[relay:relay/r1]" {
		t.Errorf("%+v", v)
	}
	ended := after
	ended.Deleting = true
	if v := asked(before, ended).Verdict(); !v.Passed {
		t.Errorf("of a service that a person ended meanwhile: %+v", v)
	}
}

func TestWhoComesBackByARelayIsBackAndWhoWasLongerWithoutAStreamThanTheDrillExplainsIsNamed(t *testing.T) {
	before := there("service/web", "service/slow", "service/deaf")
	statuses := standing(at(1, 5), caller("web", at(1, 5)), caller("slow", at(1, 5)), caller("deaf", at(1, 5)))
	d := New("x", time.Minute, before, []routing.Status{statuses}, 0)
	d.StartRecovery(time.Minute)
	after := before[1:2]
	after[0].Report = &Report{Disconnected: 100 * sec, Calls: 1}
	d.ObserveConnections(time.Minute+40*sec, after)
	deaf := there("service/deaf")
	deaf[0].Report = &Report{Disconnected: 10 * time.Minute, Calls: 1}
	d.ObserveConnections(time.Minute+41*sec, deaf)
	if !d.RoutingCheckDue(time.Minute + 41*sec) {
		t.Error("the table is not looked at where a stream is missing")
	}
	web := &statuses.Routers[0]
	web.Via, web.Outage = "r1", &routing.OutageReport{Duration: 3 * sec, Calls: 7}
	d.CheckRouting(time.Minute+41*sec, []routing.Status{statuses})
	v := d.Verdict()
	text := codes(v.Notes)
	for _, want := range []string{
		"SlowReconnect[clients:service/deaf (41s), service/slow (40s) limit:10s]",
		"StaleBeforeDrill[clients:service/deaf (8m19s before)]", "SwitchedToRelay[clients:service/web]", "RelayedNotCounted",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("it does not say %q:\n%s", want, text)
		}
	}
	if d.State != Finished || !v.Passed || v.Calls != 9 {
		t.Errorf("%s, %+v", d.State, v)
	}
}
