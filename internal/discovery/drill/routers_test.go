package drill

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

func version(epoch, counter uint64) view.Version {
	return view.Version{Incarnation: "i", Epoch: epoch, Counter: counter}
}

func gateway(name string, serves view.Version) routing.Router {
	return routing.Router{Role: "gateway", Name: name, Serving: serves, Persisted: serves, View: version(1, 5), Connected: true}
}

func caller(name string, v view.Version) routing.Router {
	return routing.Router{Role: "service", Name: name, View: v, Connected: true}
}

func routingStatus(published view.Version, routers ...routing.Router) routing.Status {
	return routing.Status{Service: "payments", Published: published, Routers: routers, Callers: len(routers)}
}

// checkedDrill runs a one-minute drill up to its first routing check.
func checkedDrill(before, after routing.Status) *Drill {
	d := New("x", time.Minute, nil, []routing.Status{before}, 0)
	d.StartRecovery(time.Minute)
	d.ObserveConnections(time.Minute+sec, nil)
	for range 2 { // the second is for clients that are behind
		d.CheckRouting(time.Minute+sec, []routing.Status{after})
	}
	return d
}

func TestWarnings_NameRoutersAtRisk(t *testing.T) {
	behind := gateway("late", version(1, 3))
	behind.StaleRevisions, behind.WaitCondition = []string{"payments-00001"}, "it acknowledges"
	unreachable := gateway("gone", version(1, 4))
	unreachable.Connected = false
	disk := gateway("disk", version(1, 4))
	disk.Persisted, disk.StaleRevisions = version(1, 3), []string{"payments-00001"}
	s := routingStatus(version(1, 5), gateway("g", version(1, 4)), gateway("new", view.Version{}), behind, unreachable, disk, caller("web", version(1, 5)), caller("job", view.Version{}))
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
	// A missing view is no risk if none was published.
	if got := Warnings([]routing.Status{routingStatus(view.Version{}, caller("job", view.Version{}))}); got != nil {
		t.Errorf("warnings = %q, want none", got)
	}
}

func TestCheckRouting_ReportsMissingRouters(t *testing.T) {
	before := routingStatus(version(1, 5), gateway("g", version(1, 4)), gateway("h", version(1, 4)), caller("web", version(1, 5)), caller("web", version(1, 5)), caller("job", version(1, 5)), caller("own", version(1, 5)))
	good := routingStatus(version(2, 5), gateway("g", version(2, 4)), gateway("h", version(2, 4)), caller("web", version(2, 5)), caller("web", version(2, 5)), caller("job", version(1, 5)), caller("own", version(2, 5)), caller("another", view.Version{}))
	d := checkedDrill(before, good)
	if v := d.Result(); d.State != Finished || len(v.Violations) > 0 || v.RoutersChecked != 5 {
		t.Errorf("all recovered: %s, %+v", d.State, v)
	}
	if r := routerOf(d, "service", "job"); r.CachedServices != 1 || r.UpToDateServices != 0 || len(r.Violations) > 0 {
		t.Errorf("client with an unchanged view: %+v", r)
	}

	left := caller("job", version(1, 5))
	left.Connected = false
	d = checkedDrill(before, routingStatus(version(2, 5), gateway("g", version(2, 4)), gateway("h", view.Version{}), caller("web", version(2, 5)), left, caller("own", view.Version{})))
	if d.State != Recovery {
		t.Error("the drill did not wait for missing routers")
	}
	d.CheckRouting(time.Minute+recoveryTimeout, []routing.Status{routingStatus(version(2, 5), gateway("g", version(2, 4)), gateway("h", view.Version{}), caller("web", version(2, 5)), left, caller("own", view.Version{}))})
	v := d.Result()
	want := "RoutingRegressed[clients:gateway/h, service/job, service/own, service/web count:4 total:5] RouteTableLost[] " +
		"ClientsMissing[count:1 service:payments total:1] ViewLost[service:payments] ClientsMissing[count:1 service:payments total:2]"
	all := v.Violations
	for _, r := range d.Routers {
		all = append(all, r.Violations...)
	}
	if len(v.Violations) == 0 || d.State != Finished || codes(all) != want {
		t.Errorf("%s: %+v", d.State, v)
	}
}

func TestCheckRouting_DetectsUnknownRoutes(t *testing.T) {
	before := gateway("g", version(1, 4))
	after := before
	after.RoutesUnknown = true
	d := checkedDrill(routingStatus(version(1, 5), before), routingStatus(version(1, 5), after))
	if got := routerOf(d, "gateway", "g").Violations; len(got) != 1 || got[0].Reason != "RouteTableDrifted" {
		t.Errorf("violations = %v, want RouteTableDrifted", got)
	}
}

func TestCheckRouting_DetectsVersionRegression(t *testing.T) {
	before := routingStatus(version(3, 5), gateway("g", version(3, 4)), caller("web", version(3, 5)))
	d := checkedDrill(before, routingStatus(version(4, 6), gateway("g", version(3, 3)), caller("web", version(3, 4))))
	d.CheckRouting(time.Minute+recoveryTimeout, []routing.Status{routingStatus(version(4, 6), gateway("g", version(3, 3)), caller("web", version(3, 4)))})
	v := d.Result()
	if text := codes(routerOf(d, "gateway", "g").Violations) + codes(routerOf(d, "service", "web").Violations); len(v.Violations) == 0 || !strings.Contains(text, "RouteTableRegressed[after:i/3/3") || !strings.Contains(text, "ViewRegressed[after:i/3/4") {
		t.Errorf("%+v", v)
	}
}

func TestCheckRouting_ComparesCountsWhenTruncated(t *testing.T) {
	before := routingStatus(version(1, 5), caller("web", version(1, 5)))
	before.Omitted, before.Callers = 4000, 4001
	after := before
	after.Routers, after.Callers = []routing.Router{caller("job", version(1, 5))}, 3990
	after.UnreachableRelays = []string{"relay/r1"}
	d := checkedDrill(before, after)
	d.CheckRouting(time.Minute+recoveryTimeout, []routing.Status{after})
	if v := d.Result(); v.Passed || codes(v.Violations) != "ClientsMissing[count:11 service:payments total:4001] RelayUnreachable[relay:relay/r1]" {
		t.Errorf("%+v", v)
	}
	deleted := after
	deleted.Deleting = true
	if v := checkedDrill(before, deleted).Result(); len(v.Violations) > 0 {
		t.Errorf("service deleted during the drill: %+v", v)
	}
}

func TestVerdict_NotesRelayedAndSlowReconnects(t *testing.T) {
	before := connections("service/web", "service/slow", "service/idle")
	statuses := routingStatus(version(1, 5), caller("web", version(1, 5)), caller("slow", version(1, 5)), caller("idle", version(1, 5)))
	d := New("x", time.Minute, before, []routing.Status{statuses}, 0)
	d.StartRecovery(time.Minute)
	after := before[1:2]
	after[0].Report = &routing.OutageReport{Duration: 100 * sec, Calls: 1}
	d.ObserveConnections(time.Minute+40*sec, after)
	idle := connections("service/idle")
	idle[0].Report = &routing.OutageReport{Duration: 10 * time.Minute, Calls: 1}
	d.ObserveConnections(time.Minute+41*sec, idle)
	if !d.RoutingCheckDue(time.Minute + 41*sec) {
		t.Error("RoutingCheckDue = false while a participant is missing")
	}
	web := &statuses.Routers[0]
	web.Via, web.Outage = "r1", &routing.OutageReport{Duration: 3 * sec, Calls: 7}
	d.CheckRouting(time.Minute+41*sec, []routing.Status{statuses})
	v := d.Result()
	text := codes(v.Notes)
	for _, want := range []string{
		"SlowReconnect[clients:service/idle (41s), service/slow (40s) limit:10s]",
		"StaleBeforeDrill[clients:service/idle (8m19s before)]", "SwitchedToRelay[clients:service/web]",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("notes do not contain %q:\n%s", want, text)
		}
	}
	if d.State != Finished || !v.Passed || v.Calls != 9 {
		t.Errorf("%s, %+v", d.State, v)
	}
}

func routerOf(d *Drill, role, name string) RouterResult {
	return d.Routers[slices.IndexFunc(d.Routers, func(r RouterResult) bool { return r.id() == role+"/"+name })]
}

func TestCheckRouting_CountsServicesOnceViewsHaveArrived(t *testing.T) {
	statuses := func(published, cached view.Version) []routing.Status {
		s := routingStatus(published, caller("web", cached))
		directory := s
		directory.Service = view.DirectoryName
		return []routing.Status{s, directory}
	}
	d := New("x", time.Minute, nil, statuses(version(1, 5), version(1, 5)), 0)
	d.StartRecovery(time.Minute)
	d.ObserveConnections(time.Minute+sec, nil)
	d.CheckRouting(time.Minute+sec, statuses(version(2, 6), version(1, 5)))
	d.CheckRouting(time.Minute+2*sec, statuses(version(2, 6), version(2, 6)))
	if r := routerOf(d, "service", "web"); d.State != Finished || r.CachedServices != 1 || r.UpToDateServices != 1 {
		t.Errorf("%s: %+v, want 1 of 1 current", d.State, r)
	}
}

func TestVerdict_RelayedClientsNeedRequestsToo(t *testing.T) {
	for _, calls := range []uint64{0, 7} {
		conns, statuses := connections("relay/r1"), routingStatus(version(1, 5), caller("web", version(1, 5)))
		statuses.Routers[0].Via = "r1"
		d := New("x", time.Minute, conns, []routing.Status{statuses}, 0)
		d.StartRecovery(time.Minute)
		conns[0].Report = &routing.OutageReport{Duration: time.Minute, Calls: calls}
		d.ObserveConnections(time.Minute, conns)
		d.CheckRouting(time.Minute+sec, []routing.Status{statuses})
		if v := d.Result(); v.Passed != (calls > 0) || len(v.Violations) > 0 {
			t.Errorf("with %d requests, the result is %+v", calls, v)
		}
	}
}
